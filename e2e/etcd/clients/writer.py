"""The other client, which makes the events that a test program watches."""

from pathlib import Path
from urllib.parse import urlsplit

from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import ConnectionFailedError

from cluster import WAIT_SECONDS_MAX, wait_for

KEY = "counter"


class Writer:
    def __init__(self, endpoint: str, credentials: Path) -> None:
        url = urlsplit(endpoint)
        assert url.hostname and url.port
        self._client = Etcd3Client(url.hostname, url.port, url.scheme, timeout=WAIT_SECONDS_MAX)
        self._client.session.trust_env = False
        if url.scheme == "https":
            self._client.session.verify = str(credentials / "ca.crt")
            self._client.session.cert = (str(credentials / "tls.crt"), str(credentials / "tls.key"))
        self._client.put(KEY, "0")

    def count_to(self, number: int) -> None:
        """Makes exactly one event, also if an attempt fails after it has taken effect."""

        def attempt() -> bool:
            try:
                self._client.replace(KEY, str(number - 1), str(number))
            except ConnectionFailedError:
                return False
            return True

        wait_for(f"the write of {number}", attempt)

    def put_expiring(self, value: str, seconds: int) -> None:
        self._client.put(KEY, value, self._client.lease(seconds))

    def has_key(self, key: str) -> bool:
        return bool(self._client.get(key))

    def close(self) -> None:
        self._client.session.close()
