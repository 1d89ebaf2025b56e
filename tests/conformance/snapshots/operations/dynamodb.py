"""Tables, indexes and expiring items in the document store."""

from tests.conformance.clock.apis import TIMEOUT_S
from tests.conformance.clusters import wait_for
from tests.conformance.snapshots.calls import LIFETIME_S


def _wait_until_active(apis, name):
    def is_active():
        table = apis.aws("dynamodb").describe_table(TableName=name)["Table"]
        indexes = [index["IndexStatus"] for index in table.get("GlobalSecondaryIndexes", ())]
        return {table["TableStatus"], *indexes} == {"ACTIVE"}

    wait_for("the table is active", is_active, TIMEOUT_S)


def create_table(apis, name, number):
    apis.aws("dynamodb").create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "N"}],
        BillingMode="PAY_PER_REQUEST",
    )
    _wait_until_active(apis, name)
    expiry = {"Enabled": True, "AttributeName": "expires"}
    apis.aws("dynamodb").update_time_to_live(TableName=name, TimeToLiveSpecification=expiry)


def update(apis, name, number):
    return apis.aws("dynamodb").update_item(
        TableName=name,
        Key={"id": {"N": str(number % 2)}},
        UpdateExpression="ADD amount :number",
        ExpressionAttributeValues={":number": {"N": str(number)}},
        ReturnValues="UPDATED_NEW",
    )["Attributes"]


def put_expiring_in_transaction(apis, name, number):
    item = {"id": {"N": str(number + 1)}, "expires": {"N": str(int(apis.now_s()) + LIFETIME_S)}}
    apis.aws("dynamodb").transact_write_items(TransactItems=[{"Put": {"TableName": name, "Item": item}}])


def create_index(apis, name, number):
    index = {
        "IndexName": f"index-{number}",
        "KeySchema": [{"AttributeName": "amount", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "KEYS_ONLY"},
    }
    apis.aws("dynamodb").update_table(
        TableName=name,
        AttributeDefinitions=[{"AttributeName": "amount", "AttributeType": "N"}],
        GlobalSecondaryIndexUpdates=[{"Create": index}],
    )
    _wait_until_active(apis, name)


def read_table(apis, name, number):
    table = apis.aws("dynamodb").describe_table(TableName=name)["Table"]
    indexes = sorted(index["IndexName"] for index in table.get("GlobalSecondaryIndexes", ()))
    items = apis.aws("dynamodb").scan(TableName=name, ConsistentRead=True)["Items"]
    return indexes, {item["id"]["N"]: item.get("amount") for item in items}


def drop_table(apis, name, number):
    dynamodb = apis.aws("dynamodb")
    dynamodb.delete_table(TableName=name)
    wait_for("the table is deleted", lambda: name not in dynamodb.list_tables()["TableNames"], TIMEOUT_S)
