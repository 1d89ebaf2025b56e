"""Writes and reads objects with boto3's default configuration until it receives input. Used by `test_members.py`."""

import json
import random
import select
import sys

import boto3

from tests.conformance.s3.session import new_bucket

SIZES = (100, 100_000, 3_000_000)
"""Sizes that are stored inline with the metadata, replicated, and erasure-coded, respectively."""


def content(key):
    return random.Random(key).randbytes(SIZES[int(key) % len(SIZES)])


def read(client, bucket, key):
    return client.get_object(Bucket=bucket, Key=key)["Body"].read()


def main():
    s3 = boto3.client("s3")
    bucket = new_bucket(s3)
    written = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        s3.put_object(Bucket=bucket, Key=f"{written}", Body=content(f"{written}"))
        written += 1
        key = f"{random.randrange(written)}"
        assert read(s3, bucket, key) == content(key)
        if written == 10:
            print("works", flush=True)
    others = [boto3.client("s3", endpoint_url=url) for url in sys.stdin.readline().split()]
    wrong = sum(read(s3, bucket, key) != content(key) for s3 in others for key in map(str, range(written)))
    print(json.dumps({"written": written, "wrong": wrong}))


main()
