"""The registry process."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from cluster.clients.kv import KvClient
from cluster.discovery.kv_peers import KvPeerSource
from cluster.jobs import spawn_job
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest
from cluster.pb.orrery.registry.v1 import registry_pb2
from cluster.service import Process, Service
from cluster.service.quorum import ConditionDetector, QuorumDetector
from cluster.telemetry import Check
from cluster.telemetry.samples import GAUGE, Sample, ScrapeTimeCollector
from net.http.address import split_address
from runtime.clock_offset import Stage
from runtime.tasks import TaskScope
from services.registry.api.http import ConsulApi, ConsulSettings, http_limits
from services.registry.api.registry import RegistryServicer
from services.registry.authorization import visible_catalogue
from services.registry.catalogue import MemoryCatalogue
from services.registry.checks.checks import CheckRunner
from services.registry.config import RegistryConfig
from services.registry.consul_registration import ConsulServiceRegistration
from services.registry.dns import DnsServer
from services.registry.domain import RegistryNode
from services.registry.faults import RegistryFaultSupport
from services.registry.interface import StoreUnavailable
from services.registry.keyvalue.replica import KeyValueReplica
from services.registry.keyvalue.sessions import SessionManager
from services.registry.keyvalue.store import KeyValueStore
from services.registry.kv_store import KvStore
from services.registry.metrics import RegistryCounters
from services.registry.mirror import CatalogueMirror
from services.registry.permissions import PERMISSIONS
from services.registry.process_record import ProcessKeepAlive
from services.registry.records import PREFIX, KeyKind, ProcessRecord
from services.registry.registrar import CatalogueRegistrar
from services.registry.tombstones import TombstoneCollector

LEAVE_S_MAX = 2.0
"""Timeout in seconds for removing the process's record from kv at shutdown."""

_log = logging.getLogger(__name__)


