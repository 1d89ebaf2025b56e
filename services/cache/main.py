"""The cache process: connects the node, replication and the client ports."""

from functools import partial

from prometheus_client import Gauge

from cluster.membership.core import Status
from cluster.service import Process
from cluster.service.quorum import QuorumDetector
from cluster.service.replicated import ReplicatedService
from cluster.telemetry import Check
from runtime.clock_offset import Stage
from runtime.platform import is_fsync_disabled
from runtime.tasks import TaskScope
from services.cache.config import CacheConfig
from services.cache.isolation.offline_log import OfflineLog
from services.cache.keyspace.slots import SHARDS
from services.cache.metrics import CacheMetrics
from services.cache.node import Node
from services.cache.replication.coordinator import Coordinator
from services.cache.replication.journal import BUSY_S_MAX, LOG_BYTES_MAX
from services.cache.replication.roles import Event
from services.cache.replication.snapshot import CacheStateMachine
from services.cache.replication.state import CacheState
from services.cache.requests.faults import RedisFaultSupport, list_connections
from services.cache.requests.protocol import PROTOCOL, RedisProtocol
from services.cache.savepoints import CacheSavepoints
from services.cache.server.cluster_port import ClusterPort
from services.cache.server.links import RaftReplicationLinks
from services.cache.server.port import CachePort
from services.cache.server.sentinel import Sentinel
from services.cache.server.shared_port import SharedPort
from services.cache.server.topology import Topology
from services.cache.settings import parse_parameters

GROUP = 1


