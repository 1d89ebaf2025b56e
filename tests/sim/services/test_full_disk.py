"""Services on full disks. While a majority has free space, leadership moves and no write is rejected. Otherwise, writes
fail with a specific error, other operations continue, and no process exits.

Each service supplies three calls, which return "" on success or the client's error.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import grpc

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    AlarmRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, MaintenanceStub
from cluster.service.free_space import POLL_INTERVAL_S_MAX
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SimHost, SwarmOptions, World, run
from services.broker.errors import ErrorCode
from services.broker.simulation.client import SimClient, read_all
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.cluster import CreateTopicsRequest
from services.broker.wire.messages.records import ProduceRequest
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, encode_batch
from services.cache.protocol.client import Client
from services.cache.protocol.client import NoReply as Silence
from services.kv.simulation.cluster import connect
from services.objects.xml_documents import parse
from services.registry.simulation.consul_client import ConsulClient
from tests.sim.services.objects.test_lifecycle import SETTINGS, request_until_success, s3_request

ClientCall = Callable[[], Awaitable[str]]
WITHIN_S = 60.0
SHORT_S = 3 * POLL_INTERVAL_S_MAX
LEADER_MOVE_S = int(POLL_INTERVAL_S_MAX) + 3
"""Seconds within which leadership moves away from a member with a full disk."""
RESERVED_SHARE = 0.95
"""Share of the disk to reserve. The disks are small, and the reserve must hold the services' internal writes."""


class Calls(NamedTuple):
    write: ClientCall
    read: ClientCall
    delete: ClientCall


async def retry_until_result(call: ClientCall, wanted: str) -> None:
    """Retries `call` until its result contains `wanted`, or until it succeeds if `wanted` is empty."""
    answer = "nothing"
    try:
        async with asyncio.timeout(WITHIN_S):
            while not (wanted in answer if wanted else answer == ""):
                await asyncio.sleep(0.2)
                answer = await call()
    except TimeoutError:
        raise AssertionError(f"not {wanted!r} but {answer!r}") from None


async def fill_leader_disk(cluster: SimCluster, write: Callable[[str], Awaitable[str]]) -> None:
    """Fills a leader's disk, first up to the reserve and then completely."""

    def leads(member: SimHost) -> bool:
        return any(replica.leadership.is_self for replica in cluster.services[member.name].host.replicas.values())

    full, other = sorted(cluster.members, key=leads, reverse=True)[:2]
    service = cluster.services[full.name]
    disk = full.disk
    for asked, room_bytes in ((full, 9 * disk.used_bytes), (other, 0)):
        disk.capacity_bytes = disk.used_bytes + room_bytes
        for _ in range(LEADER_MOVE_S):
            assert await write(asked.name) == ""
            await asyncio.sleep(1)
        assert service.free_space.reject_reason
        assert not leads(full)
    disk.capacity_bytes = None
    await retry_until_result(partial(write, full.name), "")


async def fill_majority_disks(cluster: SimCluster, calls: Calls, refusal: str) -> None:
    disks = [member.disk for member in cluster.members]
    for disk in disks[1:]:
        disk.capacity_bytes = 10 * disk.used_bytes
    await retry_until_result(calls.write, refusal)
    assert await calls.read() == ""
    assert await calls.delete() == ""
    for disk in disks:
        # Another program has used up the reserve.
        disk.capacity_bytes = disk.used_bytes
    assert refusal in await calls.write()
    await asyncio.sleep(SHORT_S)
    for disk in disks:
        disk.capacity_bytes = None
    await retry_until_result(calls.write, "")
    await retry_until_result(calls.read, "")
    assert [member.boots for member in cluster.members] == [1] * len(disks)


