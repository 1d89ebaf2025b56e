"""Drives the state machine of `roles.py`: turns log entries and Raft notifications into events; executes actions."""

import asyncio
import logging
from collections.abc import Callable
from typing import Protocol, assert_never

from cluster.jobs import spawn_job
from cluster.replica import Command, Replica, ReplicaError
from cluster.replica.commands import encode
from runtime import Runtime
from runtime.tasks import TaskScope, wait_for_event
from runtime.timers import aligned_delay_s
from services.cache.config import CacheConfig
from services.cache.isolation.isolation import NetworkPartitionMode
from services.cache.isolation.merging import MergeOffer
from services.cache.isolation.offline_log import OfflineLog
from services.cache.replication.consistency import ConsistencyCheck, PrimaryDigests
from services.cache.replication.delegate import DelegatedShardHolder
from services.cache.replication.delegator import ShardDelegator
from services.cache.replication.forwarder import CommandForwarder, ForwardedCommand, ForwardedReply, SetPubSubInterest
from services.cache.replication.journal import Journal
from services.cache.replication.primary import PrimaryRole
from services.cache.replication.replica_acks import ReplicaAcks
from services.cache.replication.roles import Action, Event, Role
from services.cache.replication.shards import ServedShards
from services.cache.replication.state import (
    AnnounceAddresses,
    BeginEpoch,
    CacheState,
    Effects,
    RecallShards,
    ReclaimShards,
    RevokeDelegation,
)
from services.cache.server.topology import Topology

POLL_INTERVAL_S = 0.5
ANNOUNCED_POLL_INTERVAL_S = 1.0
ANNOUNCE_S_MAX = 5.0


_log = logging.getLogger(__name__)


class ClientFrontend(Protocol):
    """The client-facing side of the process."""

    topology: Topology

    def disconnect_clients(self) -> None:
        """Closes the client connections that only the primary can serve, including proxied ones."""

    def disconnect_cluster_clients(self) -> None:
        """Closes the connections in cluster mode."""

    def on_topology_changed(self) -> None:
        """Called when the primary or a member's address may have changed."""


