"""The known differences between etcd and a keyspace. Each function is one of them, and the output counts it by its name."""

from base64 import b64decode
from collections.abc import Iterator
from dataclasses import replace
from http import HTTPStatus

from differential.call import Call, Fields, Refusal
from differential.difference import Difference
from differential.side import Side

COMPACTED = "etcdserver: mvcc: required revision has been compacted"
SORT_BY_KEY = 0


def explain(difference: Difference) -> str | None:
    """Returns the name of a known difference in answers."""
    rules = [
        header_of_nested_transaction,
        header_of_compacted_watcher,
        lease_with_keys_only,
        previous_value_of_same_revision,
        empty_transaction_without_user,
        watcher_with_two_errors,
        http_status_of_refused_renewal,
    ]
    return next((rule.__name__ for rule in rules if rule(difference)), None)


def reason_to_avoid(call: Call, has_users: bool, etcd: Side) -> str | None:
    """Such a call is not sent: only one side might write, or nothing of the answers could be compared."""
    if permission_granted_twice(call, etcd):
        return permission_granted_twice.__name__
    rules = [negative_revision_in_transaction, limit_before_implied_sort, put_that_keeps_deleted_key]
    if has_users and call.user != "root":
        rules.append(permission_for_empty_range)
    return next((rule.__name__ for rule in rules if rule(call)), None)


def header_of_nested_transaction(difference: Difference) -> bool:
    """etcd leaves it empty. A keyspace gives it a revision, as both do for the other operations."""
    return difference.path.endswith(".response_txn.header") and difference.of_etcd == {}


def header_of_compacted_watcher(difference: Difference) -> bool:
    """etcd cancels such a watcher without the present revision."""
    return difference.path == ".header" and difference.of_etcd == {} and "compact_revision" in difference.parent


def lease_with_keys_only(difference: Difference) -> bool:
    """etcd leaves out the lease. A keyspace leaves out only the value, as rpc.proto says."""
    return difference.path.endswith(".kvs.lease") and difference.of_etcd is None and "keys_only" in difference.request


def previous_value_of_same_revision(difference: Difference) -> bool:
    """A transaction puts a key and deletes it. The deletion's event has what was put; in etcd, what the revision before had."""
    if difference.path != ".events.prev_kv" or difference.parent.get("type") != "DELETE" or not difference.of_keyspace:
        return False
    return bool(difference.of_keyspace["mod_revision"] == difference.parent["kv"]["mod_revision"])


def empty_transaction_without_user(difference: Difference) -> bool:
    """etcd asks for a user only when it checks a key. A keyspace refuses every transaction without one."""
    call = difference.call
    if call.method != "Txn" or call.user or any("key" in part for part in parts(call.request)):
        return False
    return isinstance(difference.of_keyspace, Refusal) and difference.of_keyspace.message.endswith("user name is empty")


def watcher_with_two_errors(difference: Difference) -> bool:
    """etcd checks for a negative revision first, and a keyspace the user."""
    if difference.path != ".cancel_reason" or difference.request["create_request"].get("start_revision", 0) >= 0:
        return False
    return difference.of_etcd == COMPACTED and str(difference.of_keyspace).endswith(("permission denied", "user name is empty"))


def http_status_of_refused_renewal(difference: Difference) -> bool:
    """The error in the body is the same. etcd sends the status with the first message of a stream, and a keyspace before it."""
    if difference.call.method != "LeaseKeepAlive" or not isinstance(difference.of_etcd, Refusal):
        return False
    return bool(difference.of_keyspace == replace(difference.of_etcd, http_status=HTTPStatus.OK))


def negative_revision_in_transaction(call: Call) -> bool:
    """etcd takes it for a compacted one. A keyspace reads the newest, as rpc.proto says and as both do outside of one."""
    return call.method == "Txn" and any(part.get("revision", 0) < 0 for part in parts(call.request))


def limit_before_implied_sort(call: Call) -> bool:
    """With a target to sort by but no order, etcd sorts only the first keys. A keyspace sorts all, and then applies the limit."""
    return any(
        part.get("limit", 0) > 0 and part.get("sort_target", SORT_BY_KEY) != SORT_BY_KEY and not part.get("sort_order")
        for part in parts(call.request)
    )


def put_that_keeps_deleted_key(call: Call) -> bool:
    """etcd panics if a transaction deletes a range without an end, and then puts a key of it with its former value or lease."""
    deletions = [part["request_delete_range"] for part in parts(call.request) if "request_delete_range" in part]
    starts = [deletion["key"] for deletion in deletions if deletion.get("range_end") == b"\0"]
    keys = [part["key"] for part in parts(call.request) if "ignore_value" in part or "ignore_lease" in part]
    return any(start <= key for start in starts for key in keys)


def permission_for_empty_range(call: Call) -> bool:
    """A range whose end is not behind its start has no keys. etcd may deny it to a user whom a keyspace answers."""
    return any(b"\0" < part.get("range_end", b"") <= part.get("key", b"") for part in parts(call.request))


def permission_granted_twice(call: Call, etcd: Side) -> bool:
    """A grant replaces the one for the same range. etcd keeps both if the role has an earlier range with the same start."""
    if call.method != "RoleGrantPermission":
        return False
    role = etcd.ask(Call("RoleGet", {"role": call.request["name"]}))
    if isinstance(role, Refusal):
        return False
    grant = call.request["perm"]
    ends = [b64decode(held.get("range_end", "")) for held in role.get("perm", []) if b64decode(held["key"]) == grant["key"]]
    return grant["range_end"] in ends[1:]


def parts(message: Fields) -> Iterator[Fields]:
    """The message, and all messages in it."""
    yield message
    for field in message.values():
        for item in field if isinstance(field, list) else [field]:
            if isinstance(item, dict):
                yield from parts(item)
