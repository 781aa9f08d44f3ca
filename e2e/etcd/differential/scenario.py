"""The run of one seed. Calls are sent one at a time, so both sides must go through the same states."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from cluster import Failure
from differential import known
from differential.call import Answer, Call, Refusal
from differential.comparison import compare
from differential.generator import USERS, CallGenerator
from differential.side import Side
from differential.watcher import Watcher

# At the end of a round, all keys are compared and the watchers end.
ROUND_STEPS = 200
# Every third round has a kill in its middle.
KILL_INTERVAL_STEPS = 3 * ROUND_STEPS
FIRST_KILL_STEP = ROUND_STEPS + ROUND_STEPS // 2
# More than the 8 MiB that cause a checkpoint, so that later calls read from the index on the volume too.
PADDING_MEBIBYTES = 9
PASSWORD = "password"


@dataclass(frozen=True)
class WatcherPair:
    call: Call
    on_etcd: Watcher
    on_keyspace: Watcher


class Scenario:
    def __init__(self, seed: int, etcd: Side, keyspace: Side, kill_holder: Callable[[bool], None]) -> None:
        self.counts: Counter[str] = Counter()
        self.known_counts: Counter[str] = Counter()
        self._has_users = seed % 2 == 0
        self._generator = CallGenerator(seed, self._has_users)
        self._etcd = etcd
        self._keyspace = keyspace
        self._kill_holder = kill_holder
        self._revision = 1
        self._watchers: list[WatcherPair] = []

    def run(self, steps: int) -> None:
        self._keyspace.wait_for_servers()
        if self._has_users:
            self._enable_users()
        for step in range(1, steps + 1):
            try:
                self._send_random_call()
                if step % ROUND_STEPS == 0 or step == steps:
                    self._end_round()
                if step % KILL_INTERVAL_STEPS == ROUND_STEPS:
                    self._write_padding()
                if step % KILL_INTERVAL_STEPS == FIRST_KILL_STEP:
                    self._take_over()
            except Failure as failure:
                raise Failure(f"step {step}: {failure}") from failure

    def _enable_users(self) -> None:
        for user in ["root", *USERS]:
            self._must_send(Call("UserAdd", {"name": user, "password": PASSWORD}))
        self._must_send(Call("UserGrantRole", {"user": "root", "role": "root"}))
        self._must_send(Call("AuthEnable", {}))
        for user in ["root", *USERS]:
            self._etcd.log_in(user, PASSWORD)
            self._keyspace.log_in(user, PASSWORD)

    def _send_random_call(self) -> None:
        call = self._generator.next_call(self._revision)
        while reason := known.reason_to_avoid(call, self._has_users, self._etcd):
            self.known_counts[reason] += 1
            call = self._generator.next_call(self._revision)
        if call.method == "Compact":
            # Otherwise it would depend on timing whether a watcher is cancelled.
            self._compare_events()
        if call.method == "Watch":
            self._watch(call)
        else:
            self._send(call)

    def _end_round(self) -> None:
        self._must_send(Call("Range", {"key": b"\0", "range_end": b"\0"}))
        self._compare_events()
        for pair in self._watchers:
            pair.on_etcd.close()
            pair.on_keyspace.close()
        self._watchers.clear()

    def _write_padding(self) -> None:
        for _ in range(PADDING_MEBIBYTES):
            self._must_send(Call("Put", {"key": b"padding", "value": b"p" * 2**20}))
        self._must_send(Call("DeleteRange", {"key": b"padding"}))

    def _take_over(self) -> None:
        must_move = self.counts["kills"] % 2 == 0
        self._kill_holder(must_move)
        self.counts["kills"] += 1
        for pair in self._watchers:
            pair.on_keyspace.on_kill()
        self._keyspace.wait_for_servers()

    def _watch(self, call: Call) -> None:
        pair = WatcherPair(call, Watcher(self._etcd, call), Watcher(self._keyspace, call))
        self._watchers.append(pair)
        self.counts["watchers"] += 1
        compare(call, pair.on_etcd.first_answer, pair.on_keyspace.first_answer, self.known_counts)

    def _compare_events(self) -> None:
        for pair in self._watchers:
            response = pair.on_etcd.read_until(self._revision)
            compare(pair.call, response, pair.on_keyspace.read_until(self._revision), self.known_counts)
            self.counts["events"] += len(response["events"])

    def _must_send(self, call: Call) -> None:
        answer = self._send(call)
        if isinstance(answer, Refusal):
            raise Failure(f"{call.method} must succeed: {answer}")

    def _send(self, call: Call) -> Answer:
        answer = self._etcd.ask(call)
        compare(call, answer, self._keyspace.ask(call), self.known_counts)
        if isinstance(answer, Refusal):
            self.counts["refusals"] += 1
        else:
            self.counts["responses"] += 1
            self._revision = max(self._revision, int(answer.get("header", {}).get("revision", 0)))
        return answer
