"""DynamoDB: every kind of write, with a stream, an index backfill, TTL and a shard split."""

import time
from decimal import Decimal

from tests.chaos.largest_inputs.clients import AwsClient, Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, Content, assert_same, digest


def _fingerprint(item: dict) -> str:
    value = item["v"]["B"] if "B" in item["v"] else [int(Decimal(each["N"])) for each in item["v"]["L"]]
    return digest((item["p"], item["s"], item["g"], digest(value)))


def _scan(dynamodb: AwsClient, **parameters) -> set[str]:
    found = set()
    while True:
        page = dynamodb.scan(**parameters)
        found.update(map(_fingerprint, page["Items"]))
        if "LastEvaluatedKey" not in page:
            return found
        parameters["ExclusiveStartKey"] = page["LastEvaluatedKey"]


def _read_stream(streams: AwsClient, arn: str) -> set[tuple[str, str]]:
    found = set()
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        iterator = start["ShardIterator"]
        while iterator and (page := streams.get_records(ShardIterator=iterator))["Records"]:
            for record in page["Records"]:
                image = "OldImage" if record["eventName"] == "REMOVE" else "NewImage"
                found.add((image, _fingerprint(record["dynamodb"][image])))
            iterator = page.get("NextShardIterator")
    return found


def write(clients: Clients, content: Content) -> Verify:
    dynamodb = clients.aws("dynamodb", "AWS_ENDPOINT_URL_DYNAMODB")
    table = content.name(255)
    index = content.name(255)
    definitions = [{"AttributeName": name, "AttributeType": "B"} for name in "psg"]
    dynamodb.create_table(
        TableName=table,
        KeySchema=[{"AttributeName": "p", "KeyType": "HASH"}, {"AttributeName": "s", "KeyType": "RANGE"}],
        AttributeDefinitions=definitions[:2],
        BillingMode="PAY_PER_REQUEST",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        Tags=[{"Key": content.text(128), "Value": content.text(256)} for _ in range(50)],
        ignore=["ResourceInUseException"],
    )

    def describe() -> dict:
        return dynamodb.describe_table(TableName=table)["Table"]

    eventually("the table is active", lambda: describe()["TableStatus"] == "ACTIVE")
    kept = []
    expiring = []

    def item(items: list, size: int = 400 * KIB) -> dict:
        sizes = {"p": 2 * KIB, "s": KIB, "g": 2 * KIB, "v": size - 5 * KIB - 16}
        items.append({name: {"B": content.randbytes(size)} for name, size in sizes.items()})
        if items is expiring:
            items[-1]["t"] = {"N": str(int(time.time()) - 60)}
        return items[-1]

    def write_batch(items: list, count: int) -> None:
        batch = {table: [{"PutRequest": {"Item": item(items)}} for _ in range(count)]}
        eventually(
            "the batch is written", lambda: not dynamodb.batch_write_item(RequestItems=batch)["UnprocessedItems"]
        )

    write_batch(expiring, 25)
    write_batch(expiring, 17)
    dynamodb.put_item(TableName=table, Item=item(kept))
    dynamodb.put_item(TableName=table, Item=item(kept, 8 * KIB) | {"t": {"N": "9" * 38 + "E88"}})  # The latest expiry.
    # Numbers are stored without an exponent, so this item's JSON has almost 4 MiB.
    item(kept)["v"] = {"L": [{"N": f"{content.randrange(1, 10)}E125"} for _ in range(30_000)]}
    dynamodb.put_item(TableName=table, Item=kept[-1])
    updated = item(kept)
    dynamodb.update_item(
        TableName=table,
        Key={name: updated[name] for name in "ps"},
        UpdateExpression="SET g = :g, v = :v".ljust(4 * KIB),
        ExpressionAttributeValues={f":{name}": updated[name] for name in "gv"},
    )
    statement = f"INSERT INTO \"{table}\" VALUE {{'p': ?, 's': ?, 'g': ?, 'v': ?}}".ljust(8 * KIB)
    dynamodb.execute_statement(
        Statement=statement, Parameters=[*item(kept).values()], ignore=["DuplicateItemException"]
    )
    actions = [{"Put": {"TableName": table, "Item": item(kept, 4096 * KIB // 100)}} for _ in range(100)]
    token = content.text(36)
    conflicts = ["TransactionCanceledException", "TransactionInProgressException"]
    eventually(
        "the transaction commits",
        lambda: dynamodb.transact_write_items(TransactItems=actions, ClientRequestToken=token, ignore=conflicts),
    )

    statements = [{"Statement": statement, "Parameters": [*item(kept, 32 * KIB).values()]} for _ in range(100)]
    token = content.text(36)
    eventually(
        "the statements commit",
        lambda: dynamodb.execute_transaction(TransactStatements=statements, ClientRequestToken=token, ignore=conflicts),
    )

    create = {"IndexName": index, "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}]}
    dynamodb.update_table(
        TableName=table,
        AttributeDefinitions=definitions,
        GlobalSecondaryIndexUpdates=[{"Create": create | {"Projection": {"ProjectionType": "ALL"}}}],
        ignore=["ValidationException", "ResourceInUseException"],
    )
    eventually("the index is built", lambda: describe()["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE")
    ttl = {"Enabled": True, "AttributeName": "t"}
    dynamodb.update_time_to_live(TableName=table, TimeToLiveSpecification=ttl, ignore=["ValidationException"])
    eventually("the items expire", lambda: describe()["ItemCount"] == len(kept))
    eventually("the index follows", lambda: describe()["GlobalSecondaryIndexes"][0]["ItemCount"] == len(kept))

    def verify() -> None:
        expected = set(map(_fingerprint, kept))
        assert_same("items", _scan(dynamodb, TableName=table, ConsistentRead=True), expected)
        eventually("the index has all items", lambda: _scan(dynamodb, TableName=table, IndexName=index) == expected)
        changes = {("NewImage", each) for each in expected}
        changes |= {(image, _fingerprint(each)) for each in expiring for image in ("NewImage", "OldImage")}
        streams = clients.aws("dynamodbstreams", "AWS_ENDPOINT_URL_DYNAMODB_STREAMS")
        eventually("the stream is complete", lambda: _read_stream(streams, describe()["LatestStreamArn"]) == changes)

    return verify
