"""Finds the members of the search service that respond, and the health that follows from them."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import grpc
import grpc.aio
import msgspec

from cluster.replica.shards import FixedShards
from cluster.service.members import ClusterIdentity, Member
from runtime import Disk
from services.search.catalog import Index
from services.search.records import Records, group_of

SERVICE = "orrery.search.Nodes"
PROBE_TIMEOUT_S = 2.0
PROBE_REUSE_S = 0.25
STATUSES = ("green", "yellow", "red")


class Node(NamedTuple):
    """A member that responds. `address` is that of its client port; a member of an earlier release reports none."""

    member: Member
    address: str

    @property
    def id(self) -> str:
        return f"{self.member.id:016x}"


class Health(NamedTuple):
    """The state of some shards. Every member holds a copy of each."""

    status: str
    primaries: int
    active: int
    unassigned: int
    unassigned_primaries: int


class DiskSpace(msgspec.Struct, frozen=True):
    """The size of the disk under a member's data directory."""

    total_bytes: int
    free_bytes: int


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

        handlers = {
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
            return Node(member, self._address)
        if (channel := self._channel(member.id)) is None:
            return None
        describe = channel.unary_unary(f"/{SERVICE}/Describe", bytes, bytes.decode)
        try:
            return Node(member, await describe(b"", timeout=PROBE_TIMEOUT_S))
        except grpc.aio.AioRpcError as error:
            return Node(member, "") if error.code() is grpc.StatusCode.UNIMPLEMENTED else None

    async def disk_space(self, member_id: int) -> DiskSpace | None:
        """Returns a member's disk space, or None if it does not respond or runs an earlier release."""
        if member_id == self.identity.member.id:
            return DiskSpace(await self._disk.total_bytes("."), await self._disk.free_bytes("."))
        if (channel := self._channel(member_id)) is None:
            return None
        measure = channel.unary_unary(f"/{SERVICE}/DiskSpace", bytes, msgspec.msgpack.Decoder(DiskSpace).decode)
        try:
            return await measure(b"", timeout=PROBE_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            return None

    def leader(self, key: bytes) -> int:
        """Returns the ID of the member that leads a shard's Raft group, or 0."""
        return self._groups.shards[group_of(key)].replica.leadership.leader

    def shard_health(self, keys: list[bytes], live: list[Node]) -> Health:
        """Returns `red` if a shard has no leader that responds, and `yellow` if any member does not respond."""
        ids, members = {node.member.id for node in live}, len(self.identity.members)
        primaries = sum(self.leader(key) in ids for key in keys)
        status = "red" if primaries < len(keys) else "yellow" if len(live) < members else "green"
        active = primaries * len(live)
        return Health(status, primaries, active, len(keys) * members - active, len(keys) - primaries)

    def health(self, indexes: list[Index], live: list[Node]) -> Health:
        return self.shard_health([key for index in indexes for key in index.shard_keys], live)
