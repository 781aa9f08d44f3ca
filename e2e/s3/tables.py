"""Writes tables to the bucket $BUCKET_NAME and reads them: `tables.py parquet` or `tables.py delta`."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import deltalake
import pyarrow
import pyarrow.dataset
import pyarrow.fs
import pyarrow.parquet

PATH = f"{os.environ['BUCKET_NAME']}/{os.environ['PREFIX']}"
WRITERS = 8
COMMITS = 5


def parquet() -> None:
    store = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"], region=os.environ["AWS_REGION"])
    numbers = range(2_000_000)
    table = pyarrow.table({"number": numbers, "rest": [number % 3 for number in numbers]})
    pyarrow.parquet.write_table(table, f"{PATH}/whole", filesystem=store, row_group_size=100_000)
    some = pyarrow.parquet.read_table(f"{PATH}/whole", filesystem=store, filters=[("number", ">=", 1_999_000)])
    assert some.equals(table.slice(1_999_000))
    pyarrow.parquet.write_to_dataset(table, f"{PATH}/split", partition_cols=["rest"], filesystem=store)
    split = pyarrow.dataset.dataset(f"{PATH}/split", filesystem=store).to_table()
    assert split.sort_by("number")["number"].equals(table["number"])


def stored_numbers() -> list[int]:
    return sorted(deltalake.DeltaTable(f"s3://{PATH}").to_pyarrow_table()["number"].to_pylist())


def append(writer: int) -> None:
    for commit in range(COMMITS):
        number = writer * COMMITS + commit
        while True:
            try:
                deltalake.write_deltalake(f"s3://{PATH}", pyarrow.table({"number": [number]}), mode="append")
                break
            except deltalake.exceptions.CommitFailedError:
                print("a writer has lost too many races, and begins its commit again")
            except OSError:
                # deltalake does not repeat a conditional PUT whose connection has broken, since it may have succeeded.
                if number in stored_numbers():
                    break


def delta() -> None:
    deltalake.write_deltalake(f"s3://{PATH}", pyarrow.table({"number": [-1]}))
    with ThreadPoolExecutor(WRITERS) as writers:
        list(writers.map(append, range(WRITERS)))
    numbers = stored_numbers()
    assert numbers == list(range(-1, WRITERS * COMMITS)), numbers


{"parquet": parquet, "delta": delta}[sys.argv[1]]()
# The threads of deltalake can abort an interpreter that is shutting down.
sys.stdout.flush()
os._exit(0)