def run_full_disk_scenario(service: str, calls: Callable[[Runtime, str], Awaitable[Calls]], refusal: str) -> None:
    """Runs the full-disk scenario. `calls` returns the operations of a client of one process."""

    async def scenario(world: World) -> None:
        settings = {service: {**SETTINGS.get(service, {}), "disk.kept_free_share": RESERVED_SHARE}}
        cluster = SimCluster(world, {service: 3}, ["client"], settings)
        cluster.boot_all()

        async def main(runtime: Runtime) -> None:
            asked = {name: await calls(runtime, name) for name in cluster.nodes}
            first = asked[f"{service}-1"]
            await retry_until_result(first.write, "")
            await fill_leader_disk(cluster, lambda name: asked[name].write())
            await fill_majority_disks(cluster, first, refusal)

        await cluster.clients[0].boot(main)

    run(1, scenario, options=SwarmOptions())


def test_kv() -> None:
    async def calls(runtime: Runtime, name: str) -> Calls:
        kv = KVStub(connect(runtime, name))

        async def error_of(call: Awaitable[object]) -> str:
            try:
                await call
            except grpc.aio.AioRpcError as error:
                return f"{error.code().name}: {error.details()}"
            return ""

        return Calls(
            lambda: error_of(kv.Put(PutRequest(key=b"k", value=b"v"), timeout=10)),
            lambda: error_of(kv.Range(RangeRequest(key=b"k"), timeout=10)),
            lambda: error_of(kv.DeleteRange(DeleteRangeRequest(key=b"k"), timeout=10)),
        )

    run_full_disk_scenario("kv", calls, "RESOURCE_EXHAUSTED: etcdserver: mvcc: database space exceeded")


def test_kv_alarm_names_the_member_with_full_disk() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 3}, ["client"], {"kv": {"disk.kept_free_share": RESERVED_SHARE}})
        cluster.boot_all()
        full = cluster.members[0].disk

        async def main(runtime: Runtime) -> None:
            first, other = (MaintenanceStub(connect(runtime, member)) for member in ("kv-1", "kv-2"))

            async def alarms() -> str:
                try:
                    answer = await other.Alarm(AlarmRequest(), timeout=10)
                except grpc.aio.AioRpcError as error:
                    return error.code().name
                return " ".join(str(alarm.memberID) for alarm in answer.alarms)

            await retry_until_result(alarms, "")
            full.capacity_bytes = 10 * full.used_bytes
            await retry_until_result(alarms, str((await first.Status(StatusRequest())).header.member_id))

            async def put() -> str:
                try:
                    await KVStub(connect(runtime, "kv-2")).Put(PutRequest(key=b"k"), timeout=10)
                except grpc.aio.AioRpcError as error:
                    return error.code().name
                return ""

            assert await put() == ""
            cluster.members[2].kill()
            # Now each write needs the full disk.
            await retry_until_result(put, "RESOURCE_EXHAUSTED")
            cluster.boot_all()
            await retry_until_result(put, "")
            full.capacity_bytes = None
            await retry_until_result(alarms, "")

        await cluster.clients[0].boot(main)

    run(1, scenario, options=SwarmOptions())


def test_consul_keys() -> None:
    async def scenario(world: World) -> None:
        settings = {"kv": {"disk.kept_free_share": RESERVED_SHARE}}
        cluster = SimCluster(world, {"kv": 3, "registry": 1}, ["client"], settings)
        cluster.boot_all()
        disks = [world.host(f"kv-{number}").disk for number in (1, 2, 3)]

        async def main(runtime: Runtime) -> None:
            consul = ConsulClient(runtime.net, "registry-1:8500", WITHIN_S)

            async def error_of(method: str, path: str, body: object = b"") -> str:
                reply = await consul.call(method, path, body)
                return "" if reply.status == 200 else reply.body.decode()

            def write() -> Awaitable[str]:
                return error_of("PUT", "kv/new", runtime.random.bytes(8))

            await asyncio.sleep(5)
            await retry_until_result(write, "")
            session = await consul.call("PUT", "session/create")
            session_id = session.json["ID"]
            assert await error_of("PUT", f"kv/old?acquire={session_id}") == ""
            for disk in disks:
                disk.capacity_bytes = 15 * disk.used_bytes
            await retry_until_result(write, "the disk is full")
            *rejections, deletion = await asyncio.gather(write(), write(), error_of("DELETE", "kv/new"))
            assert all("the disk is full" in rejection for rejection in rejections)
            assert deletion == ""
            assert await error_of("PUT", f"kv/old?release={session_id}") == ""
            assert await error_of("PUT", "agent/service/register", {"Name": "web"}) == ""
            for disk in disks:
                disk.capacity_bytes = None
            await retry_until_result(write, "")
            consul.close()

        await cluster.clients[0].boot(main)

    run(1, scenario, options=SwarmOptions())


