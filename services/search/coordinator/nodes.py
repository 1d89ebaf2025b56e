"""Finds the members of the search service that respond, their replicas, and the resulting health."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import grpc
import grpc.aio
import msgspec

from cluster.replica.fixed_shards import FixedShards
from cluster.service.members import ClusterIdentity, Member
from runtime import Disk
from services.search.catalog.model import Index
from services.search.peers import member_prefix
from services.search.store.records import Records, group_of

SERVICE = "orrery.search.Nodes"
PROBE_TIMEOUT_S = 2.0
PROBE_REUSE_S = 0.25
"""The time for which later requests get the result of a probe."""
STATUSES = ("green", "yellow", "red")


class Node(NamedTuple):
    """A member that responds. `address` is that of its client port."""

    member: Member
    address: str
    replicas: dict[int, int] | None = None
    """By group number, the term in which each of its replicas leads, or 0. None if every member has every group."""

    def holds(self, key: bytes) -> bool:
        """Returns whether the member has a usable copy of a shard."""
        return self.replicas is None or group_of(key) in self.replicas

    @property
    def id(self) -> str:
        return member_prefix(self.member.id)

    def leader_term(self, group_number: int) -> int:
        """Returns the term in which the member reports that it leads a group, or 0."""
        if self.replicas is None:
            return 0
        return self.replicas.get(group_number, 0)


class Health(NamedTuple):
    """The state of some shards and of their copies."""

    status: str
    primaries: int
    """The shards that have a leader."""
    active: int
    """The usable copies of those shards."""
    unassigned: int
    unassigned_primaries: int
    relocating: int = 0


class DiskSpace(msgspec.Struct, frozen=True):
    """The size of the disk under a member's data directory."""

    total_bytes: int
    free_bytes: int


_decode_replicas = msgspec.msgpack.Decoder(tuple[str, dict[int, int]]).decode
_decode_disk_space = msgspec.msgpack.Decoder(DiskSpace).decode


class Nodes:
    """Probes the members on demand. Raft cannot replace the probe: a follower knows only about its leader."""

    def __init__(
        self,
        identity: ClusterIdentity,
        channel: Callable[[int], grpc.aio.Channel | None],
        groups: FixedShards[Records],
        manager: Callable[[], int],
        address: str,
        *,
        disk: Disk,
    ) -> None:
        """`manager` returns the ID of the catalog's leader, and `address` is that of this node's client port."""
        self.identity = identity
        self.manager = manager
        self._channel = channel
        self._groups = groups
        self._address = address
        self._disk = disk
        self._lock = asyncio.Lock()
        self._live: list[Node] = []
        self._expires_s = float("-inf")

    def register_rpc(self, server: grpc.aio.Server) -> None:
        async def describe(request: bytes, context: object) -> str:
            return self._address

        async def measure(request: bytes, context: object) -> DiskSpace | None:
            return await self.disk_space(self.identity.member.id)

        async def list_replicas(request: bytes, context: object) -> tuple[str, dict[int, int]]:
            return self._address, self._local_replicas()

        handlers = {
            "Replicas": grpc.unary_unary_rpc_method_handler(list_replicas, bytes, msgspec.msgpack.encode),
            "Describe": grpc.unary_unary_rpc_method_handler(describe, bytes, str.encode),
            "DiskSpace": grpc.unary_unary_rpc_method_handler(measure, bytes, msgspec.msgpack.encode),
        }
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))

    async def live(self) -> list[Node]:
        """Returns the members that respond. Concurrent callers share a probe."""
        now_s = asyncio.get_running_loop().time
        async with self._lock:
            if now_s() >= self._expires_s:
                nodes = await asyncio.gather(*map(self._probe, self.identity.members))
                self._live = sorted(filter(None, nodes), key=lambda node: node.member.name)
                self._expires_s = now_s() + PROBE_REUSE_S
        return self._live

    async def _probe(self, member: Member) -> Node | None:
        if member.id == self.identity.member.id:
            replicas = self._local_replicas() if self._groups.is_sparse else None
            return Node(member, self._address, replicas)
        if (channel := self._channel(member.id)) is None:
            return None
        try:
            if self._groups.is_sparse:
                list_replicas = channel.unary_unary(f"/{SERVICE}/Replicas", bytes, _decode_replicas)
                address, replicas = await list_replicas(b"", timeout=PROBE_TIMEOUT_S)
                return Node(member, address, replicas)
            describe = channel.unary_unary(f"/{SERVICE}/Describe", bytes, bytes.decode)
            return Node(member, await describe(b"", timeout=PROBE_TIMEOUT_S))
        except grpc.aio.AioRpcError:
            return None

    def _local_replicas(self) -> dict[int, int]:
        """Returns `Node.replicas`. A replica that is moving away counts until its successor has replaced it."""
        terms = {}
        for shard in self._groups.shards:
            replica = shard.replica
            is_voter = replica.member_id in replica.configuration.voters
            if is_voter and not replica.recovery_status:
                number = self._groups.group_ids.index(shard.group)
                terms[number] = replica.leadership.term if replica.leadership.is_self else 0
        return terms

    async def disk_space(self, member_id: int) -> DiskSpace | None:
        """Returns a member's disk space, or None if it does not respond."""
        if member_id == self.identity.member.id:
            return DiskSpace(await self._disk.total_bytes("."), await self._disk.free_bytes("."))
        if (channel := self._channel(member_id)) is None:
            return None
        measure = channel.unary_unary(f"/{SERVICE}/DiskSpace", bytes, _decode_disk_space)
        try:
            return await measure(b"", timeout=PROBE_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None

    def leader(self, key: bytes, live: list[Node]) -> int:
        """Returns the ID of the member that leads a shard's Raft group, or 0."""
        number = group_of(key)
        if all(node.replicas is None for node in live):
            return self._groups.leader(self._groups.group_ids[number])
        # A deposed leader can still report its old term.
        term, member = max((node.leader_term(number), node.member.id) for node in live)
        return member if term else 0

    def copies(self) -> int:
        """Returns the number of copies that each shard should have."""
        counts = []
        for group in self._groups.group_ids:
            placement = self._groups.placement(group)
            members = placement.voters if placement else self.identity.members
            counts.append(len(members))
        return max(counts)

    def shard_health(self, keys: list[bytes], live: list[Node]) -> Health:
        """Returns `red` if a shard has no leader that responds, and `yellow` if a copy is missing."""
        live_ids = {node.member.id for node in live}
        copies = self.copies()
        primaries = 0
        active = 0
        relocating = 0
        for key in keys:
            if self.leader(key, live) in live_ids:
                holders = [node for node in live if node.holds(key)]
                primaries += 1
                active += min(copies, len(holders))
            placement = self._groups.placement(self._groups.group_ids[group_of(key)])
            if placement is not None and placement.is_moving:
                relocating += 1
        unassigned = len(keys) * copies - active
        unassigned_primaries = len(keys) - primaries
        if unassigned_primaries:
            status = "red"
        elif unassigned or len(live) < copies:
            status = "yellow"
        else:
            status = "green"
        return Health(status, primaries, active, unassigned, unassigned_primaries, relocating)

    def health(self, indexes: list[Index], live: list[Node]) -> Health:
        """Returns the health of all shards of some indexes."""
        keys = []
        for index in indexes:
            keys += index.shard_keys
        return self.shard_health(keys, live)
