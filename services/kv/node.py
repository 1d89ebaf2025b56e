"""Assembles a member's components around its replicas. Sockets and files belong to `main`.

A member has two groups, each a separate store with its own revisions, leases and watches: the user group, which the
client port serves, and the `system` group, which holds the cluster's own metadata and is accessible only to its
processes (decision 0030).

    node = UserKeysRaftGroup(machine, replica, identity, settings, clock=..., random=..., link=...)
    system = SystemGroup(...)                        # the same, with a machine and a replica of its own
    node.add_client_servicers(grpc_server)
    system.add_client_servicers(peer_grpc_server)
    add_lessor_servicer(peer_grpc_server, [node, system])
    for task in node.background_tasks(): scope.spawn(task(), name=task.__name__)
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import ClassVar

from google.protobuf.message import Message
from grpc import aio

from cluster.jobs import run_job
from cluster.pb.etcd.etcdserverpb import rpc_pb2
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest
from cluster.pb.etcd.v3electionpb import v3election_pb2
from cluster.pb.etcd.v3lockpb import v3lock_pb2
from cluster.pb.orrery.kv.v1 import leased_txn_pb2
from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.pb.orrery.kv.v1.lessor_pb2_grpc import add_LessorServicer_to_server
from cluster.replica.interface import ReplicaError, Replicated
from cluster.service.members import ClusterIdentity
from net.rpc.in_process import InProcessServer
from net.rpc.response_budget import ResponseBudget
from net.rpc.servicers import Behavior, Unary, add_servicer
from runtime import Clock, Randomness
from services.kv import commands
from services.kv.api.auth import AuthServicer
from services.kv.api.cluster import ClusterServicer
from services.kv.api.kv import KvServicer
from services.kv.api.lease import LeaseServicer
from services.kv.api.leased_txn import LeasedTxnServicer
from services.kv.api.local_client import LocalKvClient
from services.kv.api.lock_and_election import ElectionServicer, LockServicer
from services.kv.api.lock_queues import LockQueues
from services.kv.api.maintenance import LeaderTransfer, MaintenanceServicer
from services.kv.api.peer import USERS_GROUP, LessorServicer
from services.kv.api.request_context import RequestContext
from services.kv.api.watch import WatchServicer
from services.kv.config import KvSection
from services.kv.errors import NOT_MOVED
from services.kv.lease.lessor import Lessor, LessorClient, ttl_min_s
from services.kv.member_table import merge_published_attributes
from services.kv.mvcc.store import FIRST_REVISION
from services.kv.reclaimer import HistoryReclaimer
from services.kv.retention import Retention
from services.kv.state_machine import KvStateMachine, Result
from services.kv.watch.hub import WatchHub

_log = logging.getLogger(__name__)

RETRY_S = 0.2
SYSTEM_HISTORY_S = 60.0
"""Seconds of history that the system Raft group keeps. A watcher disconnected for less misses nothing."""


class KvGroup:
    """The local member of one Raft group: its store, watchers and leases, and their etcd servicers."""

    group_id: ClassVar[int]
    """The group's id in the Raft driver, the same on all members."""

    def __init__(
        self,
        machine: KvStateMachine,
        replica: Replicated[Result],
        identity: ClusterIdentity,
        settings: KvSection,
        *,
        clock: Clock,
        random: Randomness,
        link: LessorClient,
        transfer_leader: LeaderTransfer,
        budget: ResponseBudget,
    ) -> None:
        """Creates the watch hub, lessor and servicers. `budget` is the process-wide response memory budget."""
        self.machine = machine
        self.replica = replica
        self.identity = identity
        self.settings = settings
        self._random = random
        lease_ttl_min_s = ttl_min_s(settings.election_s)
        self.hub = WatchHub(lambda: machine.store)
        self.lessor = Lessor(
            replica,
            lambda: machine.store.leases,
            clock,
            link,
            request_timeout_s=settings.request_timeout_s,
            grace_s=settings.election_s,
        )
        machine.add_observer(self.hub)
        machine.add_observer(self.lessor)
        self.reclaimer = HistoryReclaimer(lambda: machine.store)
        self.calls = RequestContext(replica, machine, identity, settings, budget)
        self._watch = WatchServicer(
            self.calls, self.hub, random, progress_interval_s=settings.progress_interval_ms / 1000
        )
        self._lease = LeaseServicer(self.calls, self.lessor, random, ttl_min_s=lease_ttl_min_s)
        self._kv = KvServicer(self.calls, self.reclaimer)
        self._servicers: dict[str, object] = {
            "KV": self._kv,
            "Watch": self._watch,
            "Lease": self._lease,
            "Maintenance": MaintenanceServicer(self.calls, self.reclaimer, settings.etcd_version, transfer_leader),
        }
        local_server = InProcessServer()
        KvGroup.add_client_servicers(self, local_server)
        self._queues = LockQueues(LocalKvClient(local_server))
        self._retention: Retention | None = None
        self.has_caught_up = False
        """Whether this member has passed a read barrier since it started."""

    def add_client_servicers(self, server: aio.Server) -> None:
        for name, servicer in self._servicers.items():
            add_servicer(server, rpc_pb2.DESCRIPTOR.services_by_name[name], servicer, self.calls.with_error_mapping)

    def add_leased_txn_servicer(self, server: aio.Server) -> None:
        """Registers the LeasedTxn service, which checks no key permissions and so must not be on the client port."""
        service = leased_txn_pb2.DESCRIPTOR.services_by_name["LeasedTxn"]
        add_servicer(server, service, LeasedTxnServicer(self._kv, self._lease), self.calls.with_error_mapping)

    def stop_streams(self) -> None:
        self._watch.stop()
        self._lease.stop()

    async def roll_back(self, chunks: AsyncIterator[bytes]) -> None:
        """Returns to an earlier snapshot, and ends everything that depends on later revisions."""
        epoch = self.machine.store.leases.epoch
        members = self.machine.members
        await self.machine.restore(chunks)
        # The lessor's epoch and the members' attributes describe the running process.
        self.machine.store.leases.epoch = epoch
        self.machine.members.update(members)
        self.lessor.restart_expiry()
        self._queues.on_rolled_back()
        self._watch.cancel_all_as_compacted()
        self.calls.quota.update_quota_status()
        if self._retention is not None:
            self._retention.forget_samples()

    def background_tasks(self) -> tuple[Callable[[], Coroutine[None, None, None]], ...]:
        """Returns the background tasks. Each runs until it is cancelled or its work is done."""
        return (self._expire_leases, self.reclaimer.run, self.calls.quota.run)

    async def _expire_leases(self) -> None:
        await run_job("lease expiry", self.lessor.run)

    async def propose(self, tag: bytes, message: Message) -> None:
        """Proposes `message` as a command of the type `tag`, such as `commands.PUT`. Raises ReplicaError."""
        await self.replica.propose(commands.encode(tag, message), timeout_s=self.settings.request_timeout_s)

    async def catch_up(self) -> None:
        """Waits until this member has applied the log up to its current commit index."""
        while not self.has_caught_up:
            try:
                await self.replica.read_barrier(timeout_s=self.settings.request_timeout_s)
                self.has_caught_up = True
            except ReplicaError as error:
                _log.info("not caught up yet", extra={"group": self.group_id, "reason": str(error)})
                await asyncio.sleep(RETRY_S)

    async def auto_compact(self, retention: Retention) -> None:
        """Compacts history according to `retention` while this member is the leader. Runs until cancelled."""
        self._retention = retention
        await self.catch_up()
        samples_left = 0
        while True:
            # Every member samples the revision, so that a future leader also has the history.
            revision = retention.oldest_retained(self.machine.store.revision)
            samples_left -= 1
            oldest_revision = max(FIRST_REVISION, self.machine.store.compact_revision)
            is_due = samples_left <= 0
            if is_due and self.replica.leadership.is_self and revision > oldest_revision:
                try:
                    await self.propose(commands.COMPACT, CompactionRequest(revision=revision))
                    samples_left = retention.samples_per_compaction
                except ReplicaError as error:
                    _log.info(
                        "auto-compaction failed and will be retried",
                        extra={"group": self.group_id, "reason": str(error)},
                    )
            await asyncio.sleep(retention.pause_s)


