"""Makes a function idempotent with Powertools for AWS Lambda, and calls it from several threads with each order."""

import uuid
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from aws_lambda_powertools.utilities.idempotency import DynamoDBPersistenceLayer, idempotent_function
from aws_lambda_powertools.utilities.idempotency.exceptions import IdempotencyAlreadyInProgressError
from store import TABLE_NAME, count_kills, create_table, rounds_until_kill

CALLERS = 3

receipts: dict[int, list[str]] = defaultdict(list)


def charge(order: int) -> str:
    receipt = str(uuid.uuid4())
    receipts[order].append(receipt)
    return receipt


def call(function: Callable[..., str], order: int) -> str | None:
    try:
        return function(order=order)
    except IdempotencyAlreadyInProgressError:
        return None


def main() -> None:
    create_table({})
    layers = [DynamoDBPersistenceLayer(table_name=TABLE_NAME) for _ in range(CALLERS)]
    functions = [idempotent_function(charge, data_keyword_argument="order", persistence_store=layer) for layer in layers]
    former_kills = count_kills()
    blocked_orders = 0
    with ThreadPoolExecutor(CALLERS) as pool:
        for order in rounds_until_kill():
            answers = set(pool.map(call, functions, [order] * CALLERS)) - {None}
            later_answer = call(functions[0], order)
            expected = [] if later_answer is None else [later_answer]
            assert receipts[order] == list(answers) == expected, (receipts[order], answers, later_answer)
            blocked_orders += later_answer is None
    # If a kill takes the answer to the conditional put, its repetition finds the order in progress until that record expires.
    assert blocked_orders <= count_kills() - former_kills, blocked_orders
    assert blocked_orders < len(receipts), "no order was charged"


if __name__ == "__main__":
    main()