class CacheService(ReplicatedService[CacheConfig]):
    """A node of the cache: a replica of all keys, and the listener for clients."""

    name = "cache"
    followers_proxy = True
    leader_reads_alone = True
    busy_s_max = BUSY_S_MAX
    log_bytes_max = 2 * LOG_BYTES_MAX
    state: CacheState
    """The replicated state; set by `open`."""
    topology: Topology
    """The client addresses of all nodes; set by `open`."""
    replication: Coordinator
    _is_open = False
    _port: SharedPort
    _cluster_port: ClusterPort
    _sentinel: Sentinel

    def __init__(self, process: Process, config: CacheConfig) -> None:
        super().__init__(process, config)
        self.counts_unsynced = config.cache.acknowledge != "two-synced"
        requests = RedisProtocol(process.pipeline)
        process.pipeline.protocol(PROTOCOL).fault_support = RedisFaultSupport()
        clock = process.clock_offset.shift_wall(process.runtime.clock)
        self._node = Node(clock, process.runtime.random, config.cache.databases, requests)
        self._node.net = process.net
        process.metrics.register(CacheMetrics(self._node))
        self._node.settings.set_initial("requirepass", config.cache.password.encode())
        # The node sends nothing until a script yields, so yield before the others start an election.
        self._node.settings.set_initial("busy-reply-threshold", config.cache.election_ms // 2)
        for name, value in parse_parameters(config.cache.parameters).items():
            self._node.settings.set_initial(name, value)
        self._node.settings.set_initial("appendfsync", self._fsync_policy())
        self._node.settings.reset()

    def _fsync_policy(self) -> bytes:
        """Returns the value of Redis's `appendfsync` that describes when this node syncs its log."""
        if is_fsync_disabled():
            return b"no"
        return b"everysec" if self.counts_unsynced else b"always"

    async def open(self) -> None:
        await super().open()
        self.full_disks.on_change = self._node.set_full_disk_reason
        section = self.config.cache
        process = self.process
        merges = section.isolated == "merge"
        initial_members = [member.id for member in self.identity.members]
        self.state = state = CacheState(
            self._node, (lambda: replica.members.present or initial_members) if merges else None
        )
        replica = await self.host.open_replica(GROUP, CacheStateMachine(state))
        offline_log = await OfflineLog.open(process.runtime)
        self.topology = self._node.topology = topology = Topology(
            state,
            replica.member_id,
            self.identity,
            RaftReplicationLinks(replica, self.transport),
            is_alive=self._is_alive,
            has_primary=lambda: primary.address is not None,
        )
        host = self.identity.member.peer_address.rpartition(":")[0]
        relay_port = section.relay_listen.rpartition(":")[2]
        self.replication = replication = Coordinator(
            state,
            replica,
            self,
            offline_log,
            process.runtime,
            self.config,
            take_snapshot=partial(self.host.raft.snapshots.take_snapshot, replica.group),
            relay_address=f"{host}:{relay_port}",
        )
        primary = replication.primary
        journal = replication.journal
        isolation = replication.isolation
        self.savepoints = CacheSavepoints(state, replica, journal)
        self._register_metrics()

        listen = section.listen, section.relay_listen
        self._port = SharedPort(process, self._node, primary, journal, isolation, listen)
        self._cluster_port = ClusterPort(process.net, section.cluster_listen, self._node, replication, topology)
        process.ports.append(self._cluster_port)
        self._sentinel = sentinel = Sentinel(self._node, topology, section.master_name)
        process.ports.append(CachePort(process.net, section.sentinel_listen, sentinel))
        for node in (self._node, sentinel):
            process.pipeline.connection_listers.append(partial(list_connections, node.sessions))
        if process.users is not None:
            from services.cache.users.shared import SharedUsers  # Only a cluster with users loads this module.

            SharedUsers(process.users.access, process.users.logins, (self._node, sentinel))
        self._is_open = True

    def _register_metrics(self) -> None:
        isolation = self.replication.isolation
        shards = self.replication.shards
        check = self.replication.consistency
        for name, text, value in (
            ("isolated", "Whether this node serves clients without a majority.", lambda: float(isolation.is_open)),
            ("shards", "Number of the 64 shards that this node serves.", lambda: sum(shards.served_shards[:SHARDS])),
            ("copies_compared", "Consistency checks of this node against the primary.", lambda: check.compared),
            ("copies_differing", "Consistency checks that found a difference.", lambda: check.differences),
        ):
            Gauge(f"orrery_cache_{name}", text, registry=self.process.metrics).set_function(value)

    def disconnect_clients(self) -> None:
        """Closes the client connections that only the primary can serve, including proxied ones."""
        self._port.abort_connections()

    def disconnect_cluster_clients(self) -> None:
        self._cluster_port.abort_connections()

    def on_topology_changed(self) -> None:
        """Notifies the clients of Sentinel if the primary has changed."""
        self._sentinel.publish_changes()

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        self.replication.start_tasks(scope)
        self.process.clock_offset.on_advance(Stage.EXPIRY, self._node.expire_all_due)

    def _is_alive(self, node: str) -> bool:
        """Returns False if gossip reports that a member has left or failed.

        The current primary is alive regardless: during a long command it sends Raft heartbeats, but no gossip.
        """
        primary = self.identity.member_by_id(self.state.primary)
        if primary is not None and primary.name == node and self.topology.has_primary():
            return True
        membership = self.process.presence.membership
        view = None if membership is None else membership.member(node)
        return view is None or view.status <= Status.SUSPECT

    def checks(self) -> list[Check]:
        if not self._is_open:
            return []
        problem = "" if self.topology.has_primary() else "there is no primary"
        if not problem and not self.replication.knows_addresses():
            problem = "the address of this node or of the primary is not announced yet"
        return [*super().checks(), Check("owner known", not problem, problem)]

    def quorum_detector(self) -> QuorumDetector | None:
        return None if self.config.cache.isolated == "merge" else super().quorum_detector()

    def notices(self) -> list[str]:
        notices = list(super().notices())
        if self._is_open and self.replication.isolation.is_open:
            notices.append("it serves its clients without a majority")
        return notices

    async def step_down(self) -> None:
        if self._is_open:
            await self.replication.step_down()

    async def resume_leading(self) -> None:
        if self._is_open:
            self.replication.dispatch(Event.LEADERSHIP_CHANGED)

    async def drain(self) -> None:
        if self._is_open:
            await self.replication.stop_accepting_shards()
        await self.step_down()
        await super().drain()

    async def close(self) -> None:
        if self._is_open:
            await self.replication.isolation.close()
        await super().close()
