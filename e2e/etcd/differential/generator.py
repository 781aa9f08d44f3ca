"""Random calls. There are few keys, leases and roles, so that the calls meet each other's effects. Some are invalid."""

import random
from collections.abc import Callable

from cluster import SERVERS
from differential.call import Call, Fields

KEYS = [b"\0", b"a", b"a\0", b"a/1", b"a/2", b"ab", b"b", b"b/1", b"c", b"\xff", b"\xff\xff"]
VALUES = [b"", b"x", b"y", b"xy", b"z" * 5000]
LEASES = [1, 2, 3, -4]
# No lease expires in a run. The last two are the limit and one above it.
LEASE_SECONDS = [100_000, 200_000, 9_000_000_000, 9_000_000_001]
USERS = ["ann", "bob"]
ROLES = ["first", "second", "third"]
NESTING_MAX = 3

# For each method its weight, and what makes its request.
Mix = dict[str, tuple[float, Callable[[], Fields]]]


class CallGenerator:
    def __init__(self, seed: int, has_users: bool) -> None:
        self._random = random.Random(seed)
        self._revision = 1
        self._mix = self._data_mix() | (self._roles_mix() if has_users else {})

    def next_call(self, revision: int) -> Call:
        self._revision = revision
        (method,) = self._random.choices(list(self._mix), [weight for weight, _ in self._mix.values()])
        _, make_request = self._mix[method]
        (user,) = self._random.choices(["root", *USERS, None], [10, 5, 5, 0.3])
        return Call(method, make_request(), user, over_json=self._chance(0.25), server=self._random.randrange(SERVERS))

    def _data_mix(self) -> Mix:
        choice = self._random.choice
        return {
            "Range": (25, self._range),
            "Put": (25, self._put),
            "DeleteRange": (4, self._deletion),
            "Txn": (25, self._transaction),
            "Watch": (4, self._watch),
            "Compact": (0.5, lambda: {"revision": self._near_revision(), "physical": True}),
            "LeaseGrant": (4, lambda: {"ID": choice(LEASES), "TTL": choice(LEASE_SECONDS)}),
            "LeaseRevoke": (1, lambda: {"ID": choice(LEASES)}),
            "LeaseKeepAlive": (1, lambda: {"ID": choice(LEASES)}),
            "LeaseTimeToLive": (2, lambda: {"ID": choice(LEASES), "keys": self._chance(0.7)}),
            "LeaseLeases": (1, dict),
        }

    def _roles_mix(self) -> Mix:
        choice = self._random.choice
        return {
            "RoleAdd": (2, lambda: {"name": choice(ROLES)}),
            "RoleDelete": (0.3, lambda: {"role": choice(ROLES)}),
            "RoleGet": (1, lambda: {"role": choice([*ROLES, "root"])}),
            "RoleList": (0.3, dict),
            "RoleGrantPermission": (5, lambda: {"name": choice(ROLES), "perm": self._keys(1) | {"permType": choice(range(3))}}),
            "RoleRevokePermission": (3, lambda: self._keys(1) | {"role": choice(ROLES)}),
            "UserGet": (1, lambda: {"name": choice(USERS)}),
            "UserList": (0.3, dict),
            "UserGrantRole": (3, lambda: {"user": choice(USERS), "role": choice(ROLES)}),
            "UserRevokeRole": (1, lambda: {"name": choice(USERS), "role": choice(ROLES)}),
        }

    def _range(self) -> Fields:
        request = self._keys(1)
        request |= self._some(0.3, limit=self._random.randrange(-1, 4), revision=self._near_revision(), serializable=True)
        request |= self._some(0.3, sort_order=self._random.randrange(3), sort_target=self._random.randrange(5))
        request |= self._some(0.1, keys_only=True, count_only=True)
        request |= self._some(0.1, min_mod_revision=self._near_revision(), max_mod_revision=self._near_revision())
        request |= self._some(0.1, min_create_revision=self._near_revision(), max_create_revision=self._near_revision())
        return request

    def _put(self) -> Fields:
        request = self._keys(0)
        request |= self._some(0.8, value=self._random.choice(VALUES))
        request |= self._some(0.25, lease=self._random.choice(LEASES), prev_kv=True)
        request |= self._some(0.05, ignore_value=True, ignore_lease=True)
        return request

    def _deletion(self) -> Fields:
        return self._keys(0.3) | self._some(0.3, prev_kv=True)

    def _transaction(self, depth: int = 0) -> Fields:
        return {
            "compare": [self._condition() for _ in range(self._random.randrange(3))],
            "success": [self._operation(depth) for _ in range(self._random.randrange(4))],
            "failure": [self._operation(depth) for _ in range(self._random.randrange(3))],
        }

    def _condition(self) -> Fields:
        # In the order of the enum CompareTarget.
        operands: list[Fields] = [
            {"version": self._random.randrange(3)},
            {"create_revision": self._random.choice([0, self._near_revision()])},
            {"mod_revision": self._near_revision()},
            {"value": self._random.choice(VALUES)},
            {"lease": self._random.choice([0, *LEASES])},
        ]
        target = self._random.randrange(len(operands))
        operand = operands[target] if self._chance(0.9) else self._random.choice(operands)
        return self._keys(0.3) | operand | {"target": target, "result": self._random.randrange(4)}

    def _operation(self, depth: int) -> Fields:
        if depth < NESTING_MAX and self._chance(0.2):
            return {"request_txn": self._transaction(depth + 1)}
        makers = {"request_range": self._range, "request_put": self._put, "request_delete_range": self._deletion}
        kind = self._random.choice(list(makers))
        return {kind: makers[kind]()}

    def _watch(self) -> Fields:
        request = self._keys(1) | {"progress_notify": True}
        request |= self._some(0.6, start_revision=self._near_revision())
        request |= self._some(0.4, prev_kv=True, filters=[self._random.randrange(2)], watch_id=7)
        return {"create_request": request}

    def _keys(self, end_probability: float) -> Fields:
        key = b"" if self._chance(0.01) else self._random.choice(KEYS)
        end = self._random.choice([b"", b"", b"\0", b"c", self._random.choice(KEYS)])
        return {"key": key} | self._some(end_probability, range_end=end)

    def _near_revision(self) -> int:
        distances = self._random.choice([range(-24, 1), range(-4, 1), range(2)])
        return self._revision + self._random.choice(distances)

    def _some(self, probability: float, **fields: object) -> Fields:
        return {name: value for name, value in fields.items() if self._chance(probability)}

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability
