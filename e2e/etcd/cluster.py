"""A cluster of `holdfast dev up` with three servers of keyspaces, for `differential` and `clients`. It needs no root."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# For any condition or answer. It is far above what a debug build needs on busy cores.
WAIT_SECONDS_MAX = 120
POLL_SECONDS = 0.1
SERVERS = 3
LOG_LINES = 5
# A supervisor gives up after six deaths within a minute.
KILLS_MAX = 5
KILLS_WINDOW_SECONDS = 61


class Failure(Exception):
    """Ends a test with a message, and without a traceback."""


@dataclass(frozen=True)
class Keyspace:
    name: str
    # The URL of each server.
    endpoints: list[str]


class Cluster:
    def __init__(self, directory: Path, pid: int) -> None:
        self._directory = directory
        self._pid = pid
        self._kill_times: dict[str, list[float]] = {}

    def holder(self, keyspace: Keyspace) -> str:
        """Returns the host of the holder, whose name is POOL/HOST:PORT/LIFE."""
        name: str = json.loads(self.run("volume", "get", keyspace.name, "--json"))["attachedTo"]
        return name.split("/")[1].rpartition(":")[0]

    def print_logs(self) -> None:
        for path in sorted(self._directory.glob("*.log")):
            for line in path.read_text().splitlines()[-LOG_LINES:]:
                print(f"{path.name}: {line}")

    def run(self, *arguments: str) -> str:
        command = ["holdfast", "--cluster", str(self._directory), *arguments]
        return subprocess.check_output(command, text=True, timeout=WAIT_SECONDS_MAX, env=plain_environment())

    @contextmanager
    def keyspace(self, name: str, *options: str) -> Iterator[Keyspace]:
        """Use one at a time: a server that holds two hands one over, which closes connections at an unknown moment."""
        self.run("keyspace", "create", name, *options)
        try:
            wait_for("all servers", lambda: len(self._status(name)["endpoints"]) == SERVERS)
            yield Keyspace(name, self._status(name)["endpoints"])
        except Exception:
            self.print_logs()
            raise
        finally:
            self.run("keyspace", "delete", name, "--force")

    def kill_holder(self, keyspace: Keyspace, must_move: bool) -> None:
        """Unless the keyspace must move to another server, the holder restarts at once, and most often gets it back."""
        host = self.holder(keyspace)
        kill_times = self._kill_times.setdefault(host, [])
        if len(kill_times) >= KILLS_MAX:
            time.sleep(max(0, kill_times[-KILLS_MAX] + KILLS_WINDOW_SECONDS - time.monotonic()))
        supervisor = child_of(self._pid, f"supervise serve etcd .*--address {host} ")
        server = child_of(supervisor, "serve etcd")
        try:
            if must_move:
                os.kill(supervisor, signal.SIGSTOP)
            os.kill(server, signal.SIGKILL)
            if must_move:
                wait_for("another holder", lambda: self.holder(keyspace) != host)
        finally:
            os.kill(supervisor, signal.SIGCONT)
        wait_for("the end of the killed server", lambda: not Path(f"/proc/{server}").exists())
        kill_times.append(time.monotonic())

    def _status(self, name: str) -> Any:
        return json.loads(self.run("keyspace", "get", name, "--json"))["status"]


@contextmanager
def start_cluster(work: Path) -> Iterator[Cluster]:
    directory = work / "cluster"
    command = ["holdfast", "dev", "up", "--dir", str(directory), "--sparse", "--disk-size", "8GiB", "--serve", "etcd"]
    with start_daemon(command, work / "cluster.log", (directory / "etcd.env").exists) as pid:
        cluster = Cluster(directory, pid)
        cluster.run("keyspace", "delete", "default", "--force")
        yield cluster


@contextmanager
def start_daemon(command: list[str], log_path: Path, is_ready: Callable[[], bool]) -> Iterator[int]:
    with log_path.open("w") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=plain_environment())
    try:
        wait_for(f"the start of {command[0]}", lambda: process.poll() is not None or is_ready())
        if process.poll() is not None:
            raise Failure(f"{command[0]} did not start: {log_path.read_text()}")
        yield process.pid
    finally:
        process.terminate()
        try:
            process.wait(WAIT_SECONDS_MAX)
        finally:
            process.kill()


@contextmanager
def work_directory() -> Iterator[Path]:
    """It is removed at the end, also after SIGTERM, unless KEEP_WORK is set."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    work = Path(tempfile.mkdtemp(prefix="etcd-"))
    try:
        yield work
    finally:
        if "KEEP_WORK" in os.environ:
            print(f"the logs are in {work}")
        else:
            shutil.rmtree(work)


def plain_environment() -> dict[str, str]:
    """Without the variables that would give a program other settings, a proxy or another certificate authority."""
    return {name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR") if name in os.environ}


def require_programs(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            sys.exit(f"{program} must be in PATH")


def wait_for(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {WAIT_SECONDS_MAX} s for {description}")
        time.sleep(POLL_SECONDS)


def child_of(parent_pid: int, pattern: str) -> int:
    return int(subprocess.check_output(["pgrep", "--parent", str(parent_pid), "--full", pattern]))
