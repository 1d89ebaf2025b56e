"""boto3 and the JavaScript and Java SDKs write to DynamoDB tables while each node is killed in turn.

A program takes a table name and the path of a stop file. Until that file exists, it puts the item `put-N`, reads it
back, and runs a transaction that puts `transaction-N` and increments the item `counter`. It prints the name of each
acknowledged item. It relies on its SDK's retries, and fails on any error other than a transaction conflict.
"""

import json
import os
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

from tests.conformance.clients import PYTHON
from tests.conformance.clusters import OrreryCluster, wait_for

WAIT_S_MAX = 200
TRANSACTIONS_PER_PHASE = 10


def test_acknowledged_writes_survive_kills(javascript, java, tmp_path):
    programs = {
        "boto3": [PYTHON, Path(__file__).with_name("dynamodb_boto3.py")],
        "javascript": javascript("dynamodb.mjs"),
        "java": java("DynamoDb.java"),
    }
    stop_file = tmp_path / "stop"
    processes = {}
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(OrreryCluster(tmp_path / "cluster", services="documents")))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        environment |= json.loads(cluster.command("env", "--json"))
        environment |= {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
        environment |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_MAX_ATTEMPTS": "10"}
        endpoint = environment["AWS_ENDPOINT_URL_DYNAMODB"]
        assert endpoint.startswith("http://127.0.0.1:")

        def aws(*arguments):
            command = [PYTHON, "-m", "awscli", "--endpoint-url", endpoint, "dynamodb", *arguments]
            return json.loads(subprocess.check_output(command, env=environment, timeout=WAIT_S_MAX))

        def acknowledged(name):
            return (tmp_path / name).read_text().split()

        def wait_for_progress():
            def count(name):
                assert processes[name].poll() is None, f"the {name} program failed"
                return sum(each.startswith("transaction-") for each in acknowledged(name))

            goals = {name: count(name) + TRANSACTIONS_PER_PHASE for name in programs}
            wait_for("all programs commit", lambda: all(count(name) >= goals[name] for name in goals), WAIT_S_MAX)

        schema = ("--key-schema", "AttributeName=k,KeyType=HASH", "--billing-mode", "PAY_PER_REQUEST")
        for name in programs:
            aws(
                "create-table",
                "--table-name",
                name,
                *schema,
                "--attribute-definitions",
                "AttributeName=k,AttributeType=S",
            )
        for table in json.loads(cluster.command("documents", "tables", "--json")):
            middle = table["id"] + "80"
            shards = json.loads(cluster.command("documents", "shards", "--json"))
            group = [shard["group"] for shard in shards if shard["low"] <= middle][-1]
            cluster.command("documents", "split", str(group), "--at", middle)
        for name, command in programs.items():
            with (tmp_path / name).open("w") as output:
                process = subprocess.Popen([*command, name, stop_file], env=environment, stdout=output)
            processes[name] = stack.enter_context(process)
            stack.callback(process.kill)

        wait_for_progress()
        for node in ("documents-1", "documents-2", "documents-3"):
            cluster.kill_processes(node)
            wait_for_progress()
            cluster.command("start", node)
        stop_file.touch()

        for process in processes.values():
            assert process.wait(WAIT_S_MAX) == 0
        for name in programs:
            items = {item["k"]["S"]: item for item in aws("scan", "--table-name", name, "--consistent-read")["Items"]}
            assert set(acknowledged(name)) <= set(items)
            # Each transaction is atomic, and the token that the SDK generates makes its retries idempotent.
            assert int(items["counter"]["n"]["N"]) == sum(key.startswith("transaction-") for key in items)
