"""Keeps the results of Celery's tasks in a table, which Celery creates. The worker is a thread, and the broker is in memory."""

import os

import boto3
from celery import Celery
from celery.contrib.testing.worker import start_worker
from store import TABLE_NAME, rounds_until_kill

BACKEND = f"dynamodb://@{os.environ['AWS_REGION']}/{TABLE_NAME}?ttl_seconds=3600"
TASKS_OF_ROUND = 20
RESULT_WITHIN_SECONDS = 60


def divide(dividend: int, divisor: int) -> float:
    return dividend / divisor


def main() -> None:
    app = Celery(broker="memory://", backend=BACKEND)
    task = app.task(divide)
    assert app.AsyncResult("unknown").state == "PENDING"
    quotients: dict[str, float] = {}
    with start_worker(app, perform_ping_check=False):
        for divisor in rounds_until_kill():
            quotients |= {task.delay(dividend, divisor).id: dividend / divisor for dividend in range(TASKS_OF_ROUND)}
            # The worker takes the tasks in their order.
            error = task.delay(1, 0).get(timeout=RESULT_WITHIN_SECONDS, propagate=False)
            assert isinstance(error, ZeroDivisionError), error

    reader = Celery(broker="memory://", backend=BACKEND)
    for task_id, quotient in quotients.items():
        assert reader.AsyncResult(task_id).result == quotient, task_id
        reader.AsyncResult(task_id).forget()
        assert reader.AsyncResult(task_id).state == "PENDING", task_id
    expiry = boto3.client("dynamodb").describe_time_to_live(TableName=TABLE_NAME)["TimeToLiveDescription"]
    assert expiry == {"TimeToLiveStatus": "ENABLED", "AttributeName": "ttl"}, expiry


if __name__ == "__main__":
    main()