def test_objects() -> None:
    async def calls(runtime: Runtime, name: str) -> Calls:
        await request_until_success(runtime, name, "PUT", "/bucket")
        await request_until_success(runtime, name, "PUT", "/bucket/old", b"x")

        async def error_of(method: str, key: str, body: bytes = b"") -> str:
            reply = await s3_request(runtime, name, method, f"/bucket/{key}", body)
            return "" if reply.status < 300 else f"{reply.status} {parse(reply.body, 'Error').child_text('Code')}"

        return Calls(
            lambda: error_of("PUT", "k", b"x"), lambda: error_of("GET", "k"), lambda: error_of("DELETE", "old")
        )

    run_full_disk_scenario("objects", calls, "507 InsufficientStorage")


def test_broker() -> None:
    async def calls(runtime: Runtime, name: str) -> Calls:
        client = SimClient(runtime.net, [f"broker-{number}:9092" for number in (1, 2, 3)], "t")

        async def create() -> str:
            request = CreateTopicsRequest([CreateTopicsRequest.Topic("t", 1, -1)])
            try:
                answer = await client.call(request)
            except NoResponseError as error:
                return str(error)
            return "" if answer.topics[0].error_code == ErrorCode.TOPIC_ALREADY_EXISTS else "not yet"

        await retry_until_result(create, "")

        async def write() -> str:
            batch = encode_batch([KafkaRecord(b"k", b"v", timestamp=int(runtime.clock.wall_s() * 1000))])
            data = ByTopic(client.topic, [ProduceRequest.Partition(0, batch)])
            try:
                answer = await client.call_leader(0, ProduceRequest(None, -1, 4000, [data]), within_s=10)
                client.raise_for_error(answer.responses[0].partitions[0].error_code)
            except NoResponseError as error:
                # Kafka clients find the new leader automatically.
                return await write() if str(error) == ErrorCode.NOT_LEADER_OR_FOLLOWER.name else str(error)
            return ""

        async def read() -> str:
            return "" if await read_all(client, 0) else "no records"

        return Calls(write, read, read)

    run_full_disk_scenario("broker", calls, "KAFKA_STORAGE_ERROR")


def test_cache() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"cache": 3}, ["client"], {"cache": {"disk.kept_free_share": RESERVED_SHARE}})
        cluster.boot_all()

        async def main(runtime: Runtime) -> None:
            async def write(name: str) -> str:
                try:
                    client = await Client.connect(runtime, cluster.address(name))
                    return "" if await client.execute(("SET", "k", "v"), within_s=2) == b"OK" else "refused"
                except (OSError, Silence) as error:
                    return str(error)

            async def write_with_retry(name: str) -> str:
                if refusal := await write(name):
                    # Clients are disconnected when the primary changes, and must reconnect.
                    await asyncio.sleep(1)
                    refusal = await write(name)
                return refusal

            await retry_until_result(partial(write, "cache-1"), "")
            await fill_leader_disk(cluster, write_with_retry)

            async def error_of(*command: str) -> str:
                try:
                    client = await Client.connect(runtime, cluster.address("cache-1"))
                    reply = await client.execute(command, within_s=2)
                except (OSError, Silence) as error:
                    return str(error)
                return "" if reply in (b"OK", b"v", 0, 1) else str(reply)

            script = "EVAL", "return redis.call('SET', 'k', 'v')", "0"
            for write_command in ("SET", "k", "v"), script:
                commands = write_command, ("GET", "k"), ("DEL", "old")
                await fill_majority_disks(cluster, Calls(*(partial(error_of, *each) for each in commands)), "MISCONF")

        await cluster.clients[0].boot(main)

    run(1, scenario, options=SwarmOptions())
