import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack

import grpc
import pytest

from cluster.clients.kv import KvClient, KvRefused, KvUnavailable, client
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import LeaseGrantRequest, RangeRequest, TxnResponse
from cluster.pb.orrery.kv.v1.leased_txn_pb2 import GrantAndTxnRequest
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.kv import commands
from services.kv.api.leased_txn import GRANTS_MAX
from services.kv.config import KvSection
from services.kv.node import SYSTEM_OPERATIONS_MAX
from services.registry.domain import Instance, RegistryNode
from services.registry.kv_store import PLANS_MAX, TransactionBatcher
from services.registry.limits import CHECKS_MAX
from services.registry.records import PREFIX, HeartbeatRecord, Key, KeyKind, encode_key
from services.registry.write_plans import PlannedKvWrite, WritePlan
from tests.local_kv import LocalNode

NODE = Key(KeyKind.NODE, "n1")


def instance(number: int) -> tuple[Key, Instance]:
    return Key(KeyKind.INSTANCE, "n1", f"i{number}"), Instance("n1", f"i{number}", "web")


def put_plan(number: int, *, guard: Key | None = None, revision: int = 0) -> WritePlan:
    key, value = instance(number)
    plan = WritePlan(guards={key: 0})
    if guard is not None:
        plan.guards[guard] = revision
    plan.put(key, value)
    return plan


class BatchHarness:
    def __init__(self, node: LocalNode, kv: KvClient) -> None:
        self.node = node
        self.kv = kv
        self.batches = TransactionBatcher(kv)

    async def stored_keys(self) -> list[str]:
        found = await self.node.kv.Range(RangeRequest(key=PREFIX, range_end=PREFIX + b"\xff"))
        return [pair.key[len(PREFIX) :].decode() for pair in found.kvs]

    async def commit_all(self, *plans: WritePlan) -> list[bool]:
        return [done.done for done in await asyncio.gather(*map(self.batches.commit, plans))]


@pytest.fixture
async def setup() -> AsyncIterator[BatchHarness]:
    async with AsyncExitStack() as stack:
        settings = KvSection(txn_operations_max=SYSTEM_OPERATIONS_MAX)
        node = await stack.enter_async_context(
            LocalNode.start(clock=SystemClock(), random=SystemRandomness(), settings=settings)
        )
        kv = KvClient([node.address], net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock())
        stack.push_async_callback(kv.close)
        yield BatchHarness(node, kv)


async def test_batched_plans_commit_by_their_own_guards(setup: BatchHarness) -> None:
    count = 200
    plans = [put_plan(number, guard=NODE, revision=0 if number % 3 else 5) for number in range(count)]
    assert await setup.commit_all(*plans) == [bool(number % 3) for number in range(count)]
    assert sorted(await setup.stored_keys()) == sorted(f"instances/n1/i{n}" for n in range(count) if n % 3)
    assert setup.batches.plans == count
    assert setup.batches.transactions == count // PLANS_MAX + 1


async def test_queued_plans_fail_with_a_transaction_that_times_out() -> None:
    class PartitionedKv:
        async def txn(self, _, *, repeat):
            raise KvUnavailable(grpc.StatusCode.DEADLINE_EXCEEDED, "no response", definite=False)

    batches = TransactionBatcher(PartitionedKv())
    plans = map(put_plan, range(PLANS_MAX + 100))
    errors = await asyncio.gather(*map(batches.commit, plans), return_exceptions=True)
    assert [error.definite for error in errors] == [False] * PLANS_MAX + [True] * 100
    assert batches.transactions == 1


async def test_only_one_of_identical_plans_commits(setup: BatchHarness) -> None:
    assert sorted(await setup.commit_all(*(put_plan(1) for _ in range(10)))) == [False] * 9 + [True]


async def test_conflicting_plans_are_not_batched_together(setup: BatchHarness) -> None:
    """In one batch, both guards would see the old state, which would leave an instance on a deleted node."""
    (made,) = await asyncio.gather(setup.batches.commit(_node()))
    removing = WritePlan(guards={NODE: made.revision}, empty_nodes=[])
    removing.remove(NODE)
    removed, added = await setup.commit_all(removing, put_plan(1, guard=NODE, revision=made.revision))
    assert removed
    assert not added
    assert "instances/n1/i1" not in await setup.stored_keys()


async def test_nonempty_node_is_not_removed(setup: BatchHarness) -> None:
    made = await setup.batches.commit(_node())
    removing = WritePlan(guards={NODE: made.revision}, empty_nodes=["n1"])
    removing.remove(NODE)
    added, removed = await setup.commit_all(put_plan(1, guard=NODE, revision=made.revision), removing)
    assert added
    assert not removed


def _node() -> WritePlan:
    plan = WritePlan(guards={NODE: 0})
    plan.put(NODE, RegistryNode("n1", "10.0.0.1"))
    return plan


async def test_rejected_plan_does_not_fail_its_batch(setup: BatchHarness) -> None:
    bad = WritePlan()
    key, value = instance(1)
    bad.put(key, value)
    bad.writes[key] = bad.writes[key].__class__(key, value, lease=4711)
    plans = [put_plan(10), put_plan(11), bad, put_plan(12), put_plan(13), put_plan(14)]
    answers = await asyncio.gather(*map(setup.batches.commit, plans), return_exceptions=True)
    refused = answers.pop(2)
    assert isinstance(refused, KvRefused)
    assert refused.code is grpc.StatusCode.NOT_FOUND
    assert all(not isinstance(answer, BaseException) and answer.done for answer in answers)


