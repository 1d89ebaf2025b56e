"""A non-member on the peer network sends Raft messages as if it were the leader.

Method: three simulated members store a key. Another host reads the term and index from a client port, then sends an
empty snapshot, an entry that deletes all keys, an invalid entry, the maximum term, and a snapshot larger than any disk.
Without the cluster key it is rejected. With the key it acts as a faulty member and can do what a leader can, but it
must not permanently stop any member.
"""

import asyncio
import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import google_crc32c
import grpc
import grpc.aio
import pytest

from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, StatusRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, MaintenanceStub
from cluster.pb.orrery.raft.v1.raft_pb2_grpc import RaftStub
from cluster.raft.core.types import Configuration, EntryKind, LogEntry, MessageKind, RaftMessage, SnapshotMeta
from cluster.raft.driver import GroupMessage, SnapshotChunk, wire
from cluster.raft.driver.peer_streams import SendingStream
from cluster.raft.driver.snapshots import SnapshotStore
from cluster.replica.sessions import ENVELOPE, ENVELOPE_VERSION, DeduplicationTable
from cluster.service.members import cluster_id, member_id
from lab.sim.cluster import CLUSTER, MEMBERSHIP
from net.rpc.factories import create_channel
from net.rpc.http2.traffic import Http2Traffic
from runtime import Runtime
from runtime.sim import SimDisk, SwarmOptions, World, run
from services.kv import commands
from services.kv.api.peer import USERS_GROUP as GROUP
from services.kv.simulation.cluster import KvCluster, connect
from services.kv.state_machine import KvStateMachine

IDS = {name: member_id(CLUSTER, name) for name in ("kv-1", "kv-2", "kv-3")}
KEY = b"precious"
VALUE = b"data"
TIMEOUT_S = 3.0
TERM_MAX = 2**64 - 1


class Victim(NamedTuple):
    """The attacker's knowledge of the target member."""

    source: int
    """The ID of the impersonated member."""
    target: int
    term: int
    """The cluster's term plus one."""
    last: int
    """Index of the last entry of the cluster's log."""

    def message(self, kind: MessageKind, **fields: object) -> GroupMessage:
        return GroupMessage(GROUP, RaftMessage(kind, self.source, self.target, **{"term": self.term, **fields}))  # type: ignore[arg-type]

    def append(self, data: bytes) -> list[GroupMessage]:
        """Returns an APPEND that adds an entry at the end of the log and commits it."""
        entry = LogEntry(self.last + 1, self.term, EntryKind.COMMAND, data)
        place = {"index": self.last, "log_term": self.term - 1, "commit": self.last + 1}
        return [self.message(MessageKind.APPEND, entries=(entry,), **place)]


def invalid_command(victim: Victim) -> list[GroupMessage]:
    return victim.append(b"no command")


def delete_everything(victim: Victim) -> list[GroupMessage]:
    command = commands.encode(commands.DELETE_RANGE, DeleteRangeRequest(key=b"\0", range_end=b"\0"))
    return victim.append(ENVELOPE.pack(ENVELOPE_VERSION, victim.source, 1 << 50, 1, 1) + command)


def max_term(victim: Victim) -> list[GroupMessage]:
    return [victim.message(MessageKind.HEARTBEAT, term=TERM_MAX)]


def near_max_term(victim: Victim) -> list[GroupMessage]:
    return [victim.message(MessageKind.HEARTBEAT, term=wire.NUMBER_END - 1)]


async def snapshot(victim: Victim, total: int = 0) -> list[SnapshotChunk]:
    """Returns a snapshot of an empty store at a later log index."""
    meta = SnapshotMeta(victim.last + 1000, victim.term, Configuration(voters=frozenset(IDS.values())))
    disk = SimDisk(random.Random(1))
    store = SnapshotStore(disk, "snapshots")
    await disk.make_directory(f"snapshots/{GROUP}")
    await store.write(GROUP, meta, [DeduplicationTable().encode(), *KvStateMachine().snapshot()])
    data = disk.content(store.path(GROUP, meta))
    announcement = victim.message(MessageKind.SNAPSHOT, snapshot=meta)
    return [SnapshotChunk(announcement, total or len(data), 0, data, google_crc32c.value(data))]


