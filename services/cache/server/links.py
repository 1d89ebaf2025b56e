"""The state of this node's Raft links, as INFO, ROLE, Sentinel and CLUSTER report it."""

from cluster.raft.driver.stream_transport import StreamTransport
from cluster.replica import Replica
from services.cache.server.topology import ReplicaProgress


class RaftReplicationLinks:
    """The state of the replication links between cache nodes, read from Raft. Offsets are Raft log indexes."""

    def __init__(self, replica: Replica[object], transport: StreamTransport) -> None:
        self._replica = replica
        self._transport = transport

    @property
    def offset(self) -> int:
        return self._replica.group.core.last_index

    def is_disconnected(self, member: int) -> bool:
        """Returns whether the connection to a member has closed. Always False between two followers."""
        leadership = self._replica.leadership
        return (leadership.is_self or leadership.leader == member) and self._transport.is_disconnected(member)

    def replicas(self) -> dict[int, ReplicaProgress]:
        """Returns the members that receive this node's log, by member ID. Empty unless this node is the leader."""
        replica = self._replica
        lagging = self._replica.lagging_members
        if not replica.leadership.is_self:
            return {}
        return {
            member: ReplicaProgress(progress.match, self._transport.heartbeat_delay_s(member), member not in lagging)
            for member, progress in replica.group.core.progress.items()
            if member != replica.member_id and progress.match and not self._transport.is_disconnected(member)
        }
