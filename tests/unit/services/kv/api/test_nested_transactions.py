"""Transactions with thousands of nested operations, which etcd's operation limit allows."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.users.records import Grant
from runtime.real import SystemClock
from services.kv import errors
from services.kv.auth.keys import call_authorized
from services.kv.checks import check_txn
from services.kv.mvcc.responses import run_to_completion
from tests.local_kv import LocalNode
from tests.unit.cluster.users.local_users import LocalUsers

GROUPS = 63
GROUP_SIZE = 64
OPERATIONS: dict[str, Callable[[bytes], pb.RequestOp]] = {
    "put": lambda key: pb.RequestOp(request_put=pb.PutRequest(key=key)),
    "delete": lambda key: pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=key + b"/")),
    "range": lambda key: pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=key + b"/")),
}


def large_txn(kind: str, last_key: bytes = b"last") -> pb.TxnRequest:
    groups = (
        pb.TxnRequest(success=[OPERATIONS[kind](b"k%02d.%02d" % (group, number)) for number in range(GROUP_SIZE)])
        for group in range(GROUPS)
    )
    return pb.TxnRequest(success=[*(pb.RequestOp(request_txn=each) for each in groups), OPERATIONS["put"](last_key)])


async def run_in_short_iterations(
    call: Callable[[], Awaitable[Any]], calls_max: int, on_iteration: Callable[[], None] = int
) -> Any:
    """Returns the result of `call`, and asserts that no event-loop iteration makes `calls_max` function calls."""
    calls = [0]

    def count(*_: object) -> None:
        calls[-1] += 1

    task = asyncio.ensure_future(call())
    sys.setprofile(count)
    try:
        while not task.done():
            on_iteration()
            calls.append(0)
            await asyncio.sleep(0)
    finally:
        sys.setprofile(None)
    assert max(calls) // 2 < calls_max  # A call and its return are two events.
    return task.result()


@pytest.mark.slow
@pytest.mark.parametrize("kind", OPERATIONS)
async def test_large_transaction_is_atomic_and_does_not_block_the_member(node: LocalNode, kind: str) -> None:
    store = node.machine.store
    if kind != "put":
        await node.kv.Txn(large_txn("put"))
    before = store.revision
    sizes = {len(store.live)}
    call = partial(node.kv.Txn, large_txn(kind))
    response = await run_in_short_iterations(call, 120_000, lambda: sizes.add(len(store.live)))  # 400,000 in one step
    assert response.header.revision == store.revision == before + 1
    assert [len(each.response_txn.responses) for each in response.responses[:-1]] == [GROUP_SIZE] * GROUPS
    assert len(store.live) == (1 if kind == "delete" else GROUPS * GROUP_SIZE + 1)
    assert sizes <= {0, 1, GROUPS * GROUP_SIZE + 1}


async def test_keys_of_large_transaction_are_authorized_in_steps() -> None:
    users = LocalUsers("kv", SystemClock())
    users.set_user("ann", Grant("kv", ("read", "write")).for_prefix(b"k"))
    principal = users.access.principal(users.directory.users["ann"])
    call = partial(call_authorized, None, SimpleNamespace(principal=principal, peer=str), partial(asyncio.sleep, 0))
    assert await run_in_short_iterations(partial(call, large_txn("put", b"k")), 25_000)  # 65,000 in one step
    with pytest.raises(errors.RequestRejected) as rejected:
        await call(large_txn("put", b"z"))
    assert rejected.value.refusal is errors.PERMISSION_DENIED


@pytest.mark.parametrize("kind", ["put", "delete"])
def test_duplicate_write_is_found_after_many_steps(kind: str) -> None:
    with pytest.raises(errors.RequestRejected) as rejected:
        run_to_completion(check_txn(large_txn(kind, b"k00.00"), 128))
    assert rejected.value.refusal is errors.DUPLICATE_KEY


def test_flat_transaction_is_validated_in_one_step() -> None:
    operations = [OPERATIONS["put" if number % 2 else "delete"](b"k%03d" % number) for number in range(128)]
    assert list(check_txn(pb.TxnRequest(success=operations, failure=operations), 128)) == []
