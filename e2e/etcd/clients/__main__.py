import argparse
import sys
import traceback
from pathlib import Path

import clients
from clients.programs import PROGRAMS
from clients.take_over import run_program
from cluster import Cluster, Failure, require_programs, start_cluster, work_directory

COMMAND = "e2e/etcd/clients/run.sh"


def main() -> int:
    parser = argparse.ArgumentParser(COMMAND, description=clients.__doc__)
    parser.add_argument("names", metavar="CLIENT", nargs="*", default=PROGRAMS, help=f"default: {' '.join(PROGRAMS)}")
    names = dict.fromkeys(parser.parse_args().names)
    for name in names:
        if name not in PROGRAMS:
            parser.error(f"a client must be one of {', '.join(PROGRAMS)}")
        require_programs("holdfast", "pgrep", *PROGRAMS[name].tools)
    status = 0
    with work_directory() as work, start_cluster(work) as cluster:
        for name in names:
            try:
                run_client(work / name, cluster, name)
            except Exception as error:
                print(f"FAILED: {name}: {error if isinstance(error, Failure) else traceback.format_exc()}")
                print(f"  repeat: {COMMAND} {name}")
                status = 1
    return status


def run_client(directory: Path, cluster: Cluster, name: str) -> None:
    program = PROGRAMS[name]
    credentials = directory / "credentials"
    credentials.mkdir(parents=True)
    command = program.build(directory / "build")
    with cluster.keyspace(name, "--tls", program.tls) as keyspace:
        if program.tls == "mutual":
            cluster.run("keyspace", "credentials", name, "--dir", str(credentials))
        events = run_program(command, cluster, keyspace, credentials)
    print(f"ok: {name} (TLS: {program.tls}): its calls, and a lease and {events} events through a kill")


sys.exit(main())
