"""Uses the bucket $BUCKET_NAME with boto3 and its default settings."""

import io
import os
import subprocess
from typing import Any

import boto3
from botocore.exceptions import ClientError

S3 = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
BUCKET = os.environ["BUCKET_NAME"]
PREFIX = os.environ["PREFIX"]


def place(key: str) -> dict[str, str]:
    return {"Bucket": BUCKET, "Key": f"{PREFIX}/{key}"}


def read(key: str) -> bytes:
    data = io.BytesIO()
    S3.download_fileobj(Fileobj=data, **place(key))
    return data.getvalue()


def refusal(operation: str, **arguments: Any) -> str:
    try:
        getattr(S3, operation)(**arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "none"


def odd_keys() -> None:
    keys = ["..", "../a", "a//b", "a/", " +%20", "<&>\"'", "\x01\r\n", "\u20ac\U0010ffff", "?#"]
    for key in keys:
        S3.put_object(Body=key.encode(), Metadata={"kind": "odd"}, **place(key))
        assert read(key) == key.encode(), key
    pages = S3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{PREFIX}/", MaxKeys=2)
    listed = [entry["Key"] for page in pages for entry in page["Contents"]]
    assert listed == sorted(place(key)["Key"] for key in keys), listed


def checksums() -> None:
    data = os.urandom(9 << 20)
    for algorithm in ["CRC32", "SHA1", "SHA256"]:
        S3.put_object(Body=data[:70_000], ChecksumAlgorithm=algorithm, **place("whole"))
        assert read("whole") == data[:70_000]
        S3.upload_fileobj(Fileobj=io.BytesIO(data), ExtraArgs={"ChecksumAlgorithm": algorithm}, **place("parts"))
        assert S3.head_object(ChecksumMode="ENABLED", **place("parts"))[f"Checksum{algorithm}"].endswith("-2")
    S3.copy(CopySource=place("parts"), **place("copy"))
    assert read("copy") == data


def refusals() -> None:
    assert refusal("put_object", Body=b"a", ChecksumCRC32="AAAAAA==", **place("whole")) == "BadDigest"
    assert refusal("put_object", Body=b"a", IfNoneMatch="*", **place("whole")) == "PreconditionFailed"
    assert refusal("put_bucket_policy", Bucket=BUCKET, Policy="{}") == "MalformedPolicy"


def presigned_urls() -> None:
    curl = ["curl", "--silent", "--fail", "--retry", "3", "--retry-all-errors"]
    subprocess.run([*curl, "-XPUT", "-dtext", S3.generate_presigned_url("put_object", place("a b"))], check=True)
    assert subprocess.check_output([*curl, S3.generate_presigned_url("get_object", place("a b"))]) == b"text"


odd_keys()
checksums()
refusals()
presigned_urls()
