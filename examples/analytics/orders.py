"""Writes sample data: customers to an Iceberg table, and orders to a topic. Usage: `python orders.py COUNT`."""

import json
import os
import random
import sys
from datetime import UTC, datetime, timedelta

import botocore.session
import pyarrow as pa
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from pyiceberg.catalog import load_catalog

PARTITIONS = 3
COUNTRIES = ("Brazil", "Japan", "Kenya", "Norway")
PRODUCTS = ("globe", "telescope")
CUSTOMERS = [{"id": number, "country": COUNTRIES[number % len(COUNTRIES)]} for number in range(50)]
OPENING_TIME = datetime(2026, 1, 1, 9, tzinfo=UTC)
DELAY_S_MAX = 3
"""Orders arrive out of order by up to this time, which is less than the watermark delay in windows.sql."""


def create_order(number: int) -> dict[str, int | str]:
    """Returns the order with this ID. The shop receives one order per second of event time."""
    generator = random.Random(number)
    ordered_at = OPENING_TIME + timedelta(seconds=number + generator.randint(0, DELAY_S_MAX))
    return {
        "id": number,
        "customer_id": generator.randrange(len(CUSTOMERS)),
        "product": generator.choice(PRODUCTS),
        "cents": generator.randrange(500, 20_000),
        "ordered_at": f"{ordered_at:%Y-%m-%dT%H:%M:%S}",
    }


def create_resources(brokers: str) -> None:
    """Creates the topics, the bucket for checkpoints and the table of customers, unless they exist."""
    admin = AdminClient({"bootstrap.servers": brokers})
    for future in admin.create_topics([NewTopic("orders", PARTITIONS), NewTopic("sales", 1)]).values():
        if (error := future.exception()) and error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
            raise error
    s3 = botocore.session.get_session().create_client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
    if "checkpoints" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]:
        s3.create_bucket(Bucket="checkpoints")
    catalog = load_catalog()
    catalog.create_namespace_if_not_exists("shop")
    customers = pa.Table.from_pylist(CUSTOMERS)
    table = catalog.create_table_if_not_exists("shop.customers", customers.schema)
    if table.current_snapshot() is None:
        table.append(customers)


def count_orders(brokers: str) -> int:
    """Returns the number of orders in the topic."""
    with Consumer({"bootstrap.servers": brokers, "group.id": "orders"}) as consumer:
        return sum(consumer.get_watermark_offsets(TopicPartition("orders", each))[1] for each in range(PARTITIONS))


def write_orders(brokers: str, numbers: range) -> None:
    """Writes orders, and returns when the brokers have acknowledged all of them."""
    errors: list[KafkaError | None] = []
    producer = Producer({"bootstrap.servers": brokers, "enable.idempotence": True, "queue.buffering.max.messages": 0})
    for number in numbers:
        value = json.dumps(create_order(number))
        producer.produce("orders", value, partition=number % PARTITIONS, on_delivery=lambda e, _: errors.append(e))
    producer.flush()
    if failures := [error for error in errors if error]:
        raise RuntimeError(f"the brokers did not acknowledge {len(failures)} orders: {failures[0]}")


def main() -> None:
    brokers = os.environ["ORRERY_KAFKA_BOOTSTRAP"]
    create_resources(brokers)
    first = count_orders(brokers)
    numbers = range(first, first + int(sys.argv[1]))
    write_orders(brokers, numbers)
    print(f"wrote {len(numbers)} orders; the topic has {numbers.stop}")


if __name__ == "__main__":
    main()
