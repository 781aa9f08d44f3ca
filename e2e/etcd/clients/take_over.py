"""Runs a test program, and kills the holder under its watcher and its lease.

A program gets ENDPOINTS and LEASE_SECONDS in its environment, and ca.crt, tls.crt and tls.key in its directory. It

1. checks the calls of its library, and fails if one is wrong;
2. puts the key `leased` with a lease that it renews, watches the key `counter`, and prints `watching`;
3. prints the value of each event, or `deleted`;
4. after a deletion, checks that `leased` still exists, revokes the lease, and exits.
"""

import select
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

from clients.writer import Writer
from cluster import WAIT_SECONDS_MAX, Cluster, Failure, Keyspace, plain_environment

# Twice the time for which etcd3 avoids a server that has failed.
LEASE_SECONDS = 10
# Before the kill, and again after it.
EVENTS_MIN = 50


def run_program(command: list[str], cluster: Cluster, keyspace: Keyspace, credentials: Path) -> int:
    """Returns the number of events."""
    holder = cluster.holder(keyspace)
    # A library that takes one endpoint gets the first, whose server stays.
    endpoints = sorted(keyspace.endpoints, key=lambda endpoint: urlsplit(endpoint).hostname == holder)
    environment = plain_environment() | {"ENDPOINTS": ",".join(endpoints), "LEASE_SECONDS": str(LEASE_SECONDS)}
    with (
        closing(Writer(endpoints[1], credentials)) as writer,
        subprocess.Popen(command, cwd=credentials, env=environment, stdout=subprocess.PIPE, bufsize=0) as program,
    ):
        try:
            expect_line(program, "watching")
            last_number = count_through_kill(program, writer, cluster, keyspace)
            # This lease is younger and longer than the program's, so only renewals can make that one outlast it.
            writer.put_expiring("expiring", LEASE_SECONDS + 1)
            expect_line(program, "expiring")
            expect_line(program, "deleted")
            expect_line(program, "")
            if program.wait(WAIT_SECONDS_MAX) != 0:
                raise Failure(f"the program has ended with the status {program.returncode}")
            if writer.has_key("leased"):
                raise Failure("the key of the revoked lease must be deleted")
            return last_number + 2
        finally:
            program.kill()


def count_through_kill(program: subprocess.Popen[bytes], writer: Writer, cluster: Cluster, keyspace: Keyspace) -> int:
    for number in range(1, EVENTS_MIN + 1):
        writer.count_to(number)
        expect_line(program, str(number))
    last_number = EVENTS_MIN
    writes_left = EVENTS_MIN
    with ThreadPoolExecutor() as executor:
        kill = executor.submit(cluster.kill_holder, keyspace, must_move=True)
        while writes_left > 0:
            if kill.done():
                kill.result()
                writes_left -= 1
            last_number += 1
            writer.count_to(last_number)
    for number in range(EVENTS_MIN + 1, last_number + 1):
        expect_line(program, str(number))
    return last_number


def expect_line(program: subprocess.Popen[bytes], expected: str) -> None:
    """An empty line stands for the end of the output."""
    assert program.stdout
    readable, _, _ = select.select([program.stdout], [], [], WAIT_SECONDS_MAX)
    if not readable:
        raise Failure(f"waited {WAIT_SECONDS_MAX} s for the line {expected!r}")
    line = program.stdout.readline().decode().strip()
    if line != expected:
        raise Failure(f"the next line must be {expected!r}, not {line!r}")