class Coordinator:
    """Owns the replication components. Every change of this node's role goes through `dispatch`."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        frontend: ClientFrontend,
        offline_log: OfflineLog,
        runtime: Runtime,
        config: CacheConfig,
        *,
        take_snapshot: Callable[[], None],
        relay_address: str,
    ) -> None:
        self._state = state
        self._replica = replica
        self._frontend = frontend
        self._addresses = {
            "redis": config.advertised_address("client"),
            "sentinel": config.advertised_address("sentinel"),
            "cluster": config.advertised_address("cluster"),
            "features": "hash-field-expiration",  # Release 0.6 disables what a member does not report.
        }
        clock = runtime.clock
        dispatch = self.dispatch
        section = config.cache
        election_s = section.election_ms / 1000
        is_merge_enabled = section.isolated == "merge"
        answers_alone = section.acknowledge == "one"
        self.journal = journal = Journal(
            state, replica, clock, take_snapshot, dispatch, election_s=election_s, answers_alone=answers_alone
        )
        self.shards = ServedShards(state)
        self.delegate = DelegatedShardHolder(state, replica, journal, self.shards, runtime.random, dispatch)
        self.primary = PrimaryRole(state, replica, journal, self.delegate, address=relay_address)
        lend_at = 0 if is_merge_enabled else section.lend_at
        self._delegator = ShardDelegator(
            state, replica, journal, self.shards, clock, lend_at=lend_at, election_s=election_s
        )
        after_s = section.isolated_after_ms / 1000 if is_merge_enabled else None
        self.isolation = NetworkPartitionMode(
            state, replica, self.primary, journal, offline_log, clock, dispatch, after_s=after_s
        )
        self.consistency = ConsistencyCheck(state, replica, journal, clock, self._is_alive, dispatch)
        self.forwarder = CommandForwarder(state, replica, journal, frontend.topology, runtime.random)
        state.node.replica_acks = ReplicaAcks(replica, journal.call_when_replicated)
        state.notify = self._on_applied
        replica.on_leadership(lambda _: dispatch(Event.LEADERSHIP_CHANGED))
        self._leadership_changed = asyncio.Event()
        replica.on_leadership(lambda _: self._leadership_changed.set())

    # ---- events and actions

    def dispatch(self, event: Event, stream: int = 0) -> None:
        roles = self._state.roles
        before = roles.role
        actions = roles.handle(event, stream, has_unproposed=self.journal.has_unproposed_writes)
        if roles.role is not before:
            change = {"role": roles.role.name.lower(), "cause": event.name.lower(), "epoch": self._state.epoch}
            _log.info("the replication role changed", extra=change)
        for action in actions:
            self._execute_action(action)
        self.shards.refresh()

    def _execute_action(self, action: Action) -> None:
        match action:
            case Action.OPEN_JOURNAL:
                self.journal.open()
            case Action.PAUSE_JOURNAL:
                self.journal.pause()
            case Action.RESUME_JOURNAL:
                self.journal.resume()
            case Action.CLOSE_JOURNAL | Action.ABORT_JOURNAL:
                has_sent_replies = self.journal.close(releases=action is Action.CLOSE_JOURNAL)
                if not has_sent_replies:
                    self._frontend.disconnect_cluster_clients()
                    self.forwarder.cancel_blocked_commands()
            case Action.OPEN_OFFLINE_LOG | Action.CLOSE_OFFLINE_LOG:
                self._frontend.disconnect_clients()
                self._frontend.disconnect_cluster_clients()
                self.shards.refresh()  # Opening replays the offline log, which needs all shards.
                if action is Action.OPEN_OFFLINE_LOG:
                    self.isolation.start()
                else:
                    self.isolation.stop()
            case Action.DISCONNECT_CLIENTS:
                self._frontend.disconnect_clients()
            case Action.REQUEST_EPOCH:
                self.primary.propose_new_epoch()
            case Action.NEW_INCARNATION:
                self.delegate.rotate_incarnation()
            case Action.REBUILD:
                self._replica.rebuild()
            case _:
                assert_never(action)

    def _on_applied(self, entry: Command[CacheState, object] | Event) -> None:
        """Handles a log entry that has just been applied, or an event that the replicated state reports."""
        match entry:
            case Effects():
                if entry.merged is not None:
                    self.isolation.on_merge_committed()
                if entry.is_mark and entry.epoch != self._state.roles.stream:
                    self.consistency.compute_digests((entry.epoch, entry.number))
                if entry.moved is not None:
                    self._on_delegations_changed()
            case BeginEpoch():
                self._on_epoch_began(entry.epoch)
            case Event():
                self.dispatch(entry)
                if entry is Event.RESTORED:
                    self._frontend.on_topology_changed()
                    self._on_delegations_changed()
            case AnnounceAddresses():
                self._frontend.on_topology_changed()
            case RevokeDelegation() | ReclaimShards() | SetPubSubInterest():
                self._on_delegations_changed()
            case RecallShards():
                self.delegate.return_shards(entry.shards)
            case ForwardedCommand():
                self.forwarder.execute(entry)
            case ForwardedReply():
                self.forwarder.on_reply(entry)
            case MergeOffer():
                self.isolation.merge_offline_entries(entry)
            case PrimaryDigests():
                self.consistency.on_primary_digests(entry)

    def _on_epoch_began(self, epoch: int) -> None:
        self.dispatch(Event.EPOCH_BEGAN)
        # A node that rebuilds now applies this entry again afterward, and starts the epoch then.
        is_requested = epoch == self.primary.requested_epoch and self._replica.leadership.is_self
        if is_requested and self._state.roles.role is Role.REPLICA:
            self.primary.requested_epoch = 0
            self.dispatch(Event.EPOCH_GRANTED, epoch)
        self._frontend.on_topology_changed()
        self._on_delegations_changed()

    def _on_delegations_changed(self) -> None:
        self.delegate.reconcile()
        self.shards.refresh()
        self.shards.retry_waiting_commands()
        self.forwarder.fail_if_epoch_changed()

    def _is_alive(self, member: int) -> bool:
        endpoint = self._frontend.topology.endpoint(member, "redis")
        return member in self._replica.current_and_pending_members and endpoint is not None and endpoint.is_alive

    # ---- life cycle

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self.isolation.run(), name="isolation")
        spawn_job(scope, "consistency check", self.consistency.run)
        scope.spawn(self._announce_loop(), name="announcement")
        scope.spawn(self.delegate.run(), name="delegate")
        spawn_job(scope, "slot delegation", self._delegator.run)
        scope.spawn(self.forwarder.run(), name="forwarder")

    async def _announce_loop(self) -> None:
        while True:
            self._leadership_changed.clear()
            await self._announce_addresses(ANNOUNCE_S_MAX)
            if self._unannounced():
                await wait_for_event(self._leadership_changed, aligned_delay_s(POLL_INTERVAL_S))
            else:
                await asyncio.sleep(aligned_delay_s(ANNOUNCED_POLL_INTERVAL_S))

    def knows_addresses(self) -> bool:
        """Returns whether the addresses of this node and the primary are known. Sentinel and Cluster need them."""
        announced = self._state.addresses
        local_addresses = announced.get(self._replica.member_id, {})
        return self._state.primary in announced and local_addresses.get("redis") == self._addresses["redis"]

    def _unannounced(self) -> AnnounceAddresses | None:
        """Returns the command that publishes this node's addresses and status, unless the replicated state has them."""
        state = self._state
        member = self._replica.member_id
        current = self._addresses, self.delegate.incarnation, self.consistency.needs_repair
        announced = state.addresses.get(member), state.incarnations.get(member), member in state.repair_queue
        return None if announced == current else AnnounceAddresses(member, *current)

    async def _announce_addresses(self, timeout_s: float) -> None:
        """Publishes this node's addresses and status unless the replicated state has them."""
        command = self._unannounced()
        if command and self._replica.leadership.leader:
            try:
                await self._replica.propose(encode(command), timeout_s=timeout_s)
            except ReplicaError as error:
                _log.info("cannot announce this node's addresses yet", extra={"reason": str(error)})

    async def stop_accepting_shards(self) -> None:
        self.delegate.incarnation = 0
        await self._announce_addresses(POLL_INTERVAL_S)

    async def step_down(self) -> None:
        """Drains pending replies and gives up the primary role, so that another node can take over."""
        await self.primary.drain()
        self.dispatch(Event.STEP_DOWN)
