"""The boto3 program of `dynamodb_suite.py`, which describes its arguments and output."""

import os
import sys
from pathlib import Path

import boto3
from botocore.exceptions import ClientError

CONFLICTS = ("TransactionCanceledException", "TransactionInProgressException")
client = boto3.client("dynamodb", endpoint_url=os.environ["AWS_ENDPOINT_URL_DYNAMODB"])
table = sys.argv[1]
stop_file = Path(sys.argv[2])


def key(name):
    return {"k": {"S": name}}


number = 0
while not stop_file.exists():
    number += 1
    name = f"put-{number}"
    client.put_item(TableName=table, Item=key(name))
    print(name, flush=True)
    assert client.get_item(TableName=table, Key=key(name), ConsistentRead=True)["Item"] == key(name)
    name = f"transaction-{number}"
    add = {"Key": key("counter"), "UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}
    actions = [{"Put": {"TableName": table, "Item": key(name)}}, {"Update": {"TableName": table, **add}}]
    try:
        client.transact_write_items(TransactItems=actions)
        print(name, flush=True)
    except ClientError as error:
        if error.response["Error"]["Code"] not in CONFLICTS:
            raise
