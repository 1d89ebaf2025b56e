"""The merge rules and the local storage of `examples/cart`."""

import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.server import ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from examples.cart.cart import Cart, Change, describe
from examples.cart.replica import Replica
from examples.cart.store import WORKERS, Store, preference_list
from examples.web import RequestError, make_handler
from orrery_client.crdt import SiblingSet

CHANGES = st.builds(
    Change,
    st.sampled_from(["add", "adjust", "remove", "note", "coupon"]),
    st.sampled_from(["x", "y:z"]),
    st.integers(-2, 3),
)
EMPTY = SiblingSet()


@pytest.fixture
def replica(tmp_path: Path) -> Iterator[Replica]:
    with closing(Replica("cart-1", tmp_path)) as opened:
        yield opened


def write(replica: Replica, action: Any, value: str, quantity: int = 1, received: SiblingSet = EMPTY) -> SiblingSet:
    return replica.exchange("ann", received, Change(action, value, quantity), is_hint=True)


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), CHANGES), max_size=20))
def test_carts_merge_in_any_order(steps: list[tuple[int, int, Change]]) -> None:
    carts = [Cart()] * 3
    for writer, source, change in steps:
        with suppress(RequestError):
            carts[writer] = carts[writer].merge(carts[source]).apply(str(writer), change)
    a, b, c = carts
    assert a.merge(b).merge(c) == c.merge(a).merge(b.merge(a))
    assert Cart.from_bytes(a.to_bytes()) == a


def test_a_write_after_a_handoff_does_not_reuse_a_dot(replica: Replica) -> None:
    delivered = write(replica, "add", "milk")
    assert replica.delete_hint("ann", delivered.to_bytes()) == 1
    assert describe(delivered.merge(write(replica, "add", "tea")))["items"] == {"milk": 1, "tea": 1}


def test_a_hint_that_changed_during_its_delivery_is_kept(replica: Replica) -> None:
    delivered = write(replica, "add", "milk")
    latest = write(replica, "add", "tea")
    assert replica.delete_hint("ann", delivered.to_bytes()) == 0
    assert replica.hints() == [("ann", latest.to_bytes())]


def test_concurrent_decrements_leave_a_quantity_of_one(replica: Replica, tmp_path: Path) -> None:
    shared = write(replica, "add", "milk", 3)
    write(replica, "adjust", "milk", -2)
    with closing(Replica("cart-2", tmp_path / "other")) as other:
        concurrent = write(other, "adjust", "milk", -2, shared)
    assert describe(replica.exchange("ann", concurrent, None, is_hint=True))["items"] == {"milk": 1}
    assert describe(write(replica, "adjust", "milk"))["items"] == {"milk": 2}


def test_a_full_cart_accepts_only_removals(replica: Replica) -> None:
    cart = Cart()
    for number in range(300):
        cart = cart.apply("other", Change("add", f"{number:0200}", 1))
    full = EMPTY.put("other", cart.to_bytes(), EMPTY.context)
    with pytest.raises(RequestError, match="limited to"):
        write(replica, "add", "milk", received=full)
    assert "0" * 200 not in str(describe(write(replica, "remove", "0" * 200, received=full))["items"])


def test_a_database_has_one_owner(replica: Replica, tmp_path: Path) -> None:
    with pytest.raises(BlockingIOError):
        Replica(replica.worker, tmp_path)


FIRST, SECOND, FALLBACK = preference_list("ann")


@pytest.fixture
def stores(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """Three workers in this process that find each other in a fake registry."""
    monkeypatch.setattr("examples.cart.store.TIMEOUT_S", 50)
    monkeypatch.setattr("examples.cart.store.HANDOFF_INTERVAL_S", 0)
    addresses: dict[str, str] = {}
    registry: Any = SimpleNamespace(find=lambda worker: [SimpleNamespace(address=addresses[worker])])
    with ExitStack() as stack:
        opened = {
            each: Store(stack.enter_context(closing(Replica(each, tmp_path / each))), registry) for each in WORKERS
        }
        for worker, store in opened.items():
            handler = make_handler({"POST /replicas/{worker}": store.receive})
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), handler))
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            addresses[worker] = f"127.0.0.1:{server.server_port}"
        yield opened


@pytest.mark.parametrize("coordinator", WORKERS)
@pytest.mark.parametrize("full", [(FIRST,), (SECOND,), (FIRST, SECOND)])
def test_a_worker_with_a_full_disk_is_skipped(stores: dict[str, Any], coordinator: str, full: tuple[str, ...]) -> None:
    healthy = [worker for worker in (FIRST, SECOND, FALLBACK) if worker not in full]
    for worker in full:
        # The limit rises to the current size, and the trigger makes every write need new pages.
        stores[worker]._replica._db.executescript("""
            CREATE TABLE padding (data);
            CREATE TRIGGER pad BEFORE INSERT ON carts BEGIN INSERT INTO padding VALUES (zeroblob(100000)); END;
            PRAGMA max_page_count = 1;
        """)
    if len(full) == 2:
        with pytest.raises(RequestError, match="nothing was changed"):
            stores[coordinator].update("ann", "add", "milk")
    else:
        assert stores[coordinator].update("ann", "add", "milk", w=2)["replicas"] == healthy
    assert stores[coordinator].get("ann", r=2)["items"].get("milk") == (None if len(full) == 2 else 1)


def test_a_hint_reaches_one_owner_while_the_other_is_unreachable(stores: dict[str, Any]) -> None:
    stores[FIRST].partition(isolated=True)
    stores[SECOND].partition(isolated=True)
    stores[FALLBACK].update("ann", "add", "milk")
    stores[SECOND].partition(isolated=False)
    stores[FALLBACK].hand_off()
    assert stores[SECOND].local_copy("ann")["items"] == {"milk": 1}
    assert stores[FALLBACK].status()["hints"] == 1
