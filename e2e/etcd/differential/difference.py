"""The smallest parts in which two answers differ."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from differential.call import Answer, Call, Fields

COMPARED_WHOLE = (".header", ".prev_kv")


@dataclass(frozen=True)
class Difference:
    call: Call
    # The names of the fields that lead to it, such as `.kvs.lease`.
    path: str
    # None: the field is absent.
    of_etcd: Any
    of_keyspace: Any
    # The request that this part answers: in a transaction, that of the operation.
    request: Fields
    # etcd's message that has the field.
    parent: Fields


def find_differences(call: Call, of_etcd: Answer, of_keyspace: Answer) -> Iterator[Difference]:
    def descend(path: str, expected: Any, actual: Any, request: Fields, parent: Fields) -> Iterator[Difference]:
        if expected == actual:
            return
        if isinstance(expected, dict) and isinstance(actual, dict) and not path.endswith(COMPARED_WHOLE):
            for name in sorted(expected.keys() | actual.keys()):
                inner = request.get(name.replace("response_", "request_"), {}) if name.startswith("response_") else request
                yield from descend(f"{path}.{name}", expected.get(name), actual.get(name), inner, expected)
        elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
            branch = "success" if parent.get("succeeded") else "failure"
            for index, item in enumerate(expected):
                inner = request[branch][index] if path.endswith(".responses") else request
                yield from descend(path, item, actual[index], inner, parent)
        else:
            yield Difference(call, path, expected, actual, request, parent)

    return descend("", of_etcd, of_keyspace, call.request, {})
