"""Decides whether two answers are the same, and describes where they are not."""

import json
from collections import Counter
from typing import Any

from cluster import Failure
from differential import known
from differential.call import Answer, Call, Refusal, shorten
from differential.difference import find_differences

IDENTIFIERS = ("cluster_id", "member_id", "raft_term")
# The lists that have no order.
SETS = {"LeaseTimeToLive": "keys", "LeaseLeases": "leases", "RoleGet": "perm"}


def compare(call: Call, of_etcd: Answer, of_keyspace: Answer, known_counts: Counter[str]) -> None:
    """Raises `Failure` for a difference that is not known, and counts those that are."""
    of_etcd = normalize(call, of_etcd)
    of_keyspace = normalize(call, of_keyspace)
    if of_etcd == of_keyspace:
        return
    for difference in find_differences(call, of_etcd, of_keyspace):
        name = known.explain(difference)
        if name is None:
            raise Failure(
                f"the answers differ at {difference.path or 'the top'}\n"
                f"  call:     {shorten(call)}\n"
                f"  etcd:     {shorten(difference.of_etcd)}\n"
                f"  keyspace: {shorten(difference.of_keyspace)}"
            )
        known_counts[name] += 1


def normalize(call: Call, answer: Answer) -> Answer:
    """Removes what also differs between two clusters of etcd."""
    if isinstance(answer, Refusal):
        return answer
    fields: dict[str, Any] = without_identifiers(answer)
    if call.method == "LeaseTimeToLive" and 0 < int(fields.get("TTL", 0)) <= int(fields.get("grantedTTL", 0)):
        fields["TTL"] = "within the granted time"
    if call.method in SETS:
        fields.get(SETS[call.method], []).sort(key=lambda item: json.dumps(item, sort_keys=True))
    return fields


def without_identifiers(value: Any) -> Any:
    if isinstance(value, list):
        return [without_identifiers(item) for item in value]
    if isinstance(value, dict):
        return {name: without_identifiers(field) for name, field in value.items() if name not in IDENTIFIERS}
    return value
