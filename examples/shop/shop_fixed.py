"""The fix of each bug in shop.py. `SHOP_FIXED=1` runs the same tests with it."""

import time
import uuid
from contextlib import suppress
from typing import Any

import redis
from confluent_kafka import Consumer
from shop import Shop, key

PAYMENT_WAIT_S = 1
RESTOCK_ONCE = "if redis.call('SADD', KEYS[1], ARGV[1]) == 1 then redis.call('INCR', KEYS[2]) end"
RESERVE = "if tonumber(redis.call('GET', KEYS[1]) or 0) < 1 then return 0 end redis.call('DECR', KEYS[1]) return 1"


class FixedShop(Shop):
    cache_timeout_s = 3
    """2. The server enforces the timeout of BLPOP, so a connection that has gone silent needs its own."""

    def add_credit(self, account: str, amount: int) -> None:
        """1. DynamoDB applies a transaction only once for each token, however often the SDK sends it."""
        update = {
            "TableName": "accounts",
            "Key": key(account),
            "UpdateExpression": "ADD credit :amount",
            "ExpressionAttributeValues": {":amount": {"N": str(amount)}},
        }
        self.db.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken=str(uuid.uuid4()))

    def wait_for_payment(self, order: str) -> str:
        """2. The notification can be lost, so the wait has a timeout, after which the order itself is read."""
        with suppress(redis.ConnectionError, redis.TimeoutError):
            if popped := self.cache.blpop([f"payment:{order}"], timeout=PAYMENT_WAIT_S):
                return str(popped[1])
        return str(self.read("orders", order).get("receipt", "pending"))

    def ship(self, consumer: Consumer, record: Any) -> None:
        """3. The offset is committed after the work, so a worker that crashes gets the record again."""
        self.cache.sadd("shipped", record.value())
        consumer.commit(record, asynchronous=False)

    def restock(self, message_id: str, product: str) -> None:
        """4. One atomic step records the message and its effect, so a second delivery changes nothing."""
        self.cache.eval(RESTOCK_ONCE, 2, "restocked", f"stock:{product}", message_id)

    def join_waiting_list(self, product: str, customer: str) -> None:
        """5. The lock can expire, so the write has the condition that the list has not changed since it was read."""
        while True:
            with self.lock(product), suppress(self.db.exceptions.ConditionalCheckFailedException):
                waiting = self.read("products", product).get("waiting", [])
                self.db.put_item(
                    TableName="products",
                    Item={**key(product), "waiting": {"SS": sorted({*waiting, customer})}},
                    ConditionExpression="attribute_not_exists(waiting) OR waiting = :read",
                    ExpressionAttributeValues={":read": {"SS": waiting} if waiting else {"NULL": True}},
                )
                return

    def import_products(self, names: list[str]) -> None:
        """6. A successful batch can leave items unprocessed, and they must be sent again."""
        pending = {"products": [{"PutRequest": {"Item": key(name)}} for name in names]}
        while pending := self.db.batch_write_item(RequestItems=pending)["UnprocessedItems"]:
            time.sleep(0.05)

    def order_phase(self, order: str) -> str:
        """7. Only a consistent read is certain to see the write that precedes it."""
        return str(self.read("orders", order).get("phase", "unknown"))

    def cancel_order(self, order: str) -> None:
        """8. The item itself records that a refund is due. This is the outbox, which a periodic job empties."""
        item = {**key(order), "phase": {"S": "cancelled"}, "refund_due": {"BOOL": True}}
        self.db.put_item(TableName="orders", Item=item)

    def run_periodic_jobs(self) -> None:
        scan = self.db.get_paginator("scan")
        for page in scan.paginate(
            TableName="orders", FilterExpression="attribute_exists(refund_due)", ConsistentRead=True
        ):
            for order in (item["id"]["S"] for item in page["Items"]):
                self.cache.sadd("refunds", order)
                self.db.update_item(TableName="orders", Key=key(order), UpdateExpression="REMOVE refund_due")

    def issue_invoice(self, order: str, total: int) -> None:
        """9. The invoice itself records that it was issued, so a crash cannot separate the record from the work."""
        invoice = {**key(order), "total": {"N": str(total)}}
        with suppress(self.db.exceptions.ConditionalCheckFailedException):
            self.db.put_item(TableName="invoices", Item=invoice, ConditionExpression="attribute_not_exists(id)")

    def reserve(self, product: str) -> bool:
        """10. One script checks and changes the stock, so no other reservation can come between the two."""
        return bool(self.cache.eval(RESERVE, 1, f"stock:{product}"))
