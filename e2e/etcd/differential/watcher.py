"""A watcher on one side. Its responses wait in the connection until `read_until` takes them."""

import time
from dataclasses import replace

from cluster import WAIT_SECONDS_MAX, Failure
from differential.call import Answer, Call, Fields, Refusal
from differential.side import Disconnected, Side

# A report of progress proves that no earlier event will follow. This is the shortest interval that etcd accepts.
PROGRESS_INTERVAL_MS = 100


class Watcher:
    def __init__(self, side: Side, call: Call) -> None:
        self._side = side
        self._call = call
        self._answers = side.stream(call)
        self._may_disconnect = False
        self.first_answer = next(self._answers)
        # None: it was refused or cancelled.
        self._next_revision: int | None = None
        if not isinstance(self.first_answer, Refusal) and not self.first_answer.get("canceled"):
            start_revision = call.request["create_request"].get("start_revision")
            self._next_revision = start_revision or int(self.first_answer["header"]["revision"]) + 1

    def on_kill(self) -> None:
        self._may_disconnect = True

    def read_until(self, revision: int) -> Fields:
        """Returns the new events as one response, because a server may group them as it likes."""
        events: list[Fields] = []
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while self._next_revision is not None and self._next_revision <= revision:
            if time.monotonic() > deadline:
                raise Failure(f"{self._side.name} does not report the revision {revision} to {self._call}")
            answer = self._next_answer()
            if isinstance(answer, Refusal):
                raise Failure(f"{self._side.name} has ended {self._call}: {answer}")
            if answer.get("canceled"):
                self._next_revision = None
                return answer | {"events": events}
            if "events" in answer:
                events += answer["events"]
                self._next_revision = int(events[-1]["kv"]["mod_revision"]) + 1
            elif not answer.get("created"):
                self._next_revision = max(self._next_revision, int(answer["header"]["revision"]) + 1)
        return {"events": events}

    def close(self) -> None:
        self._answers.close()

    def _next_answer(self) -> Answer:
        try:
            return next(self._answers)
        except Disconnected:
            if not self._may_disconnect:
                raise
        self._may_disconnect = False
        request = self._call.request["create_request"] | {"start_revision": self._next_revision}
        # The user may have lost the permission meanwhile, which does not end the watcher on the other side.
        self._answers = self._side.stream(replace(self._call, request={"create_request": request}, user="root"))
        return next(self._answers)
