"""Node addresses and slot assignments, as reported to Sentinel and Cluster clients.

Each node stores its addresses in the replicated state, so all nodes know them, even after a restart.
"""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import groupby
from typing import NamedTuple, Protocol

from cluster.service.members import ClusterIdentity
from net.http.address import split_address
from services.cache.keyspace.slots import SHARD_BITS, SHARDS


@dataclass(frozen=True, slots=True)
class NodeEndpoint:
    """The ID, client address and liveness of a cache node."""

    id: bytes
    """The node ID: 40 hexadecimal digits, as in Redis."""
    host: bytes
    port: int
    is_alive: bool = True
    """Whether the node is alive. It is False if gossip reports that the node has left or failed."""
    is_connected: bool = True
    """Whether the node is connected to the local node. It becomes False as soon as the connection closes."""


class DelegationState(Protocol):
    """The interface that reports which node each shard is delegated to."""

    delegates: set[int]

    def delegate_of_shard(self, shard: int) -> int: ...


class EpochState(Protocol):
    """The primary, epoch and member addresses in the replicated state."""

    primary: int
    epoch: int
    addresses: dict[int, dict[str, str]]

    @property
    def delegations(self) -> DelegationState: ...


class ReplicaProgress(NamedTuple):
    """The state of a replica, as the primary sees it."""

    offset: int
    lag_s: float
    """The age in seconds of the oldest heartbeat that the replica has not answered."""
    is_online: bool
    """Whether the replica is online: false while it receives a snapshot or the primary probes its log."""


class ReplicationLinks(Protocol):
    """This node's replication links; `services.cache.server.links` implements it."""

    @property
    def offset(self) -> int:
        """The position of the last entry in this node's log."""
        ...

    def is_disconnected(self, member: int) -> bool: ...

    def replicas(self) -> dict[int, ReplicaProgress]: ...


class Topology:
    """The cache nodes and their addresses for each protocol: `redis`, `sentinel` and `cluster`."""

    def __init__(
        self,
        state: EpochState,
        own_id: int,
        identity: ClusterIdentity,
        links: ReplicationLinks,
        *,
        is_alive: Callable[[str], bool],
        has_primary: Callable[[], bool],
    ) -> None:
        """Creates the topology of the member `own_id`. `is_alive` returns whether the named member is alive."""
        self.own_id = own_id
        self.links = links
        self.has_primary = has_primary
        self._state = state
        self._identity = identity
        self._is_alive = is_alive

    @property
    def primary_id(self) -> int:
        """The member ID of the current or last primary; 0 if there has never been one."""
        return self._state.primary

    @property
    def is_primary_reachable(self) -> bool:
        """Returns whether there is a primary and the connection to it is open. Turns false before an election."""
        return self.has_primary() and not self.links.is_disconnected(self.primary_id)

    @property
    def epoch(self) -> int:
        """The current epoch, which increases with each new primary."""
        return self._state.epoch

    @property
    def has_served_delegated_shards(self) -> bool:
        """Whether this node has served delegated shards, so that cluster clients may know it as a master."""
        return self.own_id in self._state.delegations.delegates

    def address(self, member: int, protocol: str) -> str:
        """Returns a member's `host:port`, or an empty string if it has not announced one."""
        return self._state.addresses.get(member, {}).get(protocol, "")

    def endpoint(self, member: int, protocol: str) -> NodeEndpoint | None:
        """Returns a member's endpoint for a protocol, or None if it has not announced one."""
        address = self.address(member, protocol)
        identity = self._identity.member_by_id(member)
        if not address or identity is None:
            return None
        host, port = split_address(address)
        is_alive = member == self.own_id or self._is_alive(identity.name)
        return NodeEndpoint(b"%040x" % member, host.encode(), port, is_alive, not self.links.is_disconnected(member))

    def master_of_shard(self, shard: int) -> int:
        return self._state.delegations.delegate_of_shard(shard) or self._state.primary

    def slot_ranges(self) -> dict[int, list[tuple[int, int]]]:
        """Returns the inclusive slot ranges that each member serves, by member ID."""
        ranges: dict[int, list[tuple[int, int]]] = {self.primary_id: []}
        for member, shards in groupby(range(SHARDS), self.master_of_shard):
            run = list(shards)
            first_slot = run[0] << SHARD_BITS
            last_slot = ((run[-1] + 1) << SHARD_BITS) - 1
            ranges.setdefault(member, []).append((first_slot, last_slot))
        return ranges

    def endpoints_except(self, excluded_id: int, protocol: str) -> list[NodeEndpoint]:
        endpoints = [
            self.endpoint(member.id, protocol) for member in self._identity.members if member.id != excluded_id
        ]
        return [endpoint for endpoint in endpoints if endpoint is not None]


@dataclass(slots=True)
class ClusterView:
    """The routing state of one client in Redis Cluster mode. `dispatch/cluster_mode.py` has the routing rules."""

    topology: Topology
    is_reader: bool = False
    """Whether the client has sent READONLY."""
    is_informed: bool = False
    """Whether this node has confirmed that its slot map is current since the last command arrived."""
    refusal: str = ""
    """The error that prevented this node from confirming its slot map or announcing a subscriber. Empty if none."""