class UserKeysRaftGroup(KvGroup):
    """The Raft group that stores user keys. It also serves etcd's Cluster, Auth, Lock and Election services."""

    group_id = USERS_GROUP
    client_urls: tuple[str, ...] = ()
    auth_servicer: tuple[object, Callable[[Unary], Behavior]] | None = None
    """The Auth servicer of a cluster with users, and the adapter for its methods."""

    def add_client_servicers(self, server: aio.Server) -> None:
        super().add_client_servicers(server)
        self.add_cluster_servicer(server)
        auth, adapt = self.auth_servicer or (AuthServicer(self.calls), self.calls.with_error_mapping)
        add_servicer(server, rpc_pb2.DESCRIPTOR.services_by_name["Auth"], auth, adapt)
        for service, servicer in (
            (v3lock_pb2.DESCRIPTOR.services_by_name["Lock"], LockServicer(self.calls, self._queues)),
            (v3election_pb2.DESCRIPTOR.services_by_name["Election"], ElectionServicer(self.calls, self._queues)),
        ):
            add_servicer(server, service, servicer, self.calls.with_error_mapping)

    def add_cluster_servicer(self, server: aio.Server) -> None:
        """Registers etcd's Cluster service, which a joining member calls before it has any state."""
        servicer = ClusterServicer(self.calls, self._random)
        add_servicer(server, rpc_pb2.DESCRIPTOR.services_by_name["Cluster"], servicer, self.calls.with_error_mapping)

    def background_tasks(self) -> tuple[Callable[[], Coroutine[None, None, None]], ...]:
        return (*super().background_tasks(), self.publish_attributes, self._queues.run)

    async def publish_attributes(self) -> None:
        """Publishes this member's name and client URLs, unless the member table already has them."""
        member = self.identity.member
        # Release 0.6 rejects membership changes unless each member has `knows_changes`.
        wanted = MemberAttributes(id=member.id, name=member.name, client_urls=self.client_urls, knows_changes=True)
        wanted.checks_writable_keys = self.calls.key_access is not None
        # The local table may be stale until this member has caught up.
        await self.catch_up()
        while self.machine.members.get(member.id) != merge_published_attributes(wanted, self.machine.members):
            try:
                await self.propose(commands.MEMBER_ATTRIBUTES, wanted)
            except ReplicaError as error:
                _log.info("failed to publish this member's attributes; retrying", extra={"reason": str(error)})
                await asyncio.sleep(RETRY_S)


SYSTEM_OPERATIONS_MAX = 512
"""The maximum operations per transaction in the system group, enough for an instance and all its checks."""


class SystemGroup(KvGroup):
    """The Raft group that stores the cluster's own metadata, such as the service registry."""

    group_id = 2

    def add_client_servicers(self, server: aio.Server) -> None:
        """Registers the gRPC servicers, which reject requests until the registry's keys have been migrated."""
        self.calls.refusal = NOT_MOVED
        super().add_client_servicers(server)
        self.add_leased_txn_servicer(server)


def add_lessor_servicer(server: aio.Server, groups: Iterable[KvGroup]) -> None:
    """Registers the lessor RPCs of these groups, which members use to forward lease requests."""
    add_LessorServicer_to_server(LessorServicer({group.group_id: group.lessor for group in groups}), server)
