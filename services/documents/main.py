"""Assembles the documents process: the catalog, the item shards, their background tasks and the APIs."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.endpoint import AwsEndpoint
from cluster.aws.regions import SEPARATE_REGIONS, Regions
from cluster.jobs import spawn_job
from cluster.pb.orrery.documents.v1 import documents_pb2
from cluster.pb.orrery.documents.v1.backups_pb2_grpc import add_BackupsServicer_to_server
from cluster.pb.orrery.documents.v1.documents_pb2_grpc import add_DocumentsServicer_to_server
from cluster.replica.split_policy import SplitPolicy
from cluster.replica.state import LocalReplicatedState
from cluster.service import Process
from cluster.service.placed import PlacedService
from net.http import Request, Response
from net.rpc.factories import RpcOptions
from runtime.clock_offset import Stage
from runtime.tasks import TaskScope
from services.documents.api.admin import AdminApi, BackupApi
from services.documents.api.dynamodb import LIMITS, DynamoDbApi
from services.documents.config import DocumentsConfig
from services.documents.execution.batching import WriteBatcher
from services.documents.execution.consistent_reads import ConsistentItemExecutor
from services.documents.execution.items import ItemExecutor
from services.documents.execution.leader import LeaderTasks
from services.documents.execution.space import ShardSpace
from services.documents.execution.store import Store
from services.documents.execution.tables import TableExecutor
from services.documents.execution.transactions import Coordinator
from services.documents.metrics import DocumentMetrics, ShardCollector, register_request_metrics
from services.documents.model import operations
from services.documents.permissions import PERMISSIONS
from services.documents.state.catalog import CATALOG_GROUP, Catalog
from services.documents.state.shard import ItemShard

ADMIN_MESSAGE_BYTES_MAX = 4 << 20
FIRST_SHARD_GROUP = 2
INITIAL_BOUNDARIES = (b"\x55", b"\xaa")
"""The routing keys that separate the three initial shards. They are part of the stored format."""


class DocumentsService(PlacedService[DocumentsConfig]):
    """The document store, which serves DynamoDB's API."""

    name = "documents"
    features = (SEPARATE_REGIONS,)
    established_features = ("stored-settings", "stream-origins", "unique-sequence-numbers")
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: DocumentsConfig) -> None:
        super().__init__(process, config)
        self._admin_port = process.grpc_port(
            config.documents.listen,
            [documents_pb2.DESCRIPTOR],
            options=RpcOptions(message_bytes_max=ADMIN_MESSAGE_BYTES_MAX),
        )
        self._has_started = asyncio.Event()

    async def open(self) -> None:
        await super().open()
        process = self.process
        section = self.config.documents
        catalog = await self.replicate(CATALOG_GROUP, Catalog())
        assert isinstance(catalog, LocalReplicatedState), "every member has a replica"
        policy = SplitPolicy(
            size_bytes_max=section.split_size_bytes,
            requests_per_s_max=section.split_requests_per_s,
            shards_max=section.shards_max,
        )
        shards = await self.replicate_ranges(
            FIRST_SHARD_GROUP, "items", ItemShard, boundaries=INITIAL_BOUNDARIES, policy=policy
        )
        self.store = Store(
            catalog,
            shards,
            process.clock_offset.shift_wall(self.retention_clock.skew_corrected),
            process.clock_offset.shift_wall(self.retention_clock),
            process.runtime.random,
            DocumentMetrics(process.metrics),
            lambda: self.full_disks.reject_reason,
            self.full_disks.deletion_reject_reason,
            Regions(self.config.aws.shared_regions, self.feature_gate.is_supported),
        )
        process.metrics.register(ShardCollector(shards))
        add_DocumentsServicer_to_server(AdminApi(self.store, self.identity, self._read_range), self._admin_port.server)
        add_BackupsServicer_to_server(BackupApi(self.store), self.internal_port.server)
        self._api = DynamoDbApi(
            process.pipeline,
            AwsAuthenticator(process, self.config.aws),
            self.store,
            process.budget,
            accepts_fault_rules=self.config.faults.enabled,
        )
        register_request_metrics(process.metrics, self._api.protocol)
        endpoint = AwsEndpoint(process, self.config, self.name, self._api, LIMITS, handler=self._handle)
        endpoint.listen(section.dynamodb_listen, inline=True, oversized_head_status=400)

    def _handle(self, request: Request) -> Response | Coroutine[Any, Any, Response]:
        return self._api.handle(request) if self._has_started.is_set() else self._handle_after_start(request)

    async def _handle_after_start(self, request: Request) -> Response:
        await self._has_started.wait()  # The ports open before the tasks start.
        result = self._api.handle(request)
        return result if isinstance(result, Response) else await result

    async def _read_range(self, read: operations.RangeRead) -> operations.Response:
        await self._has_started.wait()
        return await self._api.items.read_range(read)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        store = self.store
        batcher = WriteBatcher(store, scope)
        coordinator = Coordinator(store, scope)
        executor = ConsistentItemExecutor if self.process.dev.consistent_reads else ItemExecutor
        self._api.items = executor(store, batcher, coordinator)
        self._has_started.set()
        leader_tasks = LeaderTasks(store, batcher, coordinator, self.config.documents)
        self.process.clock_offset.on_advance(Stage.EXPIRY, leader_tasks.catch_up)
        scope.spawn(store.shards.run(), name="shards")
        scope.spawn(store.shards.run_on_leaders(leader_tasks.run), name="shard leaders")
        spawn_job(scope, "table changes", TableExecutor(store).run)
        space = ShardSpace(store, scope)
        reclaiming = self.space_reclaimer.run(store.shards, space.live_bytes, space.needs_compaction)
        scope.spawn(reclaiming, name="shard space")
