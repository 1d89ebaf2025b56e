"""Bank workload: transfers run continuously, and the total balance never changes."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from examples.events.store import EventStore
from orrery_client import Kv
from tests.programs.systems.workers import Workers, until

CUSTOMERS = [f"customer-{number}" for number in range(6)]
DEPOSIT = 300
"""Initial deposit. It is small, so that many transfers must be rejected for insufficient funds."""


def play(workers: Workers, is_over: threading.Event) -> str:
    for name in CUSTOMERS:
        workers("PUT", f"/accounts/{name}")
        workers("POST", f"/accounts/{name}/deposits", amount=DEPOSIT, id=name)

    def pay(source: str) -> dict[str, int]:
        draw = random.Random(source)
        moved: dict[str, int] = {}
        while not is_over.is_set():
            id_ = f"{source}-{len(moved)}"
            target = draw.choice(CUSTOMERS)
            amount = draw.randrange(1, 600)
            done = source != target and workers(
                "POST", "/transfers", source=source, target=target, amount=amount, id=id_
            )
            moved[id_] = amount if done else 0
        return moved

    with ThreadPoolExecutor() as pool:
        moved = {id_: amount for paid in pool.map(pay, CUSTOMERS) for id_, amount in paid.items()}
    accounts = [workers("GET", f"/accounts/{name}") for name in CUSTOMERS]
    assert sum(account["balance"] for account in accounts) == len(CUSTOMERS) * DEPOSIT, accounts
    assert min(account["balance"] for account in accounts) >= 0, accounts
    with Kv(workers.environment["ETCDCTL_ENDPOINTS"]) as kv:
        # Other workloads also use the bank.
        until("each event is counted once", lambda: workers("GET", "/totals") == _totals(EventStore(kv)))
    return f"{sum(map(bool, moved.values()))} of {len(moved)} transfers"


def _totals(store: EventStore) -> dict[str, int]:
    totals = Counter[str](accounts=0, money=0, moved=0)
    after = 0
    while events := store.read_all(after):
        after = events[-1].position
        for event in events:
            totals["accounts"] += event.kind == "opened"
            if event.kind == "received":
                totals["moved" if "from" in event.data else "money"] += event.data["amount"]
    return totals
