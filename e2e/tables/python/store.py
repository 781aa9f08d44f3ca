"""The store that ../clients.sh provides."""

import contextlib
import itertools
import os
from collections.abc import Iterator
from typing import Any

import boto3

TABLE_NAME = os.environ["TABLE_NAME"]


def create_table(attributes: dict[str, str], **settings: object) -> Any:
    """Its key is the string `id`. `attributes` has the types of the keys of its indexes."""
    resource = boto3.resource("dynamodb")
    # The SDK repeats a request whose answer is lost, and then finds its own table.
    with contextlib.suppress(resource.meta.client.exceptions.ResourceInUseException):
        resource.create_table(
            TableName=TABLE_NAME,
            AttributeDefinitions=[
                {"AttributeName": name, "AttributeType": kind} for name, kind in {"id": "S", **attributes}.items()
            ],
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            BillingMode="PAY_PER_REQUEST",
            **settings,
        )
    table = resource.Table(TABLE_NAME)
    table.wait_until_exists()
    return table


def count_kills() -> int:
    with open(os.environ["KILLS_FILE"]) as file:
        return len(file.readlines())


def rounds_until_kill() -> Iterator[int]:
    """Counts from 1. The last round begins after a server was killed."""
    former_kills = count_kills()
    for number in itertools.count(1):
        is_last = count_kills() > former_kills
        yield number
        if is_last:
            return