def heartbeat_plan(lease: int, ttl_s: int = 60) -> WritePlan:
    key = Key(KeyKind.BEAT, "n1", f"c{lease}")
    return WritePlan(writes={key: PlannedKvWrite(key, HeartbeatRecord(ttl_s), lease)}, beats={key: ttl_s})


async def test_a_batch_grants_the_leases_of_its_heartbeats(setup: BatchHarness) -> None:
    await setup.node.lease.LeaseGrant(LeaseGrantRequest(ID=2, TTL=62))  # As if by an earlier attempt.
    assert await setup.commit_all(*(heartbeat_plan(lease, 60 + lease) for lease in (1, 2, 3))) == [True] * 3
    assert (setup.batches.transactions, setup.kv.failures) == (1, 0)
    for lease in (1, 2, 3):
        status = await setup.kv.time_to_live(lease, keys=True)
        assert (status.grantedTTL, status.keys) == (60 + lease, [PREFIX + b"beats/n1/c%d" % lease])


async def test_a_rejected_grant_fails_only_its_plan(setup: BatchHarness) -> None:
    plans = [heartbeat_plan(1, ttl_s=1 << 62), heartbeat_plan(2)]
    refused, outcome = await asyncio.gather(*map(setup.batches.commit, plans), return_exceptions=True)
    assert refused.code is grpc.StatusCode.NOT_FOUND
    assert outcome.done
    assert await setup.stored_keys() == ["beats/n1/c2"]


async def test_a_rejected_transaction_is_reported_after_its_grants(
    setup: BatchHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The registrar revokes the leases next. A grant that followed its revocation would leak the lease."""
    propose = setup.node.replica.propose
    is_transaction_applied = asyncio.Event()

    async def propose_grants_late(command: bytes, *, timeout_s: float) -> object:
        if command.startswith(commands.LEASE_GRANT):
            await is_transaction_applied.wait()
            await setup.stored_keys()  # A round trip, in which a premature response would arrive.
        result = await propose(command, timeout_s=timeout_s)
        is_transaction_applied.set()
        return result

    monkeypatch.setattr(setup.node.replica, "propose", propose_grants_late)
    with pytest.raises(KvRefused, match="lease not found"):
        await setup.batches.commit(heartbeat_plan(1))
    assert list(setup.node.machine.store.leases.ids) == [1]


async def test_plans_of_a_rejected_batch_remember_its_unknown_attempt() -> None:
    """Otherwise the registrar would revoke leases that the earlier attempt may have attached to heartbeats."""
    replies = [
        KvRefused(grpc.StatusCode.NOT_FOUND, "requested lease not found", definite=False),
        client.TxnResult(TxnResponse(succeeded=False), is_repeated=False),
        KvUnavailable(grpc.StatusCode.UNAVAILABLE, "no leader", definite=True),
    ]

    class ScriptedKv:
        async def grant_and_txn(self, request: object, *, repeat: bool) -> client.TxnResult:
            reply = replies.pop(0)
            if isinstance(reply, Exception):
                raise reply
            return reply

    batches = TransactionBatcher(ScriptedKv())
    outcome, error = await asyncio.gather(*map(batches.commit, map(heartbeat_plan, (1, 2))), return_exceptions=True)
    assert outcome.is_repeated
    assert not error.definite


async def test_kv_limits_the_grants_of_a_transaction_to_those_of_the_largest_batch(setup: BatchHarness) -> None:
    assert GRANTS_MAX >= PLANS_MAX * CHECKS_MAX
    with pytest.raises(KvRefused, match="too many operations"):
        await setup.kv.grant_and_txn(GrantAndTxnRequest(grants=[LeaseGrantRequest(TTL=60)] * (GRANTS_MAX + 1)))
    assert not list(setup.node.machine.store.leases.ids)


async def test_cancelled_commit_does_not_affect_others(setup: BatchHarness) -> None:
    commits = [asyncio.create_task(setup.batches.commit(put_plan(number))) for number in range(20)]
    await asyncio.sleep(0)
    for commit in commits[::2]:
        commit.cancel()
    answers = await asyncio.gather(*commits, return_exceptions=True)
    assert all(isinstance(answer, asyncio.CancelledError) for answer in answers[::2])
    assert all(not isinstance(answer, BaseException) and answer.done for answer in answers[1::2])


@pytest.mark.slow
async def test_largest_plans_can_be_batched(setup: BatchHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "ATTEMPT_S_MAX", 30.0)  # avoids retries on a slow machine
    plans = []
    for number in range(2 * PLANS_MAX):
        plan = put_plan(number)
        for check in range(CHECKS_MAX):
            for kind in (KeyKind.CHECK, KeyKind.BEAT):
                plan.remove(Key(kind, "n1", f"{number}-{check}"))
                plan.remove(Key(kind, "n1", f"{number}-{check}-old"))
                plan.guards[Key(kind, "n1", f"{number}-{check}")] = 0
        plans.append(plan)
    assert await setup.commit_all(*plans) == [True] * len(plans)
    assert setup.batches.transactions < len(plans)
    assert encode_key(instance(1)[0]).decode().removeprefix(PREFIX.decode()) in await setup.stored_keys()
