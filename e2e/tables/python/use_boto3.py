"""Uses a table with the resources of boto3 and its default settings."""

import time
from decimal import Decimal
from typing import Any

from boto3.dynamodb.conditions import Attr, Key
from botocore.exceptions import ClientError
from store import create_table, rounds_until_kill

INDEX = {
    "IndexName": "by-price",
    "KeySchema": [{"AttributeName": "shelf", "KeyType": "HASH"}, {"AttributeName": "price", "KeyType": "RANGE"}],
    "Projection": {"ProjectionType": "ALL"},
}
INDEXED_WITHIN_SECONDS = 60


def check_transfers(table: Any) -> None:
    """The SDK gives each transaction a token, so that it counts once however often it is sent."""
    changes = {"payer": -1, "payee": 1}
    addition = {"TableName": table.name, "UpdateExpression": "ADD balance :change"}
    for transfers in rounds_until_kill():
        table.meta.client.transact_write_items(
            TransactItems=[
                {"Update": {**addition, "Key": {"id": account}, "ExpressionAttributeValues": {":change": change}}}
                for account, change in changes.items()
            ]
        )
        for account, change in changes.items():
            item = table.get_item(Key={"id": account})["Item"]
            assert item["balance"] == change * transfers, (item, transfers)


def check_types_and_condition(table: Any) -> None:
    key = {"id": "ü & <b>"}
    item = {**key, "number": Decimal("-0." + "9" * 38), "bytes": b"\0\xff", "list": [None, True, {"a": ""}], "set": {1, 2}}
    table.put_item(Item=item)
    try:
        table.put_item(Item=key, ConditionExpression=Attr("id").not_exists())
        raise AssertionError("the condition was ignored")
    except ClientError as error:
        assert error.response["Error"]["Code"] == "ConditionalCheckFailedException", error
    assert table.get_item(Key=key)["Item"] == item


def check_batches_and_index(table: Any) -> None:
    with table.batch_writer() as batch:
        for price in range(60):
            batch.put_item(Item={"id": f"tea-{price}", "shelf": "tea", "price": price})
    pages = table.meta.client.get_paginator("query").paginate(
        TableName=table.name,
        IndexName=INDEX["IndexName"],
        KeyConditionExpression=Key("shelf").eq("tea") & Key("price").between(5, 40),
        ScanIndexForward=False,
        Limit=7,
    )
    deadline = time.monotonic() + INDEXED_WITHIN_SECONDS
    while (prices := list(pages.search("Items[].price"))) != list(range(40, 4, -1)):
        assert time.monotonic() < deadline, prices


def main() -> None:
    table = create_table({"shelf": "S", "price": "N"}, GlobalSecondaryIndexes=[INDEX])
    check_transfers(table)
    check_types_and_condition(table)
    check_batches_and_index(table)


if __name__ == "__main__":
    main()
