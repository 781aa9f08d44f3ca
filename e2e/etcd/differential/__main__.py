import argparse
import sys
import traceback
from collections import Counter
from contextlib import closing
from pathlib import Path

import differential
from cluster import Cluster, Failure, require_programs, start_cluster, work_directory
from differential.etcd import require_version, start_etcd
from differential.scenario import Scenario
from differential.side import Side
from differential.watcher import PROGRESS_INTERVAL_MS

COMMAND = "e2e/etcd/differential/run.sh"


def main() -> int:
    parser = argparse.ArgumentParser(COMMAND, description=differential.__doc__)
    parser.add_argument("seeds", metavar="SEED", type=int, nargs="*", default=[1, 2], help="even ones have users (default: 1 2)")
    parser.add_argument("--steps", type=int, default=1000, help="random calls for each seed (default: %(default)s)")
    arguments = parser.parse_args()
    if arguments.steps < 1:
        parser.error("--steps must be at least 1")
    require_programs("holdfast", "etcd", "pgrep")
    print(f"comparing with etcd {require_version()}")
    status = 0
    with work_directory() as work, start_cluster(work) as cluster:
        for seed in arguments.seeds:
            try:
                run_seed(work, cluster, seed, arguments.steps)
            except Exception as error:
                print(f"FAILED: seed {seed}: {error if isinstance(error, Failure) else traceback.format_exc()}")
                print(f"  repeat:   {COMMAND} --steps {arguments.steps} {seed}")
                status = 1
    return status


def run_seed(work: Path, cluster: Cluster, seed: int, steps: int) -> None:
    with (
        start_etcd(work) as etcd,
        cluster.keyspace(f"seed-{seed}", "--tls=none", f"--progress-interval-ms={PROGRESS_INTERVAL_MS}") as keyspace,
        closing(Side("the keyspace", keyspace.endpoints)) as side,
    ):
        scenario = Scenario(seed, etcd, side, lambda must_move: cluster.kill_holder(keyspace, must_move))
        scenario.run(steps)
    print(f"ok: seed {seed}: {describe(scenario.counts)}\n  known differences: {describe(scenario.known_counts)}")


def describe(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in counts.most_common()) or "none"


sys.exit(main())
