"""A small shop on DynamoDB, Redis, SQS and Kafka. Its tests pass, and each numbered part has a bug."""

import logging
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

import boto3
import redis
from confluent_kafka import Consumer, TopicPartition

TABLES = ("accounts", "invoices", "orders", "products")
PAID_ORDERS = "paid-orders"
LOCK_TTL_S = 1
WORKER_STARTS_MAX = 3

log = logging.getLogger(__name__)


def key(name: str) -> dict[str, Any]:
    return {"id": {"S": name}}


class Shop:
    cache_timeout_s: float | None = None

    def __init__(self) -> None:
        self.db = boto3.client("dynamodb")
        self.sqs = boto3.client("sqs")
        cache_url = os.environ["REDIS_URL"]
        self.cache = redis.Redis.from_url(cache_url, decode_responses=True, socket_timeout=self.cache_timeout_s)
        self.returns_url = self.sqs.get_queue_url(QueueName="returns")["QueueUrl"]

    def read(self, table: str, name: str) -> dict[str, Any]:
        """Returns an item's attributes without their types, or nothing if the item does not exist."""
        item = self.db.get_item(TableName=table, Key=key(name), ConsistentRead=True).get("Item", {})
        return {attribute: next(iter(value.values())) for attribute, value in item.items()}

    # 1. Store credit

    def add_credit(self, account: str, amount: int) -> None:
        self.db.update_item(
            TableName="accounts",
            Key=key(account),
            UpdateExpression="ADD credit :amount",
            ExpressionAttributeValues={":amount": {"N": str(amount)}},
        )

    # 2. Payment

    def record_payment(self, order: str, receipt: str) -> None:
        """Stores a payment, and wakes the request that waits for it."""
        self.db.put_item(TableName="orders", Item={**key(order), "receipt": {"S": receipt}})
        self.cache.rpush(f"payment:{order}", receipt)

    def wait_for_payment(self, order: str) -> str:
        while True:
            with suppress(redis.ConnectionError):  # Reconnect, and keep waiting.
                return str(self.cache.blpop([f"payment:{order}"])[1])

    # 3. Shipping

    def run_shipping_worker(self) -> None:
        """Ships the paid orders, and restarts the worker if it crashes."""
        settings = {
            "bootstrap.servers": os.environ["ORRERY_KAFKA_BOOTSTRAP"],
            "group.id": "shipping",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "earliest",
            "fetch.wait.max.ms": 10,
        }
        for starts in range(1, WORKER_STARTS_MAX + 1):
            with closing(Consumer(settings)) as consumer:
                consumer.assign([TopicPartition(PAID_ORDERS, 0)])
                try:
                    while not (record := consumer.poll()).error():
                        self.ship(consumer, record)
                except Exception:
                    log.exception("the shipping worker crashed")
                    if starts == WORKER_STARTS_MAX:
                        raise
                else:
                    return

    def ship(self, consumer: Consumer, record: Any) -> None:
        consumer.commit(record, asynchronous=False)
        self.cache.sadd("shipped", record.value())

    # 4. Returns

    def run_returns_worker(self) -> None:
        """Processes returned products until the queue is empty."""
        while True:
            for message in self.sqs.receive_message(QueueUrl=self.returns_url).get("Messages", []):
                self.restock(message["MessageId"], message["Body"])
                self.sqs.delete_message(QueueUrl=self.returns_url, ReceiptHandle=message["ReceiptHandle"])
            names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
            counts = self.sqs.get_queue_attributes(QueueUrl=self.returns_url, AttributeNames=names)["Attributes"]
            if not any(map(int, counts.values())):
                return
            time.sleep(0.1)

    def restock(self, message_id: str, product: str) -> None:
        self.cache.incr(f"stock:{product}")

    # 5. Waiting list

    @contextmanager
    def lock(self, product: str) -> Iterator[None]:
        lock = self.cache.lock(f"lock:{product}", timeout=LOCK_TTL_S)
        lock.acquire()
        try:
            yield
        finally:
            with suppress(redis.exceptions.LockNotOwnedError):
                lock.release()

    def join_waiting_list(self, product: str, customer: str) -> None:
        with self.lock(product):
            waiting = self.read("products", product).get("waiting", [])
            self.db.put_item(TableName="products", Item={**key(product), "waiting": {"SS": [*waiting, customer]}})

    # 6. Catalog import

    def import_products(self, names: list[str]) -> None:
        self.db.batch_write_item(RequestItems={"products": [{"PutRequest": {"Item": key(name)}} for name in names]})

    def list_products(self) -> list[str]:
        pages = self.db.get_paginator("scan").paginate(TableName="products", ConsistentRead=True)
        return sorted(item["id"]["S"] for page in pages for item in page["Items"])

    # 7. Order page

    def place_order(self, order: str) -> None:
        self.db.put_item(TableName="orders", Item={**key(order), "phase": {"S": "placed"}})

    def order_phase(self, order: str) -> str:
        item = self.db.get_item(TableName="orders", Key=key(order)).get("Item")
        return str(item["phase"]["S"]) if item else "unknown"

    # 8. Cancellation

    def cancel_order(self, order: str) -> None:
        self.db.put_item(TableName="orders", Item={**key(order), "phase": {"S": "cancelled"}})
        try:
            self.cache.sadd("refunds", order)
        except redis.RedisError:
            log.exception("cannot request the refund")  # The order is cancelled, so the customer gets no error.

    def run_periodic_jobs(self) -> None:
        """Runs the work that the shop repeats every minute. There is none yet."""

    # 9. Invoices

    def issue_invoice(self, order: str, total: int) -> None:
        """Issues an order's invoice, unless an earlier call has issued it."""
        is_first_call = self.cache.set(f"invoiced:{order}", 1, nx=True)
        if is_first_call:
            self.db.put_item(TableName="invoices", Item={**key(order), "total": {"N": str(total)}})

    # 10. Reservations

    def reserve(self, product: str) -> bool:
        """Takes one unit from the stock. Returns False if the product is sold out."""
        stock = int(self.cache.get(f"stock:{product}") or 0)
        if stock < 1:
            return False
        self.cache.decr(f"stock:{product}")
        return True