Attack = Callable[[Victim], list[GroupMessage]]


async def send_attack(runtime: Runtime, attack: Attack | int, *, has_key: bool) -> set[bool]:
    """Sends an attack to all members, and returns the set of acceptance results. An int is a snapshot's
    announced size.
    """
    net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random) if has_key else runtime.net
    async with connect(runtime, "kv-1") as channel:
        status = await MaintenanceStub(channel).Status(StatusRequest(), timeout=TIMEOUT_S)
    heard = set()
    for name, target in IDS.items():
        source = next(other for other in IDS.values() if other != target)
        victim = Victim(source, target, status.raftTerm + 1, status.raftIndex)
        if isinstance(attack, int):
            chunks = [wire.encode_chunk(cluster_id(CLUSTER), chunk) for chunk in await snapshot(victim, attack)]
            async with create_channel(f"{name}:2380", net=net, random=runtime.random) as channel:
                try:
                    await RaftStub(channel).InstallSnapshot(iter(chunks), timeout=TIMEOUT_S)
                    heard.add(True)
                except grpc.aio.AioRpcError as error:
                    heard.add(error.code() is not grpc.StatusCode.UNAVAILABLE)
            continue
        stream = SendingStream(wire.encode_handshake(cluster_id(CLUSTER), source), lambda: None, Http2Traffic())
        with suppress(OSError):
            await net.connect(lambda: stream, name, 2380)  # noqa: B023 (called before the next one is made)
            stream.write(wire.encode(attack(victim)))
            await asyncio.wait([stream.lost], timeout=TIMEOUT_S)
        heard.add(stream.has_received_data)
        stream.abort()
    return heard


def run_attacks(attacks: Sequence[Attack | int], *, has_key: bool) -> tuple[set[bool], bytes, int]:
    """Returns the acceptance results of the attacks, the final value of the key, and the final term."""
    heard: set[bool] = set()
    left: list[tuple[bytes, int]] = []

    async def scenario(world: World) -> None:
        cluster = KvCluster(world)
        cluster.boot_all()
        await cluster.wait_until_recovered()
        await cluster.wait_for_leader()

        async def main(runtime: Runtime) -> None:
            async with connect(runtime, "kv-2") as channel:
                await KVStub(channel).Put(PutRequest(key=KEY, value=VALUE), timeout=TIMEOUT_S)
            for attack in attacks:
                heard.update(await send_attack(runtime, attack, has_key=has_key))

        await world.host("stranger").boot(main)
        await asyncio.sleep(5)
        await cluster.wait_until_recovered()
        await cluster.wait_for_leader()
        for member in cluster.members:
            # A message that crashes a member could do so again on every restart.
            member.kill()
            cluster.boot(member)
            await cluster.wait_until_recovered()

        async def read(runtime: Runtime) -> None:
            async with connect(runtime, "kv-3") as channel:
                answer = await KVStub(channel).Range(RangeRequest(key=KEY), timeout=2 * TIMEOUT_S)
                left.append((answer.kvs[0].value if answer.kvs else b"", answer.header.raft_term))

        await cluster.wait_for_leader()
        await world.host("reader").boot(read)
        assert cluster.broken == []

    run(1, scenario, options=SwarmOptions())
    ((value, term),) = left
    return heard, value, term


def test_peer_without_cluster_key_is_rejected() -> None:
    attacks = (0, delete_everything, invalid_command, max_term, 1 << 40)
    heard, value, term = run_attacks(attacks, has_key=False)
    assert heard == {False}
    assert value == VALUE
    assert term < 100


@pytest.mark.parametrize("attack", [0, delete_everything])
def test_peer_with_cluster_key_can_erase_data(attack: Attack | int) -> None:
    heard, value, _ = run_attacks([attack], has_key=True)
    assert heard == {True}
    assert value == b""


@pytest.mark.parametrize("attack", [invalid_command, max_term, near_max_term, 1 << 60])
def test_faulty_member_cannot_permanently_stop_others(attack: Attack | int) -> None:
    _, value, term = run_attacks([attack], has_key=True)
    assert value == VALUE
    assert term < 100
