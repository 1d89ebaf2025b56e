"""Tests migrating the registry's records from the user keyspace to the system group."""

import asyncio

import grpc.aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.replica.interface import ProposalTimeout
from cluster.replica.local import LocalReplica
from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemClock, SystemRandomness
from services.kv.api.peer import GrpcLessorClient
from services.kv.node import SystemGroup
from services.kv.registry_migration import DONE, REGISTRY_PROCESS_RANGE, migrate_registry
from services.kv.state_machine import KvStateMachine, Result
from tests.local_kv import LocalNode
from tests.waiting import until

RECORD = b"/orrery/registry/v1/instances/a/b"
BEAT = b"/orrery/registry/v1/beats/a/b"


def new_system_group(users: LocalNode) -> tuple[SystemGroup, "LocalReplica[Result]"]:
    machine = KvStateMachine()
    replica: LocalReplica[Result] = LocalReplica(machine)
    group = SystemGroup(
        machine,
        replica,
        users.node.identity,
        users.node.settings,
        clock=SystemClock(),
        random=SystemRandomness(),
        link=GrpcLessorClient(lambda _: None),
        transfer_leader=lambda _: asyncio.sleep(0),
        budget=ResponseBudget(),
    )
    return group, replica


def system_record(system: SystemGroup, key: bytes) -> KeyValue | None:
    record = system.machine.store.live_record(key)
    return None if record is None else KeyValue.FromString(record)


async def user_keys(users: LocalNode) -> list[bytes]:
    return [pair.key for pair in (await users.kv.Range(RangeRequest(key=b"\0", range_end=b"\0"))).kvs]


async def test_records_and_leases_are_migrated_once(node: LocalNode) -> None:
    system, replica = new_system_group(node)
    await node.lease.LeaseGrant(LeaseGrantRequest(ID=5, TTL=60))
    await node.kv.Put(PutRequest(key=RECORD, value=b"old"))
    await node.kv.Put(PutRequest(key=BEAT, value=b"{}", lease=5))
    await node.kv.Put(PutRequest(key=b"theirs"))
    # The first attempt fails midway, and the retries resume from there.
    replica.fail_next(ProposalTimeout("lost"), applied=True)
    async with asyncio.timeout(10):
        await migrate_registry(node.node, system)
    assert await user_keys(node) == [b"theirs"]
    moved = system_record(system, RECORD)
    beat = system_record(system, BEAT)
    assert moved is not None
    assert beat is not None
    assert (moved.value, beat.value, beat.lease) == (b"old", b"{}", 5)
    assert [lease.ttl_s for lease in system.machine.store.leases] == [60]

    await node.kv.Put(PutRequest(key=RECORD + b"/forged"))
    await migrate_registry(node.node, system)
    assert system_record(system, RECORD + b"/forged") is None


async def test_new_cluster_is_marked_migrated_before_user_writes(node: LocalNode) -> None:
    system, _ = new_system_group(node)
    await migrate_registry(node.node, system)
    assert system_record(system, DONE) is not None
    assert node.machine.store.revision == 1


async def test_migration_waits_for_old_registry_processes(node: LocalNode) -> None:
    system, _ = new_system_group(node)
    process = REGISTRY_PROCESS_RANGE[0] + b"registry-1"
    await node.kv.Put(PutRequest(key=RECORD, value=b"old"))
    await node.kv.Put(PutRequest(key=process, value=b"{}"))
    system.add_client_servicers(grpc.aio.server())
    moving = asyncio.create_task(migrate_registry(node.node, system))
    await until(lambda: system.has_caught_up)
    await asyncio.sleep(0)
    assert await user_keys(node) == [RECORD, process]
    assert system.calls.refusal is not None

    await node.kv.DeleteRange(DeleteRangeRequest(key=process))
    await moving
    assert await user_keys(node) == []
    assert system_record(system, RECORD) is not None
    assert system.calls.refusal is None
