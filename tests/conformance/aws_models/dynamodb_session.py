"""Calls every supported operation of DynamoDB and DynamoDB Streams."""

from contextlib import suppress

from botocore.exceptions import ClientError

from tests.conformance.aws_models.recorder import Recorder

recorder = Recorder()
dynamodb = recorder.client("dynamodb")
streams = recorder.client("dynamodbstreams")
NAME = {"TableName": "orders"}
CAPACITY = {"ReturnConsumedCapacity": "INDEXES"}
METRICS = CAPACITY | {"ReturnItemCollectionMetrics": "SIZE"}
LIMITS = {"OnDemandThroughput": {"MaxReadRequestUnits": 5, "MaxWriteRequestUnits": 5}}
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}}


def keys(partition, sort):
    return [{"AttributeName": partition, "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]


def index(name, *names):
    projection = {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["note"]}
    return {"IndexName": name, "KeySchema": keys(*names), "Projection": projection}


def key(number):
    return {"id": {"S": "a"}, "number": {"S": str(number)}}


def item(number, shop="x"):
    return key(number) | {"shop": {"S": shop}}


def statement(text):
    return {"Statement": f"{text} WHERE id = 'a' AND \"number\" = '1'"}


DEFINITIONS = {"AttributeDefinitions": [{"AttributeName": each, "AttributeType": "S"} for each in item(0)]}
for name in ("orders", "others"):
    table = dynamodb.create_table(
        TableName=name,
        **DEFINITIONS,
        **LIMITS,
        **STREAM,
        KeySchema=keys("id", "number"),
        BillingMode="PAY_PER_REQUEST",
        LocalSecondaryIndexes=[index("local", "id", "shop")],
        GlobalSecondaryIndexes=[index("global", "shop", "id") | LIMITS],
        SSESpecification={"Enabled": True},
        TableClass="STANDARD",
    )["TableDescription"]
resource = {"ResourceArn": table["TableArn"]}
dynamodb.tag_resource(**resource, Tags=[{"Key": "team", "Value": "a"}])
dynamodb.list_tags_of_resource(**resource)
dynamodb.untag_resource(**resource, TagKeys=["team"])
dynamodb.put_resource_policy(**resource, Policy='{"Statement": [{"Effect": "Allow"}]}')
dynamodb.get_resource_policy(**resource)
dynamodb.delete_resource_policy(**resource)
dynamodb.update_time_to_live(**NAME, TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})
dynamodb.describe_time_to_live(**NAME)
dynamodb.update_continuous_backups(**NAME, PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": True})
dynamodb.describe_continuous_backups(**NAME)
dynamodb.describe_table(**NAME)
dynamodb.list_tables(Limit=1)
dynamodb.describe_limits()
dynamodb.describe_endpoints()

for shop in "xy":
    dynamodb.put_item(**NAME, **METRICS, Item=item(1, shop), ReturnValues="ALL_OLD")
dynamodb.update_item(
    **NAME, **METRICS, Key=key(1), AttributeUpdates={"shop": {"Value": {"S": "z"}}}, ReturnValues="ALL_NEW"
)
dynamodb.get_item(**NAME, **CAPACITY, Key=key(1), ConsistentRead=True)
dynamodb.batch_write_item(**METRICS, RequestItems={"orders": [{"PutRequest": {"Item": item(2)}}]})
dynamodb.batch_get_item(**CAPACITY, RequestItems={"orders": {"Keys": [key(1)], "ConsistentRead": True}})
dynamodb.transact_write_items(**METRICS, TransactItems=[{"Put": NAME | {"Item": item(3)}}])
dynamodb.transact_get_items(**CAPACITY, TransactItems=[{"Get": NAME | {"Key": key(1)}}])
for source, name in (
    ({"ConsistentRead": True}, "id"),
    ({"IndexName": "local"}, "id"),
    ({"IndexName": "global"}, "shop"),
):
    condition = {"KeyConditionExpression": f"{name} = :value", "ExpressionAttributeValues": {":value": item(1)[name]}}
    dynamodb.query(**NAME, **CAPACITY, **source, **condition, Limit=1)
    dynamodb.scan(**NAME, **CAPACITY, **source, Limit=1)
SELECT = statement("SELECT * FROM orders")
dynamodb.execute_statement(**CAPACITY, Statement="SELECT * FROM orders", ConsistentRead=True, Limit=1)
dynamodb.execute_statement(**CAPACITY, **statement("UPDATE orders SET shop = 'a'"))
dynamodb.batch_execute_statement(**CAPACITY, Statements=[SELECT | {"ConsistentRead": True}])
FAILING = {"Statement": statement("DELETE FROM orders")["Statement"] + " AND shop = 'absent'"}
for each in (statement("UPDATE orders SET shop = 'b'"), FAILING | {"ReturnValuesOnConditionCheckFailure": "ALL_OLD"}):
    dynamodb.batch_execute_statement(**CAPACITY, Statements=[each])
for each in (SELECT, statement("UPDATE orders SET shop = 'c'")):
    dynamodb.execute_transaction(**CAPACITY, TransactStatements=[each])
dynamodb.delete_item(**NAME, **METRICS, Key=key(1), ReturnValues="ALL_OLD")

streams.list_streams(Limit=1)
stream = {"StreamArn": streams.list_streams(**NAME)["Streams"][0]["StreamArn"]}
streams.describe_stream(**stream, Limit=1)
for shard in streams.describe_stream(**stream)["StreamDescription"]["Shards"]:
    start = streams.get_shard_iterator(**stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    streams.get_records(ShardIterator=start["ShardIterator"])

dynamodb.update_table(**NAME, **DEFINITIONS, GlobalSecondaryIndexUpdates=[{"Create": index("new", "shop", "number")}])
dynamodb.delete_table(**NAME)
streams.describe_stream(**stream)
with suppress(ClientError):
    dynamodb.describe_table(TableName="absent")
recorder.print_report()
