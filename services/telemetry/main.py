"""Assembles the telemetry process: one Raft group per signal, and client ports that all serve the same APIs."""

from ipaddress import ip_network

from cluster.jobs import spawn_job
from cluster.pb.orrery.telemetry.v1 import rules_pb2, telemetry_pb2
from cluster.pipeline.grpc_calls import name_grpc_method
from cluster.pipeline.permissions import READ
from cluster.pipeline.rest import RestDispatcher
from cluster.replica.state import LocalReplicatedState, StateReplica
from cluster.service import Process
from cluster.service.json_api import http_limits_for_json
from cluster.service.sharded import ShardedService
from net.bearer import as_internal, with_token
from net.rpc.factories import RpcOptions
from net.security.egress_filter import EgressFilterNet
from runtime.tasks import TaskScope
from services.telemetry.api.admin import TelemetryApi
from services.telemetry.api.dropped import DroppedDataReport
from services.telemetry.api.health import HealthApi
from services.telemetry.api.jaeger import JaegerApi
from services.telemetry.api.otlp import REQUEST_BYTES_MAX, SERVICES, Ingest, OtlpReceiver
from services.telemetry.api.prometheus import PrometheusApi
from services.telemetry.api.remote_write import RemoteWriteApi
from services.telemetry.api.rules import RulesApi
from services.telemetry.api.targets import TargetsApi
from services.telemetry.config import TelemetryConfig
from services.telemetry.drops import DropCounters
from services.telemetry.permissions import PERMISSIONS
from services.telemetry.promql import Engine
from services.telemetry.records.state import BatchStoreState
from services.telemetry.records.store import LOGS, TRACES, RecordStore, StoreMetrics
from services.telemetry.rules.catalog import RuleCatalog
from services.telemetry.rules.manager import RuleManager
from services.telemetry.rules.state import RulesState
from services.telemetry.scrape.scraper import JOB_NAME, Scraper
from services.telemetry.tsdb.machine import TsdbMachine
from services.telemetry.tsdb.state import TsdbState
from services.telemetry.tsdb.store import TimeSeriesStore
from storage.lsm.options import LsmOptions

RULES_GROUP = 1
METRICS_GROUP = 2
TRACES_GROUP = 3
LOGS_GROUP = 4
"""The IDs of the Raft groups. RULES_GROUP also holds the member table, so it must be opened first."""
ENGINE_OPTIONS = LsmOptions(
    memtable_bytes_max=24 << 20,
    block_cache_bytes=8 << 20,
    row_cache_bytes=0,
    level1_bytes=64 << 20,
    table_bytes_max=16 << 20,
)
"""The LSM engine options. The memory limits apply to the three on-disk Raft groups together."""


