"""The test program for etcd3gw, which uses the JSON gateway and has no elections. See ../take_over.py."""

import os
import queue
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import urlsplit

import requests
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import ConnectionFailedError
from etcd3gw.lease import Lease
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

LEASE_SECONDS = int(os.environ["LEASE_SECONDS"])
SILENCE_SECONDS_MAX = 2
CONNECTION_ERRORS = (ConnectionFailedError, requests.ConnectionError, requests.exceptions.ChunkedEncodingError)


def main() -> None:
    url = urlsplit(os.environ["ENDPOINTS"].split(",")[0])
    assert url.hostname and url.port
    client = Etcd3Client(url.hostname, url.port, url.scheme, ca_cert="ca.crt", cert_cert="tls.crt", cert_key="tls.key")
    check_keys(client)
    check_pages(client)
    check_lock(client)
    check_watcher(client)
    outlast_take_over(client)


def check_keys(client: Etcd3Client) -> None:
    client.put("color", "red")
    assert client.replace("color", "red", "blue")
    assert not client.replace("color", "red", "green")
    assert client.get("color") == [b"blue"]
    assert client.delete("color")
    assert client.get("color") == []


def check_pages(client: Etcd3Client) -> None:
    keys = [b"items/%02d" % number for number in range(25)]
    for key in keys:
        client.put(key, key)
    pages = []
    start = b"items/"
    while page := client.get(start, range_end="items0", limit=10):
        pages.append(page)
        start = page[-1] + b"\0"
    assert pages == [keys[:10], keys[10:20], keys[20:]]


def check_lock(client: Etcd3Client) -> None:
    first = client.lock("lock")
    second = client.lock("lock")
    assert first.acquire()
    assert not second.acquire()
    assert first.release()
    assert second.acquire()
    assert second.release()


def check_watcher(client: Etcd3Client) -> None:
    """One stream gives past and new events. The library needs each message in an HTTP chunk of its own."""
    client.put("watched", "past")
    events, cancel = client.watch("watched", start_revision=1)
    try:
        client.put("watched", "new")
        assert next(events)["kv"]["value"] == b"past"
        assert next(events)["kv"]["value"] == b"new"
    finally:
        cancel()


def outlast_take_over(client: Etcd3Client) -> None:
    lease = client.lease(LEASE_SECONDS)
    client.put("leased", "alive", lease)
    [(_, metadata)] = client.get("leased", metadata=True)
    print("watching")
    for event in watch_and_renew(client, lease, int(metadata["mod_revision"]) + 1):
        if event.get("type") == "DELETE":
            break
        print(event["kv"]["value"].decode())
    print("deleted")
    assert lease.keys() == [b"leased"]
    lease.revoke()


def watch_and_renew(client: Etcd3Client, lease: Lease, next_revision: int) -> Iterator[Event]:
    """The library does not report that a watcher has lost its connection, so the application replaces a silent one."""
    while True:
        events: queue.Queue[Event] = queue.Queue()
        with suppress(queue.Empty, *CONNECTION_ERRORS):
            watcher = Watcher(client, "counter", events.put, start_revision=next_revision)
            try:
                while True:
                    assert lease.refresh() == LEASE_SECONDS
                    event = events.get(timeout=SILENCE_SECONDS_MAX)
                    next_revision = int(event["kv"]["mod_revision"]) + 1
                    yield event
            finally:
                watcher.stop()


main()
