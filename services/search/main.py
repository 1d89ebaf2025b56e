"""Assembles the search process: the catalog, the document groups, the feeder and the APIs."""

import asyncio
from math import inf

from cluster.jobs import spawn_job
from cluster.pb.orrery.search.v1 import search_pb2
from cluster.replica.state import LocalReplicatedState
from cluster.service import Process
from cluster.service.placed import PlacedService
from net.http import HttpLimits
from runtime import Disk
from runtime.real import RealDisk
from runtime.real.interrupts import interrupt_overdue_steps
from runtime.real.resident_memory import ResidentMemory
from runtime.tasks import TaskScope
from services.search.api.admin import AdminApi
from services.search.api.cat import CatApi
from services.search.api.cluster import ClusterApi
from services.search.api.data_routes import add_data_routes
from services.search.api.indexes import IndexApi
from services.search.api.maintenance import MaintenanceApi
from services.search.api.rest import BODY_BYTES_MAX, RestApi
from services.search.api.stats import StatsApi
from services.search.api.templates import KINDS, TemplateApi
from services.search.catalog.cluster_settings import default_cluster_settings
from services.search.catalog.model import Catalog
from services.search.catalog.store import INDEX_FORMAT_3, CatalogStore
from services.search.config import SearchConfig
from services.search.coordinator.holders import Holders
from services.search.coordinator.local_searches import LocalSearches
from services.search.coordinator.nodes import Nodes
from services.search.coordinator.searches import Searches
from services.search.engine.interface import SearchIndexes
from services.search.engine.real.index import TantivyIndexes
from services.search.indexing.feeder import Feeder
from services.search.indexing.refresh_points import RefreshPoints
from services.search.indexing.throttle import WriteThrottle
from services.search.mapping.patterns import evict_compiled_patterns
from services.search.metrics import SearchMetrics
from services.search.peers import Peers
from services.search.permissions import PERMISSIONS
from services.search.result_size import NODE_BYTES_MAX, NodeMemory
from services.search.store.collector import Collector
from services.search.store.documents import DocumentStore
from services.search.store.record_reads import RecordReads
from services.search.store.records import GROUPS, Records
from storage.lsm.options import LsmOptions

CATALOG_GROUP = 1
FIRST_DOCUMENT_GROUP = 2
HTTP_LIMITS = HttpLimits(body_bytes_max=BODY_BYTES_MAX, buffered_bytes_max=NODE_BYTES_MAX, idle_s_max=300.0)
EXPIRY_INTERVAL_S = 10.0
ENGINE_BUDGET = LsmOptions(
    memtable_bytes_max=48 << 20,
    block_cache_bytes=16 << 20,
    row_cache_bytes=0,
    level1_bytes=64 << 20,
    table_bytes_max=16 << 20,
    block_bytes=16 << 10,  # A block of the default size holds only a few documents.
    quiet_s=60.0,  # The default would take the seconds between two flushes of a bulk load for idle time.
)


def create_indexes(disk: Disk, timeout_s: float = inf) -> SearchIndexes:
    """Returns tantivy's indexes on a real disk, and simulated indexes on a simulated disk.

    Raises TypeError for any other disk, such as a wrapper: tantivy opens its own files, and would bypass it.
    """
    if isinstance(disk, RealDisk):
        return TantivyIndexes(disk.resolve, timeout_s)
    # Imported lazily: production nodes do not load the simulator.
    from runtime.sim import SimDisk
    from services.search.engine.simulated import SimulatedIndexes

    if not isinstance(disk, SimDisk):
        raise TypeError(f"search indexes require a RealDisk or a SimDisk, not a {type(disk).__name__}")
    return SimulatedIndexes(disk)


def _create_node_memory(process: Process, resident_bytes_max: int) -> NodeMemory:
    """Returns the node's memory budget. A simulated node ignores resident memory, so that its runs are repeatable."""
    if not isinstance(process.disk, RealDisk):
        return NodeMemory(process.budget, process.internal_budget)
    resident = ResidentMemory(resident_bytes_max)
    return NodeMemory(process.budget, process.internal_budget, is_exhausted=resident.is_exhausted)


