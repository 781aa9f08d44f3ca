"""Calls of etcd's API and their answers, whichever way they travel."""

import re
from dataclasses import dataclass
from typing import Any

from aetcd.rpc import rpc_pb2
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

METHODS = {method.name: method for service in rpc_pb2.DESCRIPTOR.services_by_name.values() for method in service.methods}

# A message, by the names in rpc.proto. A request has Python's values, and a response those of JSON.
Fields = dict[str, Any]


@dataclass(frozen=True)
class Call:
    method: str
    request: Fields
    # None: without a token.
    user: str | None = "root"
    over_json: bool = False
    # The index of a server of the keyspace. etcd has only one.
    server: int = 0

    def message(self) -> Message:
        return GetMessageClass(METHODS[self.method].input_type)(**self.request)


@dataclass(frozen=True)
class Refusal:
    code: int
    message: str
    http_status: int | None = None


Answer = Fields | Refusal


def shorten(value: object) -> str:
    return re.sub(r"(\w{24})\w{40,}", r"\1...", str(value))
