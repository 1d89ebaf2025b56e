"""The fixtures. They use only the usual variables, such as REDIS_URL and AWS_ENDPOINT_URL."""

import os
from collections.abc import Iterator

import pytest
from confluent_kafka import Producer
from shop import PAID_ORDERS, TABLES, Shop
from shop_fixed import FixedShop


@pytest.fixture
def shop() -> Iterator[Shop]:
    if "AWS_ENDPOINT_URL" not in os.environ:  # The SDK would call AWS.
        pytest.exit("run the tests with `orrery run -- pytest`")
    shop = FixedShop() if os.environ.get("SHOP_FIXED") else Shop()
    for table in TABLES:
        shop.db.create_table(
            TableName=table,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
    yield shop
    for table in TABLES:
        shop.db.delete_table(TableName=table)


@pytest.fixture
def paid_order(shop: Shop) -> str:
    shop.record_payment("order-1", "receipt-1")
    return "order-1"


@pytest.fixture
def published_order() -> str:
    producer = Producer({"bootstrap.servers": os.environ["ORRERY_KAFKA_BOOTSTRAP"]})
    producer.produce(PAID_ORDERS, "order-2")
    producer.flush()
    return "order-2"


@pytest.fixture
def returned_product(shop: Shop) -> str:
    shop.sqs.send_message(QueueUrl=shop.returns_url, MessageBody="lamp")
    return "lamp"


@pytest.fixture
def last_unit(shop: Shop) -> str:
    shop.cache.set("stock:sofa", 1)
    return "sofa"