class SearchService(PlacedService[SearchConfig]):
    """The service that stores documents and searches them."""

    name = "search"
    features = (INDEX_FORMAT_3,)
    established_features = ("index-format-2", "unimplemented-parts")
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: SearchConfig) -> None:
        super().__init__(process, config, ENGINE_BUDGET)
        self._timeout_s = config.search.timeout_ms / 1000
        self._indexes = create_indexes(process.disk, self._timeout_s)
        self._metrics = SearchMetrics(process.metrics)
        self.rest = RestApi(
            process.pipeline,
            _create_node_memory(process, config.search.memory_bytes_max),
            process.runtime.clock.wall_s,
            elasticsearch_clients=config.search.elasticsearch_clients,
        )
        self._port = process.grpc_port(
            config.search.listen, [search_pb2.DESCRIPTOR], rest=(self.rest, HTTP_LIMITS), checks_host=True
        )
        self.feeder: Feeder | None = None
        """None until `open` has created it."""

    async def open(self) -> None:
        await super().open()
        catalog_state = await self.replicate(CATALOG_GROUP, Catalog())
        assert isinstance(catalog_state, LocalReplicatedState)  # Every node has a replica of the catalog.
        self.catalog = CatalogStore(
            catalog_state,
            self.process.runtime,
            self.full_disks,
            self.feature_gate,
            self.rest.memory,
            cluster_defaults=default_cluster_settings(requires_index_names=self.config.search.requires_index_names),
        )
        self.groups = await self.replicate_shards(FIRST_DOCUMENT_GROUP, "documents", Records, GROUPS)
        self.groups.measure = lambda group: group.state.live_bytes()
        self.feeder = Feeder(
            self.process.runtime, self._indexes, self.catalog, self.groups, self.free_space, self._metrics
        )
        self.groups.is_warming_up = self.feeder.is_warming_up
        await self.feeder.remove_unconfirmed_indexes()
        self._create_request_handlers(self.feeder)

    def _create_request_handlers(self, feeder: Feeder) -> None:
        """Creates the components that serve documents and searches, and registers all routes."""
        runtime = self.process.runtime
        catalog = self.catalog
        memory = self.rest.memory
        assert self.routing is not None
        reads = RecordReads(self.groups)
        peers = Peers(self.identity, self.channel, runtime.random)
        peers.register_rpc(self.internal_port.server)
        holders = Holders(peers, self.groups, self.routing.router)
        started_ms = int(runtime.clock.wall_s() * 1000)
        self._refresh_points = RefreshPoints(self.process.pipeline, feeder, started_ms)
        throttle = WriteThrottle(feeder, holders)
        documents = DocumentStore(catalog, reads, throttle.wait, runtime.random, self._refresh_points, memory=memory)
        self.local_searches = LocalSearches(
            runtime.clock.monotonic_s,
            self._indexes,
            catalog,
            reads,
            feeder,
            peers=peers,
            memory=memory,
            timeout_s=self._timeout_s,
        )
        self.searches = Searches(
            runtime,
            self._indexes,
            catalog,
            documents,
            feeder,
            local=self.local_searches,
            holders=holders,
            metrics=self._metrics,
            memory=memory,
            timeout_s=self._timeout_s,
            exact_deletions=self.config.search.exact_deletions,
            keep_alive_clock=self.process.clock_offset.shift(runtime.clock),
        )
        AdminApi(catalog, reads, feeder).register(self._port.server)
        add_data_routes(self.rest, catalog, documents, self.searches)
        self._add_cluster_routes(documents, reads, feeder, holders)

    def _add_cluster_routes(
        self, documents: DocumentStore, reads: RecordReads, feeder: Feeder, holders: Holders
    ) -> None:
        catalog = self.catalog
        address = self.config.search.advertise or self.config.search.listen
        nodes = Nodes(
            self.identity,
            self.channel,
            self.groups,
            lambda: self.host.replicas[CATALOG_GROUP].leadership.leader,
            address,
            disk=self.process.disk,
        )
        nodes.register_rpc(self.internal_port.server)
        # Each constructor adds its routes to `self.rest`.
        IndexApi(self.rest, catalog)
        MaintenanceApi(self.rest, catalog, documents, reads)
        cluster = ClusterApi(self.rest, catalog, nodes)
        StatsApi(self.rest, catalog, reads, feeder, nodes=nodes, cluster=cluster, holders=holders)
        CatApi(self.rest, catalog, reads, nodes)
        for kind in KINDS:
            TemplateApi(self.rest, catalog, kind)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        assert self.feeder is not None
        collector = Collector(self.catalog, self.groups)
        scope.spawn(self.groups.run(), name="documents")
        scope.spawn(self.groups.run_on_leaders(collector.collect_deleted, "index deletion"), name="deleted indexes")
        scope.spawn(self.groups.run_on_leaders(collector.purge_tombstones, "tombstone removal"), name="tombstones")
        spawn_job(scope, "feeder", self.feeder.run)
        spawn_job(scope, "scroll expiry", self._expire_scrolls)
        scope.spawn(self._interrupt_overdue_steps(), name="time limits")
        scope.spawn(self.feeder.release_memory(), name="idle memory")
        scope.spawn(self.searches.rounds.run(), name="read rounds")
        scope.spawn(self.searches.tasks.run(), name="search tasks")
        spawn_job(scope, "index scrub", self.feeder.scrub)
        scope.spawn(self.space_reclaimer.run(self.groups, self.groups.measure), name="shard space")

    async def close(self) -> None:
        if self.feeder is not None:
            await self.feeder.close()
        self._indexes.close()
        await super().close()

    async def _interrupt_overdue_steps(self) -> None:
        """Enforces the time limits of steps that check no deadline. Runs until cancelled."""
        with self.process.runtime.pulse(interrupt_overdue_steps):
            await asyncio.Event().wait()

    async def _expire_scrolls(self) -> None:
        """Frees expired scrolls and other unused memory periodically. Runs until cancelled."""
        while True:
            await asyncio.sleep(EXPIRY_INTERVAL_S)
            await self.searches.expire_scrolls()
            self._refresh_points.release_unused(await self.catalog.read(fresh=False))
            if self.rest.memory.is_exhausted():
                evict_compiled_patterns()
