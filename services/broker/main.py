"""The broker process: creates and connects its components."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import cast

from cluster.aws.regions import SEPARATE_REGIONS
from cluster.jobs import Work, spawn_job
from cluster.membership.core import Status
from cluster.pb.orrery.broker.v1 import broker_pb2
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import (
    add_GroupsServicer_to_server,
    add_QueuesServicer_to_server,
    add_TopicsServicer_to_server,
)
from cluster.pb.orrery.broker.v1.segments_pb2_grpc import add_SegmentsServicer_to_server
from cluster.replica import ReadTimeout, ReplicaError, Replicated
from cluster.replica.commands import CommandRefused
from cluster.replica.engine_directory import open_or_rebuild
from cluster.replica.leadership_balance import LeadershipBalancer
from cluster.service import Process
from cluster.service.members import Member
from cluster.service.replicated import ReplicatedService
from cluster.telemetry import Check
from runtime.clock_offset import Stage
from runtime.open_files import connection_limit
from runtime.tasks import TaskScope
from services.broker.api.acls import AclApi
from services.broker.api.client_requests import KafkaOperations
from services.broker.api.configs import ConfigsApi
from services.broker.api.consumer_groups import ConsumerGroupsApi
from services.broker.api.faults.injection import KafkaFaults
from services.broker.api.fetch import FetchApi
from services.broker.api.group_offsets import GroupOffsetsApi
from services.broker.api.groups import GroupsApi
from services.broker.api.grpc.faults import BrokerFaultSupport
from services.broker.api.grpc.groups import GroupServicer
from services.broker.api.grpc.queues import QueueServicer
from services.broker.api.grpc.topics import TopicServicer
from services.broker.api.metadata import MetadataApi
from services.broker.api.offsets import OffsetsApi
from services.broker.api.port import KafkaPort
from services.broker.api.produce import ProduceApi
from services.broker.api.replicas import ReplicasApi
from services.broker.api.route import discover_routes
from services.broker.api.share_groups import ShareGroupsApi
from services.broker.api.sqs.denials import denial_warnings
from services.broker.api.sqs.port import add_sqs_port
from services.broker.api.topics import TopicsApi
from services.broker.api.transactions import TransactionsApi
from services.broker.broker_ids import BrokerIdMap
from services.broker.catalog import (
    CATALOG_GROUP,
    AssignBrokerId,
    BrokerRecord,
    Catalog,
    DecommissionBroker,
    RegisterBroker,
)
from services.broker.cleaning.cleaner import Cleaner
from services.broker.cleaning.compactor import Compactor
from services.broker.config import BrokerConfig
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.groups.stalls import StallDetector
from services.broker.handover import Handover
from services.broker.metrics import GroupMetrics, KafkaMetrics, TopicMetrics, TransactionMetrics
from services.broker.node import BrokerNode
from services.broker.permissions import PERMISSIONS
from services.broker.queues.commands import Queues
from services.broker.queues.service import RECEIVE_ATTEMPTS, QueueService
from services.broker.recovery import OffsetRecovery
from services.broker.shard.checkpoint import DamagedCheckpoint, PersistentShardMachine, ShardDisk
from services.broker.shard.machine import ShardSection, ShardSectionId, StructStateSection
from services.broker.shard.repair import SegmentRepairer
from services.broker.shard.segment_reconciler import LocalShardStorage, SegmentReconciler
from services.broker.shard.segment_transfer import CopyRateLimiter, SegmentFetcher, SegmentServer
from services.broker.shard.shard import DataShard, Shard, ShardState
from services.broker.spec import SPEC
from services.broker.topics.creation import min_isr_error
from services.broker.topics.placement import REPLICAS_MIN
from services.broker.transactions.coordinator import TransactionCoordinator
from services.broker.transfer_marker import TransferMarker
from storage.log import Segment

_log = logging.getLogger(__name__)

RETRY_S = 0.5
BARRIER_S = 10.0


class BrokerService(ReplicatedService[BrokerConfig]):
    """A broker: a replica of the catalog and of every shard, and the listeners."""

    name = "broker"
    features = (SEPARATE_REGIONS, RECEIVE_ATTEMPTS)
    established_features = (
        "queue-policies",
        "relocation-queue-id",
        "restore-dead-letters",
        "immediate-purge",
        "consumer-groups",
    )
    permissions = PERMISSIONS
    fixed_settings = SPEC.fixed_settings
    _node: BrokerNode | None = None
    _reconciler: SegmentReconciler
    _stalls: StallDetector | None = None

    def __init__(self, process: Process, config: BrokerConfig) -> None:
        super().__init__(process, config)
        self._local_shards: dict[int, LocalShardStorage] = {}
        self._tasks: dict[str, Callable[[], Coroutine[None, None, None]]] = {}
        """The tasks whose failure stops the process."""
        self._jobs: dict[str, Work] = {}
        self._copy_limiter = CopyRateLimiter(config.broker.copy_bytes_per_s)
        self._handover = cast("Handover | None", process.handover)

    def settings_for_last_group(self, group: int) -> Mapping[str, object]:
        return {"broker.shards": group - CATALOG_GROUP}

    async def open(self) -> None:
        await super().open()
        runtime = self.process.runtime
        if self._handover is not None:
            self.host.raft.last_used_term = self._handover.term
        catalog = Catalog()
        shards = []
        catalog_storage = await self._open_shard_storage(CATALOG_GROUP)
        queues = Queues(catalog_storage.disk.partitions)
        sections: dict[ShardSectionId, ShardSection] = {
            ShardSectionId.QUEUES: queues,
            ShardSectionId.CATALOG: StructStateSection(catalog),
        }
        catalog_shard = Shard(-1, await self._open_replica(CATALOG_GROUP, sections))
        for number in range(self.config.broker.shards):
            group = CATALOG_GROUP + 1 + number
            _, disk, fetcher = await self._open_shard_storage(group)
            state = ShardState(disk.partitions)
            replica = await self._open_replica(group, state.sections())
            shard = DataShard(number, replica, state)
            shards.append(shard)
            repair = SegmentRepairer(shard, disk, fetcher, may_rebuild=self.host.may_rebuild)
            self._tasks[f"compactor-{number}"] = Compactor(runtime, disk.store, disk.partitions).run
            self._tasks[f"repair-{number}"] = repair.run
        has_joined = bool(self.config.added_member_id)
        offset = self.process.clock_offset
        node = BrokerNode(
            member=self.identity.member.id,
            catalog=catalog,
            catalog_shard=catalog_shard,
            shards=shards,
            numbers=BrokerIdMap(self.identity, self.config.broker.cluster_token, catalog, has_joined=has_joined),
            clock=offset.shift(self.retention_clock.skew_corrected),
            random=runtime.random,
            agreed_clock=offset.shift(self.retention_clock),
            clock_offset_ms=lambda: int(offset.offset_s * 1000),
            seems_gone=self._is_failed_or_left,
            disk_full_reason=lambda: self.full_disks.reject_reason,
            topic_defaults=self.config.broker.default_topic_configs,
        )
        self._node = node
        offset_recovery = OffsetRecovery(node)

        async def before_serving() -> None:
            await offset_recovery.complete()
            if self._handover is not None:
                await self._handover.complete(node)

        for shard in shards:
            shard.before_serving = before_serving
        self._tasks |= {f"leadership-{shard.number}": shard.watch_leadership for shard in (catalog_shard, *shards)}
        self._add_apis(node)

    def _is_failed_or_left(self, name: str) -> bool:
        membership = self.process.presence.membership
        member = membership.member(name) if membership is not None else None
        return member is not None and member.status >= Status.FAILED

    def _add_apis(self, node: BrokerNode) -> None:
        transactions = TransactionCoordinator(node)
        local_shards = [storage for group, storage in self._local_shards.items() if group != CATALOG_GROUP]
        reconciler = SegmentReconciler(node, local_shards, self.channel)
        self._reconciler = reconciler
        disks = {group: storage.disk for group, storage in self._local_shards.items()}
        segments = SegmentServer(
            disks, transactions.hold_for_backup, TransferMarker(node).read, reconciler.report_stored_logs
        )
        add_SegmentsServicer_to_server(segments, self.internal_port.server)
        group_settings = GroupSettings(
            initial_delay_ms=self.config.broker.group_delay_ms,
            consumer_session_timeout_ms=self.config.broker.consumer_session_timeout_ms,
            retention_ms=self.config.broker.offsets_retention_hours * 3_600_000,
        )
        groups = GroupCoordinator(node, group_settings)
        stalls = self._stalls = StallDetector(node, groups)
        GroupMetrics(self.process.metrics, node, groups, stalls)
        queue_service = QueueService(
            node,
            self.feature_gate.is_supported,
            immediate_purge=self.process.dev.immediate_purge,
            shared_regions=self.config.aws.shared_regions,
        )
        TopicMetrics(self.process.metrics, node)
        TransactionMetrics(self.process.metrics, transactions)
        if self.config.broker.auto_leader_rebalance:
            balancer = LeadershipBalancer(node.leader_preferences, self.process.runtime.clock, self.full_disks.members)
            self._jobs["leader balancing"] = balancer.run
        cleaner = Cleaner(node, reconciler.query_incomplete_logs)
        self._jobs |= {"log cleaner": cleaner.run, "stall detection": stalls.run}
        self._tasks |= {
            "groups": groups.run,
            "holdings": reconciler.run,
            "queues": queue_service.run,
            "transactions": transactions.run,
        }
        offset = self.process.clock_offset
        for stage in (Stage.BEFORE, Stage.EXPIRY):
            for handler in (transactions.catch_up, groups.catch_up, queue_service.catch_up):
                offset.on_advance(stage, handler)
        # An open transaction keeps its records, so the cleaner follows the aborts.
        offset.on_advance(Stage.BEFORE, cleaner.clean)
        offset.on_advance(Stage.CONSEQUENCES, cleaner.clean)
        self._add_kafka_ports(node, groups, transactions)
        self._add_grpc_port(node, groups, queue_service)
        if self.config.broker.sqs_listen:
            add_sqs_port(self.process, self.config, node, queue_service)

    def _add_kafka_ports(
        self, node: BrokerNode, groups: GroupCoordinator, transactions: TransactionCoordinator
    ) -> None:
        produce = ProduceApi(node)
        apis = (
            AclApi(),
            ConfigsApi(node, self.config.broker),
            ConsumerGroupsApi(node, groups),
            FetchApi(node, self.process.budget),
            GroupOffsetsApi(node, groups),
            GroupsApi(node, groups),
            MetadataApi(node, self.config.broker, self.config.broker.cluster_token),
            OffsetsApi(node),
            produce,
            ReplicasApi(node, self.config.data_dir, self._reconciler.query_incomplete_logs),
            ShareGroupsApi(),
            TopicsApi(node, self.config.broker),
            TransactionsApi(node, transactions),
        )
        routes = [route for api in apis for route in discover_routes(api)]
        new_session = None
        if self.process.users is not None:
            from services.broker.security.routes import protect_routes  # Only a cluster with users loads this module.

            routes, new_session = protect_routes(routes, node, self.process.users)
        operations = KafkaOperations(self.process.pipeline, [route.request for route in routes], node.catalog)
        KafkaMetrics(self.process.metrics, produce.errors)
        faults = KafkaFaults(operations, produce, groups)
        for name, listen in (("clients", self.config.broker.listen), ("outside", self.config.broker.outside_listen)):
            if listen:
                port = KafkaPort(
                    self.process.net,
                    listen,
                    name,
                    routes,
                    operations,
                    frame_max=self.config.broker.request_bytes_max,
                    idle_s_max=self.config.broker.connections_idle_s_max,
                    connections_max=connection_limit(),
                    new_session=new_session,
                    published_address_file=self.config.broker.published_address_file,
                    with_faults=faults.wrap,
                )
                self.process.ports.append(port)

    def _add_grpc_port(self, node: BrokerNode, groups: GroupCoordinator, queue_service: QueueService) -> None:
        self.process.pipeline.protocol("grpc").fault_support = BrokerFaultSupport(node.now_ms)
        server = self.process.grpc_port(self.config.broker.grpc_listen, [broker_pb2.DESCRIPTOR]).server
        add_QueuesServicer_to_server(QueueServicer(queue_service, node), server)
        topics = TopicServicer(node, default_partitions=self.config.broker.default_partitions)
        add_TopicsServicer_to_server(topics, server)
        add_GroupsServicer_to_server(GroupServicer(node, groups), server)

    async def _open_shard_storage(self, group: int) -> LocalShardStorage:

        async def read_from_peer(log: str, segment: Segment, position: int, length: int) -> bytes:
            return await fetcher.read_range(log, segment, position, length)

        async def open_disk(keep: bool) -> ShardDisk:
            disk = self.process.runtime.disk
            return await ShardDisk.open(disk, f"shards/{group}", keep=keep, elsewhere=read_from_peer)

        def peer_ids() -> list[int]:
            return [member.id for member in self.identity.others]

        disk = await open_or_rebuild(
            open_disk,
            keep=self.host.raft.has_recovered_group(group),
            replaceable=self.host.may_rebuild,
            damages=(DamagedCheckpoint,),
        )
        self.durable_states.append(disk)
        fetcher = SegmentFetcher(self.channel, peer_ids, group, disk, self._copy_limiter)
        local_shard = self._local_shards[group] = LocalShardStorage(group, disk, fetcher)
        return local_shard

    async def _open_replica(self, group: int, sections: Mapping[ShardSectionId, ShardSection]) -> Replicated[object]:
        _, disk, fetcher = self._local_shards[group]
        machine = PersistentShardMachine(disk, sections, self.identity.member.id, fetcher.copy)
        replica = await self.host.open_replica(group, machine, disk)
        # Only a shard's leader serves fetches.
        disk.store.expect_reads_while(lambda: replica.leadership.is_self)
        return replica

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        if self._node is not None:
            for name, task in self._tasks.items():
                scope.spawn(task(), name=name)
            for name, job in self._jobs.items():
                spawn_job(scope, name, job)
            spawn_job(scope, "broker registration", partial(self._register_broker, self._node))

    async def _register_broker(self, node: BrokerNode) -> None:
        """Registers this broker's advertised addresses in the catalog, retrying until it succeeds."""
        section = self.config.broker
        addresses = {"clients": self.config.endpoints["kafka"]}
        if section.outside_listen:
            addresses["outside"] = section.outside_advertise or section.outside_listen
        while True:
            try:
                if not node.id:
                    await self._obtain_broker_id(node)
                await node.catalog_shard.read_barrier()
                record = BrokerRecord(node.id, self.config.node, addresses)
                if node.catalog.brokers.get(node.id) != record or node.id in node.catalog.leaving:
                    await node.catalog_shard.propose(RegisterBroker(record))
                return
            except ReplicaError as error:
                _log.info("cannot register this broker yet; retrying", extra={"reason": str(error)})
                await asyncio.sleep(RETRY_S)

    async def _obtain_broker_id(self, node: BrokerNode) -> None:
        """Obtains a broker ID, which makes this broker visible to clients.

        Raises ReplicaError unless this member has caught up and is a voter.
        """
        member_id = self.identity.member.id
        replicas = self.host.replicas
        for replica in replicas.values():
            # The barrier completes once all committed entries are applied here and the segments are copied.
            await replica.read_barrier(timeout_s=BARRIER_S)
            if member_id not in replica.configuration.voters:
                raise ReadTimeout("this broker is not a voter yet")
        members = replicas[CATALOG_GROUP].members
        await node.catalog_shard.propose(AssignBrokerId(member_id, len(members.present) + len(members.removed)))

    async def still_needed(self, member: Member) -> str:
        """Returns why `member` cannot be removed yet, or "" once the remaining brokers have all their records.

        Raises CommandRefused if too few brokers would remain for a topic's configuration, and ReplicaError.
        """
        node = self._node
        assert node is not None, "the replicas must be open before a removal is checked"
        await node.catalog_shard.read_barrier()
        broker_ids = node.numbers()
        remaining = [other for other in self.identity.members if other.id != member.id]
        for topic in node.catalog.topics.values():
            if reason := min_isr_error(len(remaining), topic.configs):
                raise CommandRefused(
                    "TooFewLeft", f"topic {topic.name} needs more brokers than would be left: {reason}"
                )
        if member.id in broker_ids and len(remaining) >= REPLICAS_MIN:
            broker_id = broker_ids[member.id]
            if broker_id not in node.catalog.leaving:
                await node.catalog_shard.propose(DecommissionBroker(broker_id))
        incomplete_logs = await self._reconciler.query_incomplete_logs()
        complete_brokers = {broker for broker, logs in incomplete_logs.items() if not logs}
        behind = [other.name for other in remaining if broker_ids.get(other.id) not in complete_brokers]
        return f"{', '.join(behind)} must have all records first" if behind else ""

    def hand_over(self) -> Handover:
        assert self._node is not None
        ports = [port for port in self.process.ports if isinstance(port, KafkaPort)]
        client_ids = {client_id for port in ports for client_id in port.member_client_ids()}
        return Handover(self._node, client_ids)

    def checks(self) -> list[Check]:
        node = self._node
        if node is None:
            return []
        if self._handover is not None and not self._handover.is_complete:
            return [Check("started", False, "a snapshot is being restored")]
        return [*super().checks(), self._registration_check(node.id in node.catalog.brokers)]

    @staticmethod
    def _registration_check(is_listed: bool) -> Check:
        return Check("registered", is_listed, "" if is_listed else "waiting for the catalog to list this broker")

    def notices(self) -> list[str]:
        notices = list(super().notices())
        if self._stalls is not None:
            notices += self._stalls.stall_warnings()
        if self._node is not None and self.process.users is not None:
            queues = {name: queue for shard in self._node.shards for name, queue in shard.queues.queues.items()}
            notices += denial_warnings(queues)
        return notices
