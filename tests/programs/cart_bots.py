"""Bots that change shared carts through random workers, and the checker of their acknowledged changes."""

import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from threading import Event
from typing import Any

from tests.programs.cart_workers import NO_RESPONSE, NOT_SENT, WORKERS, CartWorkers
from tests.programs.systems.workers import until

CARTS = ("ann", "eve", "tom")
"""Each worker is the fallback of one of these carts."""
BOTS = 4
ITEMS_MIN = 3
"""A bot keeps this many items in each cart, so that every partition starts with items to remove."""


@dataclass
class Partition:
    """The changes that were both sent and acknowledged during one partition."""

    isolated: str
    adds: dict[tuple[str, bool], str] = field(default_factory=dict)
    """The first item that each side added to each cart. It is kept until the partition ends, so its loss is visible."""
    removes: set[str] = field(default_factory=set)
    """The carts in which an item from before the partition was removed."""

    def has_diverged(self) -> bool:
        """Returns whether both sides have written to every cart, and every cart has had a remove."""
        return len(self.adds) == 2 * len(CARTS) and len(self.removes) == len(CARTS)


@dataclass
class Item:
    """An item whose add was acknowledged. Only the bot that added it changes it."""

    name: str
    added_during: Partition | None
    quantity_min: int = 1
    quantity_max: int = 1


class Bots:
    """A workload and its expected result."""

    def __init__(self, workers: CartWorkers) -> None:
        self._workers = workers
        self._is_over = Event()
        self._partition: Partition | None = None
        self._present = {(bot, cart): list[Item]() for bot in range(BOTS) for cart in CARTS}
        self.removed: set[str] = set()
        self.indefinite: set[str] = set()
        """Items with an unacknowledged add or remove, which may be present or absent."""
        self.partitions = 0

    def run(self, duration_s: float) -> None:
        """Isolates each worker in turn, and kills another during the partition. Ends by killing all workers."""
        end_s = time.monotonic() + duration_s
        with ThreadPoolExecutor(BOTS) as pool:
            bots = [pool.submit(self._shop, bot) for bot in range(BOTS)]
            try:
                until("the bots did not fill the carts", lambda: min(map(len, self._present.values())) >= ITEMS_MIN)
                for number in itertools.count():
                    isolated = WORKERS[number % 3]
                    self._workers.isolate(isolated)
                    self._partition = partition = Partition(isolated)
                    until(f"both sides must accept writes while {isolated} is isolated", partition.has_diverged)
                    self.partitions += 1
                    if time.monotonic() > end_s:
                        break
                    self._workers.kill(WORKERS[(number + 1 + number % 2) % 3])
                    self._partition = None
                    self._workers.isolate(isolated, is_isolated=False)
                    if number % 2:
                        self._workers.kill(isolated)
                    self._workers.wait_until_connected()
            finally:
                self._is_over.set()
                for bot in bots:
                    bot.result()
        # The last partition has not healed, so the divergent copies and the hints must survive on disk.
        self._workers.kill(*WORKERS)

    def check(self) -> int:
        """Asserts that the replicas converge on the acknowledged changes. Returns the number of expected items."""
        until("the hints were not delivered", lambda: self._workers.total("hints") == 0)
        found: dict[str, int] = {}
        for cart in CARTS:
            until(f"the replicas of {cart} did not converge", partial(self._has_converged, cart))
            found |= self._read_from_owners(cart)
        expected = {item.name: item for items in self._present.values() for item in items}
        assert not (lost := expected.keys() - found.keys()), f"acknowledged items were lost: {sorted(lost)}"
        assert not (returned := found.keys() & self.removed), f"removed items returned: {sorted(returned)}"
        assert found.keys() <= expected.keys() | self.indefinite
        for name, item in expected.items():
            assert item.quantity_min <= found[name] <= item.quantity_max, (item, found[name])
        return len(expected)

    def _read_from_owners(self, cart: str) -> dict[str, int]:
        """Returns a cart's items. A read that reached only the empty fallback, because of timeouts, is repeated."""
        response: dict[str, Any] = {}

        def has_read_an_owner() -> bool:
            response.update(self._workers.get(WORKERS[0], f"/carts/{cart}"))
            return len(response["replicas"]) > 1

        until(f"no owner of {cart} responded", has_read_an_owner)
        return dict(response["items"])

    def _has_converged(self, cart: str) -> bool:
        """Reads a cart, and returns whether its owners then have equal copies and its fallback has none."""
        self._workers.get(WORKERS[0], f"/carts/{cart}")
        copies = {worker: self._workers.get(worker, f"/carts/{cart}/local") for worker in WORKERS}
        first, second = (copies.pop(owner) for owner in copies[WORKERS[0]]["owners"])
        return first == second and all(copy["siblings"] == 0 for copy in copies.values())

    def _shop(self, bot: int) -> None:
        draw = random.Random(bot)
        for number in itertools.count():
            if self._is_over.wait(0.005):
                return
            cart = draw.choice(CARTS)
            worker = draw.choice(WORKERS)
            items = self._present[bot, cart]
            partition = self._partition
            action = (
                draw.choice(("add", "add", "adjust", "remove", "remove", "remove")) if len(items) > ITEMS_MIN else "add"
            )
            item = Item(f"{cart}-{bot}-{number}", partition) if action == "add" else draw.choice(items)
            if action == "remove" and partition is not None and item.name in list(partition.adds.values()):
                continue
            status, response = self._workers.request(worker, "POST", f"/carts/{cart}/{action}", value=item.name)
            assert status in (200, 404, 504, NO_RESPONSE, NOT_SENT), response
            if status not in (404, NOT_SENT):
                self._record(items, item, action, is_acknowledged=status == 200)
            if status == 200 and partition is not None and partition is self._partition:
                is_isolated = worker == partition.isolated
                assert {each == partition.isolated for each in response["replicas"]} == {is_isolated}
                if action == "add":
                    partition.adds.setdefault((cart, is_isolated), item.name)
                elif action == "remove" and item.added_during is not partition:
                    partition.removes.add(cart)

    def _record(self, items: list[Item], item: Item, action: str, is_acknowledged: bool) -> None:
        if action == "adjust":
            item.quantity_min += is_acknowledged
            item.quantity_max += 1
        elif action == "remove":
            items.remove(item)
            (self.removed if is_acknowledged else self.indefinite).add(item.name)
        elif is_acknowledged:
            items.append(item)
        else:
            self.indefinite.add(item.name)
