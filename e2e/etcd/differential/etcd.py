"""The reference: one member of a real etcd."""

import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from cluster import start_daemon
from differential.side import Side
from differential.watcher import PROGRESS_INTERVAL_MS

# The one that a keyspace reports. Others have other known differences.
VERSION = "3.7"


def require_version() -> str:
    version = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
    if not version.startswith(f"{VERSION}."):
        sys.exit(f"the etcd in PATH must have the version {VERSION}, not {version}")
    return version


@contextmanager
def start_etcd(work: Path) -> Iterator[Side]:
    with reserve_url() as url, tempfile.TemporaryDirectory(dir=work) as data, closing(Side("etcd", [url])) as side:
        command = [
            "etcd",
            f"--data-dir={data}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            "--listen-peer-urls=http://127.0.0.1:0",
            f"--watch-progress-notify-interval={PROGRESS_INTERVAL_MS}ms",
            "--auth-token-ttl=86400",
            "--unsafe-no-fsync",
            "--log-level=error",
        ]
        with start_daemon(command, work / "etcd.log", side.answers_everywhere):
            yield side


@contextmanager
def reserve_url() -> Iterator[str]:
    """Linux gives a bound port to no other process that asks for a free one, but lets etcd listen on it."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reservation.getsockname()[1]}"
