"""Uses tables, an index, a transaction and a stream with boto3, which `orrery env` configures."""

import time

import boto3
from boto3.dynamodb.conditions import Key
from botocore.config import Config
from botocore.exceptions import ClientError

CONFIG = Config(retries={"max_attempts": 20}, read_timeout=300)
client = boto3.client("dynamodb", config=CONFIG)
streams = boto3.client("dynamodbstreams", config=CONFIG)


def error_code(operation, **arguments):
    try:
        operation(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def create_table():
    client.create_table(
        TableName="accounts",
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "city")],
        GlobalSecondaryIndexes=[
            {
                "IndexName": "by-city",
                "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "ALL"},
            }
        ],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )


def add(name, amount):
    values = {":n": {"N": str(amount)}, ":least": {"N": str(-amount)}}
    update = {"UpdateExpression": "ADD balance :n", "ConditionExpression": "balance >= :least"}
    return {
        "Update": {"TableName": "accounts", "Key": {"id": {"S": name}}, "ExpressionAttributeValues": values, **update}
    }


# boto3 repeats the request if a leader change has hidden its outcome.
assert error_code(create_table) in (None, "ResourceInUseException")
table = boto3.resource("dynamodb", config=CONFIG).Table("accounts")
for name in ("ann", "bob"):
    table.put_item(Item={"id": name, "city": "Oslo", "balance": 10})

transfer = [add("ann", -7), add("bob", 7)]
for _ in range(2):
    client.transact_write_items(TransactItems=transfer, ClientRequestToken="rent")
assert error_code(client.transact_write_items, TransactItems=transfer) == "TransactionCanceledException"
assert table.get_item(Key={"id": "ann"}, ConsistentRead=True)["Item"]["balance"] == 3

while True:  # The caller's timeout ends a wait that never succeeds.
    found = table.query(IndexName="by-city", KeyConditionExpression=Key("city").eq("Oslo"))["Items"]
    if {item["id"]: item["balance"] for item in found} == {"ann": 3, "bob": 17}:
        break
    time.sleep(0.1)

arn = table.latest_stream_arn
(shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
records = streams.get_records(ShardIterator=start["ShardIterator"])["Records"]
assert [record["eventName"] for record in records] == ["INSERT", "INSERT", "MODIFY", "MODIFY"]

wrong_key = boto3.client("dynamodb", aws_access_key_id="orrery", aws_secret_access_key="wrong")
assert error_code(wrong_key.list_tables) == "InvalidSignatureException"