class RegistryService(Service[RegistryConfig]):
    """A process of the registry. All state is in kv."""

    name = "registry"
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: RegistryConfig) -> None:
        super().__init__(process, config)
        section = config.registry
        runtime = process.runtime
        net = runtime.net
        random = runtime.random
        self._clock = process.clock_offset.shift_wall(runtime.clock)
        self.drain_s = section.drain_ms / 1000
        address = section.advertise or section.listen
        within_s = section.kv_timeout_ms / 1000
        peers = KvPeerSource(section.kv_peers, net=process.inner_net, random=random)
        if section.kv:
            peers = KvPeerSource((), section.kv, net=net, random=random)
        self._kv = KvClient(peers, net=process.inner_net, random=random, clock=self._clock, within_s=within_s)
        self._counters = counters = RegistryCounters()
        self._catalogue = catalogue = MemoryCatalogue(self._clock)
        replica = KeyValueReplica(process.clock_offset.shift_monotonic(runtime.clock))
        self._mirror = CatalogueMirror(self._kv, catalogue, counters, replica)
        self._store = KvStore(self._kv, self._mirror, within_s=within_s)
        self._keys = KeyValueStore(self._kv, self._store, catalogue, replica)
        self._sessions = SessionManager(self._keys, self._store, section.shared_node)
        host, client_port = split_address(address)
        shared = RegistryNode(section.shared_node, section.shared_address or host)
        self._registrar = CatalogueRegistrar(catalogue, self._store, self._clock, shared=shared, counters=counters)
        self._self_registration = ConsulServiceRegistration(catalogue, self._registrar, config.node, host, client_port)
        record = ProcessRecord(address, features=("key-value", "many-headers"))
        self._keep_alive = ProcessKeepAlive(self._kv, catalogue, config.node, record, ttl_s=section.process_ttl_s)
        self._checks: CheckRunner | None = None
        """The health check runner, or None until `start_tasks` creates it after membership has started."""
        self._checks_task: asyncio.Task[None] | None = None
        self._keep_alive_task: asyncio.Task[None] | None = None
        self._self_registration_task: asyncio.Task[None] | None = None
        self._servicer = RegistryServicer(
            catalogue,
            self._registrar,
            lambda: self._checks,
            counters,
            node=config.node,
            watchers_max=section.watchers_max,
            waiting_max=section.waiting_max,
            access=process.users.access if process.users is not None else None,
            budget=process.budget,
        )
        settings = ConsulSettings(address, datacenter=config.dns.datacenter, waiters_max=section.http_waiting_max)
        self._consul = ConsulApi(
            process.pipeline,
            catalogue,
            self._registrar,
            self._clock,
            random,
            settings,
            suppressed_transitions=lambda: self._checks.suppressed_transitions if self._checks is not None else 0,
            budget=process.budget,
        )
        self._consul.add_key_value_routes(self._keys, self._sessions, random)
        process.pipeline.protocol("grpc").fault_support = RegistryFaultSupport()
        port = process.grpc_port(
            section.listen,
            [registry_pb2.DESCRIPTOR],
            rest=(self._consul, http_limits(section.http_waiting_max)),
            checks_host=True,
            allowed_origins=section.allowed_origins,
        )
        self._servicer.add_to_server(port.server)
        # DNS has no credentials, so its clients are anonymous.
        dns_view = catalogue if process.users is None else visible_catalogue(catalogue, process.users.access.anonymous)
        dns = DnsServer(process.pipeline, net, self._clock, random, dns_view, config.dns)
        if process.users is not None:
            process.users.access.subscribe(dns.clear_caches)
        process.ports.append(dns)
        dns.counters.register(process.metrics)
        self._register_metrics()

    def start_tasks(self, scope: TaskScope) -> None:
        self._checks = checks = self._make_check_runner()
        scope.spawn(self._kv.run(), name="kv")
        scope.spawn(self._mirror.run(), name="mirror")
        spawn_job(scope, "lease revocation", self._store.run)
        scope.spawn(self._keys.run(), name="read barriers")
        spawn_job(scope, "session cleanup", self._sessions.end_sessions)
        spawn_job(scope, "lock delay cleanup", self._sessions.remove_lock_delays)
        spawn_job(scope, "tombstone removal", TombstoneCollector(self._catalogue, self._store, self.config.node).run)
        self._keep_alive_task = spawn_job(scope, "process record", self._keep_alive.run)
        self._self_registration_task = spawn_job(scope, "self-registration", self._self_registration.run)
        self._checks_task = scope.spawn(checks.run(), name="checks")
        scope.spawn(self._servicer.run(), name="watchers")
        for stage in (Stage.BEFORE, Stage.CONSEQUENCES):
            self.process.clock_offset.on_advance(stage, partial(self._catch_up, checks))

    async def _catch_up(self, checks: CheckRunner) -> None:
        """Updates the checks and sessions whose leases or timers have expired. Raises KvError, TimeoutError."""
        response = await self._kv.range(RangeRequest(key=PREFIX))
        within_s = self.config.registry.kv_timeout_ms / 1000
        if not await self._mirror.wait_for_revision(response.header.revision, within_s):
            raise TimeoutError("the registry has not received kv's changes")
        await checks.catch_up()
        with suppress(StoreUnavailable):  # The sessions then end as soon as kv responds.
            await self._keys.catch_up()

    def checks(self) -> list[Check]:
        """Returns the readiness checks. A process is ready once it has loaded the catalogue and stored its own record.
        While kv is unavailable, it serves from its replica and marks responses as stale.
        """
        catalogue = self._catalogue
        detail = "" if catalogue.is_ready else "waiting for the catalog to load from kv"
        if not self._kv.is_reachable:
            detail = "kv does not respond" if catalogue.is_ready else "waiting for kv to respond"
        elif catalogue.is_ready and catalogue.staleness.is_stale:
            detail = "kv does not respond; responses may be stale"
        is_registered = self._keep_alive.is_process_registered
        return [
            Check("registry read", catalogue.is_ready, detail),
            Check(
                "takes its share of the checks",
                is_registered,
                "" if is_registered else "waiting for kv to store this node's record",
            ),
        ]

    def quorum_detector(self) -> QuorumDetector:
        catalogue = self._catalogue
        return ConditionDetector(
            lambda: catalogue.is_ready and catalogue.staleness.is_stale,
            "this node cannot reach kv",
            after_s=0.0,  # The catalog becomes stale only after several seconds.
            end_waits=self._consul.end_idle_blocking_queries,
        )

    async def drain(self) -> None:
        # Stop running checks before other processes take them over.
        for task in (self._checks_task, self._keep_alive_task, self._self_registration_task):
            if task is not None:
                task.cancel()
        await _remove_own_records(self._keep_alive, self._self_registration)
        self._servicer.stop()
        self._consul.end_blocking_queries()

    async def close(self) -> None:
        await self._kv.close()

    def _make_check_runner(self) -> CheckRunner:
        checks = CheckRunner(
            self._catalogue,
            self._registrar,
            self.process.presence.membership,
            self.config.node,
            clock=self._clock,
            random=self.process.runtime.random,
            net=self.process.runtime.net,
            options=self.config.checks.options(),
            offset=self.process.clock_offset,
        )
        ScrapeTimeCollector(
            self.process.metrics,
            "orrery_registry_",
            checks.counters,
            Sample(GAUGE, "checks_owned", "Health checks owned by this process.", lambda: checks.owned_count),
            Sample(
                GAUGE,
                "flips_held_back",
                "Transitions to critical now suppressed.",
                lambda: checks.suppressed_transitions,
            ),
            Sample(
                GAUGE,
                "self_preservation",
                "1 while self-preservation is active.",
                lambda: checks.is_suppressing_failures,
            ),
        )
        return checks

    def _register_metrics(self) -> None:
        catalogue = self._catalogue
        batches = self._store.batches
        gauges: dict[str, tuple[str, Callable[[], float]]] = {
            "waiting_queries": ("Blocking queries waiting for a change.", lambda: catalogue.topics.waiter_count),
            "services": ("Services that have instances.", lambda: len(catalogue.services())),
            "instances": ("Instances.", lambda: catalogue.count(KeyKind.INSTANCE)),
            "nodes": ("Nodes.", lambda: catalogue.count(KeyKind.NODE)),
            "checks": ("Checks.", lambda: catalogue.count(KeyKind.CHECK)),
            "consul_keys": ("Keys in Consul's KV store.", lambda: len(self._keys.replica.entries)),
            "consul_sessions": ("Consul sessions.", lambda: len(self._keys.replica.sessions)),
            "beats_running": ("TTL checks with an unexpired heartbeat.", lambda: catalogue.count(KeyKind.BEAT)),
            "processes": ("Live registry processes.", lambda: catalogue.count(KeyKind.PROCESS)),
            "kv_revision": ("The kv revision that the local replica has reached.", lambda: catalogue.revision),
            "kv_silence_seconds": (
                "Seconds since the last contact with kv while the replica is stale; otherwise 0.",
                lambda: catalogue.staleness.behind_ms / 1000,
            ),
            "kv_failures": ("Failed attempts of calls to kv.", lambda: self._kv.failures),
            "kv_plans": ("Writes sent to kv since the start.", lambda: batches.plans),
            "kv_transactions": ("Transactions sent to kv since the start.", lambda: batches.transactions),
            "records_unreadable": (
                "Records in kv that currently cannot be decoded.",
                lambda: self._mirror.unreadable_count,
            ),
        }
        samples = (Sample(GAUGE, name, text, read) for name, (text, read) in gauges.items())
        ScrapeTimeCollector(self.process.metrics, "orrery_registry_", self._counters, *samples)


async def _remove_own_records(keep_alive: ProcessKeepAlive, registration: ConsulServiceRegistration) -> None:
    try:
        async with asyncio.timeout(LEAVE_S_MAX):
            await asyncio.gather(keep_alive.remove_record(), registration.deregister())
    except TimeoutError:
        _log.debug("timed out removing this process's records from kv")
