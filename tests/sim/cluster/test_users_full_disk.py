"""Logins and revocations in a simulated cluster whose disks are full, and with a client that has stopped reading."""

import asyncio

import pytest
from grpc import StatusCode

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, WatchStub
from tests.sim.cluster.test_users import GRANTS, KV, NODES, Scenario, simulate


def fill_disk(scenario: Scenario, node: str) -> None:
    scenario.world.host(node).disk.capacity_bytes = 1


async def restart_without_kv(scenario: Scenario, valid: str) -> None:
    for node in KV:
        scenario.world.host(node).crash()
    scenario.restart("lock-1")
    await scenario.check_until_admitted(valid, "lock-1")


def test_the_copy_is_saved_again_when_the_disk_has_space() -> None:
    async def script(scenario: Scenario) -> None:
        valid, revoked = [await scenario.add_user(name) for name in ("ann", "bob")]
        fill_disk(scenario, "lock-1")
        await scenario.change(lambda change: change.remove_user("bob"))
        scenario.revoked.append(revoked)
        await scenario.check_until_admitted(valid, "lock-1")
        scenario.world.host("lock-1").disk.capacity_bytes = None
        await asyncio.sleep(10)
        await restart_without_kv(scenario, valid)

    simulate(1, script)


def test_a_restart_on_a_full_disk_keeps_the_current_copy() -> None:
    async def script(scenario: Scenario) -> None:
        valid = await scenario.add_user("ann")
        fill_disk(scenario, "lock-1")
        scenario.restart("lock-1")
        await scenario.check_until_admitted(valid, "lock-1")
        await asyncio.sleep(2)
        await restart_without_kv(scenario, valid)

    simulate(1, script)


@pytest.mark.parametrize("full", KV[:2])
def test_a_kv_member_with_a_full_disk_does_not_delay_revocations(full: str) -> None:
    async def script(scenario: Scenario) -> None:
        valid, revoked = [await scenario.add_user(name) for name in ("ann", "bob")]
        fill_disk(scenario, full)
        _, version = await scenario.store.commit(lambda change: change.remove_user("bob"), actor="root")
        assert await scenario.store.confirm(version, NODES, 30) == []
        scenario.revoked.append(revoked)
        await scenario.check_until_admitted(valid, *(node for node in NODES if node != full))

    simulate(1, script)


def test_a_watcher_that_does_not_read_gets_no_event_from_after_its_revocation() -> None:
    async def script(scenario: Scenario) -> None:
        ann, bob = [await scenario.add_user(name) for name in ("ann", "bob")]
        reader, writer = [await scenario.stack.enter_async_context(scenario.channel("kv-2", t)) for t in (ann, bob)]
        watch = WatchStub(reader).Watch()
        await watch.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
        assert (await watch.read()).created
        for _ in range(24):
            await KVStub(writer).Put(pb.PutRequest(key=b"a", value=bytes(1 << 19)), timeout=30)
        await scenario.change(lambda change: change.update_user("ann", grants=GRANTS[1:]))
        await KVStub(writer).Put(pb.PutRequest(key=b"a", value=b"secret"), timeout=30)
        while not (response := await watch.read()).canceled:
            assert b"secret" not in [event.kv.value for event in response.events]
        assert response.cancel_reason.endswith("permission denied")
        assert await scenario.status("kv-2", ann) is StatusCode.PERMISSION_DENIED

    simulate(1, script)
