"""`examples/cart` keeps every acknowledged change while its workers are killed and partitioned."""

import os
import re
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.programs.cart_bots import Bots
from tests.programs.cart_workers import WORKERS, CartWorkers
from tests.programs.systems.workers import until
from tests.programs.test_programs import RUN_S
from tests.unit.free_ports import free_port

FIRST = "cart-3"
SECOND = "cart-1"
FALLBACK = "cart-2"
"""The preference list of the cart `ann`."""

MERGE_BY_UNION = """
from orrery_client.crdt import ORSet
ORSet.merge = lambda a, b: ORSet(a.context.merge(b.context), {**a.entries, **b.entries})
"""
KEEP_ONE_SIBLING = """
from orrery_client.crdt import SiblingSet
def merge(a, b, correct=SiblingSet.merge):
    merged = correct(a, b)
    return SiblingSet(merged.context, dict(sorted(merged.siblings.items())[:1]))
SiblingSet.merge = merge
"""
LONG_TIMEOUT = "import examples.cart.store as store; store.TIMEOUT_S = 50"
"""Prevents a slow machine from causing a failover in a test that expects exact replicas."""

pytestmark = pytest.mark.timeout(RUN_S + 240)
Start = Callable[..., CartWorkers]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[dict[str, str], dict[str, int]]]:
    """Yields the variables of a running registry, and the workers' ports."""
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("cart")
    with closing(OrreryCluster(folder, services="registry", options=("--profile", "small"))) as cluster:
        environment = dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE))
        yield environment, {worker: free_port() for worker in WORKERS}


@pytest.fixture
def start(deployment: tuple[dict[str, str], dict[str, int]], tmp_path: Path) -> Iterator[Start]:
    with ExitStack() as stack:

        def start_workers(patch: str = "") -> CartWorkers:
            workers = stack.enter_context(closing(CartWorkers(tmp_path, *deployment, patch)))
            workers.wait_until_connected()
            return workers

        yield start_workers
    for log in tmp_path.glob("*.log"):
        errors = set(re.findall(r"^([\w.]+Error)\b", log.read_text(), re.MULTILINE))
        assert errors <= {"BrokenPipeError", "ConnectionResetError"}, log.read_text()[-3000:]


def change(workers: CartWorkers, worker: str, action: str, value: str, **options: int) -> Any:
    status, response = workers.request(worker, "POST", f"/carts/ann/{action}", value=value, **options)
    assert status == 200, response
    return response


def test_no_item_is_lost_or_returns_during_kills_and_partitions(start: Start) -> None:
    workers = start()
    bots = Bots(workers)
    bots.run(RUN_S / 2)
    present = bots.check()
    repairs = workers.total("read_repairs")
    handoffs = workers.total("handoffs")
    assert repairs > 0
    assert handoffs > 0
    print(
        f"{bots.partitions} partitions; {present} items present, {len(bots.removed)} removed, {len(bots.indefinite)} "
        f"indefinite; {repairs} read repairs and {handoffs} handoffs after the last restart"
    )


@pytest.mark.parametrize(
    ("mutation", "violation"),
    [(MERGE_BY_UNION, "removed items returned"), (KEEP_ONE_SIBLING, "acknowledged items were lost")],
    ids=["merge by union", "keep one sibling"],
)
def test_the_bots_detect_a_broken_merge(start: Start, mutation: str, violation: str) -> None:
    bots = Bots(start(mutation))
    bots.run(0)
    with pytest.raises(AssertionError, match=violation):
        bots.check()


def test_handoff_and_read_repair_reconcile_both_sides_of_a_partition(start: Start) -> None:
    workers = start(LONG_TIMEOUT)

    def local_items(worker: str) -> Any:
        return workers.get(worker, "/carts/ann/local")["items"]

    for item in ("milk", "tea", "rice"):
        assert change(workers, FALLBACK, "add", item, w=2)["replicas"] == [FIRST, SECOND]
    workers.isolate(FIRST)
    assert workers.request(FIRST, "POST", "/carts/ann/add", value="rejected", w=2)[0] == 503
    assert workers.request(FIRST, "GET", "/carts/ann?r=2")[0] == 503
    for action, value in [
        ("remove", "milk"),
        ("remove", "tea"),
        ("adjust", "rice"),
        ("note", "early"),
        ("coupon", "A"),
    ]:
        assert change(workers, FIRST, action, value)["replicas"] == [FIRST]
    for action, value in [("add", "tea"), ("adjust", "rice"), ("note", "late"), ("coupon", "B")]:
        assert change(workers, SECOND, action, value, w=2)["replicas"] == [SECOND, FALLBACK]
    unrepaired = {"milk": 1, "rice": 2, "tea": 2}
    merged = {"rice": 3, "tea": 1}
    assert local_items(FALLBACK) == unrepaired

    workers.isolate(FIRST, is_isolated=False)
    until("the hint was not delivered", lambda: workers.total("handoffs") == 1)
    assert [local_items(worker) for worker in (FIRST, SECOND, FALLBACK)] == [merged, unrepaired, {}]

    cart = workers.get(FALLBACK, "/carts/ann?r=2")
    assert (cart["items"], cart["note"], cart["coupons"], cart["siblings"]) == (merged, "late", ["A", "B"], 2)
    assert (local_items(SECOND), workers.total("read_repairs")) == (merged, 1)
    assert change(workers, SECOND, "adjust", "rice", quantity=-2)["siblings"] == 1


def test_invalid_requests_change_nothing(start: Start) -> None:
    workers = start(LONG_TIMEOUT)
    before = change(workers, FIRST, "add", "rice")
    for action, body, status in [
        ("adjust", {"value": "rice", "quantity": -1}, 400),
        ("remove", {"value": "milk"}, 404),
        ("add", {"value": "x" * 201}, 400),
        ("add", {"value": "\ud800"}, 400),
        ("add", {"value": "x", "w": 3}, 400),
        ("unknown", {"value": "x"}, 400),
    ]:
        assert workers.request(FALLBACK, "POST", f"/carts/ann/{action}", **body)[0] == status, (action, body)
    assert workers.request(FIRST, "POST", f"/replicas/{FIRST}", name="ann", state="AAAA", change=None)[0] == 400
    assert workers.get(FIRST, "/carts/ann") == before


def test_a_fallback_replaces_an_owner_that_hangs(start: Start) -> None:
    workers = start()
    pid = workers.get(FIRST, "/status")["pid"]
    os.kill(pid, signal.SIGSTOP)
    until(
        "no write reached a quorum",
        lambda: workers.request(SECOND, "POST", "/carts/ann/add", value="salt", w=2)[0] == 200,
    )
    assert "salt" in workers.get(FALLBACK, "/carts/ann/local")["items"]
    os.kill(pid, signal.SIGCONT)
    until("the owner did not receive the hint", lambda: "salt" in workers.get(FIRST, "/carts/ann/local")["items"])
