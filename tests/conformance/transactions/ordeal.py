"""Transactional workload for broker failures, run in the third-party client environment: `ordeal.py BOOTSTRAP`.

Producers run until standard input ends. Each transaction writes its ID to every partition. Then all committed records
are read, and a JSON object is printed with the transaction counts by outcome, and the transactions whose visible
records contradict their outcome.
"""

import json
import sys
import threading
from collections import Counter

from confluent_kafka import KafkaException
from session import PARTITIONS, TIMEOUT_S, Broker

PRODUCERS = 3


def run_transactions(broker, topic, name, outcomes, is_over):
    """Fills `outcomes`: True for committed, False for aborted, None for unknown."""
    producer = None
    for number in range(1_000_000):
        if is_over.is_set():
            return
        transaction = f"{name}.{number}"
        outcomes[transaction] = None
        try:
            producer = producer or broker.producer(name, **{"transaction.timeout.ms": 10_000})
            producer.begin_transaction()
            for partition in range(PARTITIONS):
                producer.produce(topic, transaction, partition=partition)
            if number % 5:
                commit(producer)
            else:
                producer.flush(TIMEOUT_S)
                producer.abort_transaction(TIMEOUT_S)
            outcomes[transaction] = bool(number % 5)
        except KafkaException:
            # The next producer fences this one and aborts its open transaction.
            producer = None


def commit(producer):
    while True:
        try:
            producer.commit_transaction(TIMEOUT_S)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def main(bootstrap):
    broker = Broker(bootstrap)
    outcomes = {}
    is_over = threading.Event()
    topic = broker.topic("ordeal")
    workers = [
        threading.Thread(target=run_transactions, args=(broker, topic, f"worker-{number}", outcomes, is_over))
        for number in range(PRODUCERS)
    ]
    for worker in workers:
        worker.start()
    sys.stdin.read()
    is_over.set()
    for worker in workers:
        worker.join()
    found = Counter(broker.read(topic))
    wrong = {
        transaction: [outcome, found[transaction]]
        for transaction, outcome in outcomes.items()
        if found[transaction] not in ((0, PARTITIONS) if outcome is None else (PARTITIONS * outcome,))
    }
    print(json.dumps({"outcomes": Counter(map(str, outcomes.values())), "wrong": wrong}))


if __name__ == "__main__":
    main(sys.argv[1])
