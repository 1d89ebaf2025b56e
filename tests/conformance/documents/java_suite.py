"""Tests DynamoDB with the Kinesis Client Library and DynamoDBMapper: `make dynamodb-java-tests`."""

import json
import os
import subprocess
from contextlib import closing, contextmanager
from pathlib import Path

import botocore.session
import pytest

from tests.conformance.clients import BUILD_DIR, JAVA, build_or_skip, java_class_path
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.documents.third_party import client_environment

PROJECT = Path(__file__).parent / "java"
KEYS = [f"key-{number}" for number in range(40)]
WAIT_S_MAX = 300


@pytest.fixture(scope="module")
def java():
    libraries = java_class_path("dynamodb-java", PROJECT)
    classes = BUILD_DIR / "dynamodb-java-classes"
    sources = ("Mapper.java", "StreamConsumer.java")
    build_or_skip("javac", "-proc:none", "-cp", libraries, "-d", str(classes), *sources, folder=PROJECT)
    return [*JAVA, "-cp", f"{libraries}{os.pathsep}{classes}"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(OrreryCluster(tmp_path_factory.mktemp("cluster"), services="documents")) as started:
        yield started


def test_dynamodb_mapper(java, cluster):
    output = subprocess.check_output([*java, "Mapper"], env=client_environment(cluster), timeout=WAIT_S_MAX)
    assert json.loads(output) == {
        "failed batches": 0,
        "batch load": 30,
        "pages": [29, 28, 27, 26, 25],
        "filter": [0, 1],
        "local index": [2, 1, 0],
        "count": 30,
        "parallel scan": 10,
        "appended set": ["gift", "urgent"],
        "outdated save": "ConditionalCheckFailedException",
        "outdated delete": "ConditionalCheckFailedException",
        "global index": [1],
        "outdated transaction": "TransactionCanceledException",
        "transaction": [None, 2, None],
        "count after deletion": 0,
    }


def test_kcl_follows_two_splits_and_resumes_from_its_checkpoints(java, cluster, tmp_path):
    environment = client_environment(cluster)
    output = tmp_path / "records"
    client = botocore.session.Session(session_vars={"config_file": (None, None, os.devnull, None)}).create_client(
        "dynamodb",
        environment["AWS_DEFAULT_REGION"],
        endpoint_url=environment["AWS_ENDPOINT_URL_DYNAMODB"],
        aws_access_key_id=environment["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=environment["AWS_SECRET_ACCESS_KEY"],
    )
    table = client.create_table(
        TableName="events",
        KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )["TableDescription"]

    def write(version):
        for key in KEYS:
            client.put_item(TableName="events", Item={"k": {"S": key}, "version": {"N": str(version)}})

    def split(suffix):
        at = table["TableId"].replace("-", "")[:16] + suffix
        shards = json.loads(cluster.command("documents", "shards", "--json"))
        cluster.command(
            "documents", "split", str([each for each in shards if each["low"] <= at][-1]["group"]), "--at", at
        )

    def records():
        return [line.split() for line in output.read_text().splitlines()]

    def wait_for_versions(count):
        wait_for(f"KCL delivers {count} versions", lambda: len(records()) >= count * len(KEYS), WAIT_S_MAX)

    @contextmanager
    def worker():
        command = [*java, "StreamConsumer", table["LatestStreamArn"]]
        with (
            output.open("a") as file,
            subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=file) as process,
        ):
            try:
                yield
                process.stdin.close()
                assert process.wait(WAIT_S_MAX) == 0
            finally:
                process.kill()

    write(1)
    with worker():
        wait_for_versions(1)
        write(2)
        split("80")
        write(3)
        split("c0")
        write(4)
        wait_for_versions(4)
    write(5)
    with worker():
        wait_for_versions(5)

    shards, numbers, keys, versions = zip(*records(), strict=True)
    for key in KEYS:
        assert [int(version) for each, version in zip(keys, versions, strict=True) if each == key] == [1, 2, 3, 4, 5]
    assert (len(set(shards)), len(set(numbers))) == (5, len(numbers))