class TelemetryService(ShardedService[TelemetryConfig]):
    """The service that stores and queries traces, logs and metrics, and evaluates rules."""

    name = "telemetry"
    established_features = ("otlp-series-owners", "native-histograms", "rule-templates")
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: TelemetryConfig) -> None:
        super().__init__(process, config, ENGINE_OPTIONS)
        self.rest = RestDispatcher(process.pipeline.protocol("prometheus"), READ)
        self.client_ports = [
            process.grpc_port(
                address,
                [telemetry_pb2.DESCRIPTOR, rules_pb2.DESCRIPTOR, *(service.file for service in SERVICES.values())],
                options=RpcOptions(message_bytes_max=REQUEST_BYTES_MAX, prefers_http2=True),
                rest=(self.rest, http_limits_for_json(REQUEST_BYTES_MAX)),
                checks_host=True,
                allowed_origins=config.telemetry.allowed_origins,
            )
            for address in config.telemetry.client_addresses
        ]
        self.drops = DropCounters(process.runtime.clock, process.metrics)
        process.pipeline.install(self.drops)
        self.otlp_stores: dict[str, Ingest] = {}
        """The store that ingests each OTLP signal, by signal name. It is empty until `open` runs."""

    @staticmethod
    def name_grpc_method(path: str) -> tuple[str, str]:
        protocol, operation = name_grpc_method(path)
        return "otlp" if path.startswith("/opentelemetry.") else protocol, operation

    async def open(self) -> None:
        catalog = RuleCatalog(self.config.rules)
        await catalog.load()  # An invalid rule file stops the process before it opens any data.
        await super().open()
        rules = await self.replicate(RULES_GROUP, RulesState())
        assert isinstance(rules, LocalReplicatedState), "every member has a replica"
        await self._open_metrics()
        self._open_rules(rules.shards[0], catalog)
        await self._open_traces_and_logs()
        self._receiver = receiver = OtlpReceiver(self.otlp_stores, self.process.metrics)
        receiver.add_routes(self.rest)
        for port in self.client_ports:
            receiver.register(port.server)
        HealthApi(self._unready_reasons).add_routes(self.rest)

    def _unready_reasons(self) -> list[str]:
        reasons = [check.detail or check.name for check in self.checks() if not check.ok]
        if self.process.redirect_reason:
            reasons.append(self.process.redirect_reason)
        if self._api.is_draining:
            reasons.append("the process is shutting down")
        return reasons

    async def _open_metrics(self) -> None:
        clock = self.retention_clock.skew_corrected
        self._series = await self.replicate_shards(METRICS_GROUP, "metrics", TsdbState, make_machine=TsdbMachine)
        self.tsdb = TimeSeriesStore(
            self._series.shards[0],
            self.config.tsdb,
            clock=clock,
            retention_clock=self.retention_clock,
            reject_reason=lambda: self.full_disks.reject_reason,
            registry=self.process.metrics,
            update_clock=self.retention_clock.resync_if_clock_jumped,
            drops=self.drops,
        )
        self.otlp_stores["metrics"] = self.tsdb.ingest_otlp
        self.engine = Engine(self.tsdb, clock)
        PrometheusApi(self.engine, self.tsdb, clock, self.process.budget).add_routes(self.rest)
        RemoteWriteApi(self.tsdb).add_routes(self.rest)
        scrape = self.config.scrape
        net = self.process.runtime.net
        TargetsApi(self.tsdb, scrape, clock).add_routes(self.rest)
        users = self.process.users
        token = users.internal_token if users else ""
        self._scraper = Scraper(
            self.tsdb,
            scrape,
            clock=clock,
            registries=self.process.presence.registry_addresses,
            processes=self.process.presence.admin_endpoints,
            registry_net=with_token(as_internal(net), token),
            target_net=EgressFilterNet(net, [*map(ip_network, scrape.networks_denied)]),
            tls=self.process.tls,
        )

    def _open_rules(self, shard: StateReplica[RulesState], catalog: RuleCatalog) -> None:
        self.rules = RuleManager(
            shard,
            catalog,
            self.tsdb,
            self.config.rules,
            net=self.process.runtime.net,
            clock=self.retention_clock.skew_corrected,
            external_url=self.config.endpoints["prometheus"],
            registry=self.process.metrics,
        )
        api = RulesApi(self.rules)
        api.add_routes(self.rest)
        for port in self.client_ports:
            api.register(port.server)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        self.tsdb.start_tasks(scope)
        scope.spawn(self.rules.shard.run_while_leader(self.rules.run, "rules"), name="rules")
        if self.config.scrape.enabled:
            spawn_job(scope, JOB_NAME, self._scraper.run)
        self.traces.start_tasks(scope)
        self.logs.start_tasks(scope)
        reclaim = self.space_reclaimer.run
        scope.spawn(reclaim(self._series, lambda shard: shard.state.live_bytes()), name="series space")
        for batches in (self._spans, self._log_records):
            scope.spawn(reclaim(batches, lambda shard: shard.state.stored_batch_bytes()), name="batch space")

    def count_changes(self) -> int:
        """Does not count the scrapes and the default rules with which Orrery monitors itself, every second."""
        requests = self.process.request_metrics.count_writes() + self._receiver.export_count
        background_writes = self._scraper.application_scrapes + self.rules.application_changes
        return self.process.clock_offset.move_count + requests + background_writes

    async def drain(self) -> None:
        self._api.is_draining = True
        await super().drain()

    async def _open_traces_and_logs(self) -> None:
        metrics = StoreMetrics(self.process.metrics, self.drops)
        clock = self.retention_clock.skew_corrected
        self._spans = await self.replicate_shards(TRACES_GROUP, TRACES.name, BatchStoreState)
        self._log_records = await self.replicate_shards(LOGS_GROUP, LOGS.name, BatchStoreState)
        self.traces, self.logs = [
            RecordStore(
                signal,
                batches.shards[0],
                section,
                metrics,
                clock=clock,
                retention_clock=self.retention_clock,
                reject_reason=lambda: self.full_disks.reject_reason,
            )
            for signal, batches, section in (
                (TRACES, self._spans, self.config.traces),
                (LOGS, self._log_records, self.config.logs),
            )
        ]
        self.otlp_stores.update(traces=self.traces.ingest_otlp, logs=self.logs.ingest_otlp)
        JaegerApi(self.traces, clock).add_routes(self.rest)
        dropped = DroppedDataReport(
            self.drops, lambda: {member.name: self.channel(member.id) for member in self.identity.others}
        )
        dropped.register_internal_rpc(self.internal_port.server)
        self._api = TelemetryApi(self.traces, self.logs, clock, dropped)
        for port in self.client_ports:
            self._api.register(port.server)

    async def close(self) -> None:
        self.process.pipeline.remove(self.drops)
        await super().close()
