"""The lock service process. README.md explains how a lock is acquired."""

import asyncio
import logging

from cluster.clients.kv import KvClient, KvError
from cluster.discovery.config import KV_SERVICE, service_source
from cluster.jobs import spawn_job
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest
from cluster.pb.orrery.lock.v1 import lock_pb2
from cluster.service import Process, Service
from cluster.service.quorum import ConditionDetector, QuorumDetector
from cluster.telemetry import Check
from cluster.telemetry.samples import COUNTER, GAUGE, Sample, ScrapeTimeCollector
from net.rpc.factories import RpcOptions
from net.rpc.servicers import add_servicer
from runtime.clock_offset import Stage
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.lock.config import LockConfig
from services.lock.faults import LockFaultSupport
from services.lock.holds import LockServiceContext
from services.lock.inspection import LockAdmin
from services.lock.metrics import LockCounters
from services.lock.permissions import PERMISSIONS
from services.lock.servicers import ElectionServicer, LockServicer, map_errors_to_status
from services.lock.store import EntryStore, OrphanedHoldRemover
from services.lock.view import LockQueueCaches

MESSAGE_BYTES_MAX = 256 * 1024
"""Maximum request size: a candidate's value, a name and some margin."""
PROBE_S = 1.0
"""The seconds between kv health probes, which keep readiness current even in an idle process."""
KV_UNREACHABLE_S = 3.0
"""Seconds of failing kv calls after which clients are asked to reconnect. An election in kv takes less."""
PROBE_WITHIN_S = 2.0

_log = logging.getLogger(__name__)


class LockService(Service[LockConfig]):
    """Locks and elections on top of kv. The service stores no data itself."""

    name = "lock"
    permissions = PERMISSIONS
    drain_s = 0.5
    """Seconds that calls in progress get to finish at shutdown, after the `drain_ms` period has ended."""

    def __init__(self, process: Process, config: LockConfig) -> None:
        super().__init__(process, config)
        lock = config.lock
        runtime = process.runtime
        net = process.cluster_net
        random = runtime.random
        clock = runtime.clock
        # Later kv members are discovered through the registry, and the registry through membership.
        registries = process.presence.registry_addresses if config.membership.listen else None
        members = service_source(
            config.discovery, KV_SERVICE, lock.kv, net=net, random=random, clock=clock, registries=registries
        )
        self._kv = kv = KvClient(members, net=net, random=random, clock=clock, within_s=lock.kv_timeout_ms / 1000)
        self._counters = counters = LockCounters()
        self._views = views = LockQueueCaches(kv, counters)
        store = EntryStore(kv)
        self._remover = OrphanedHoldRemover(store)
        data_clock = process.clock_offset.shift(clock)
        context = LockServiceContext(store, views, counters, data_clock, lock.waiters_max, self._remover.remove_later)
        inspection = LockAdmin(kv, counters, data_clock, random)
        self._locks = LockServicer(kv, context, inspection, sessions_max=lock.sessions_max)
        process.clock_offset.on_advance(Stage.CONSEQUENCES, self._locks.catch_up)
        self._elections = ElectionServicer(kv, views, observers_max=lock.observers_max)
        process.pipeline.protocol("grpc").fault_support = LockFaultSupport()
        port = process.grpc_port(
            lock.listen, [lock_pb2.DESCRIPTOR], options=RpcOptions(message_bytes_max=MESSAGE_BYTES_MAX)
        )
        services = lock_pb2.DESCRIPTOR.services_by_name
        add_servicer(port.server, services["Locks"], self._locks, map_errors_to_status)
        add_servicer(port.server, services["Elections"], self._elections, map_errors_to_status)
        ScrapeTimeCollector(
            process.metrics,
            "orrery_lock_",
            counters,
            Sample(COUNTER, "kv_failures", "Number of failed kv call attempts.", lambda: kv.failures),
            Sample(
                GAUGE,
                "waiters",
                "Number of queue entries of this process's sessions that are waiting for a lock.",
                lambda: views.waiter_count,
            ),
            Sample(GAUGE, "views", "Number of lock queues that this process watches.", lambda: len(views)),
        )

    def start_tasks(self, scope: TaskScope) -> None:
        self._remover.set_task_scope(scope)
        scope.spawn(self._kv.run(), name="watches")
        spawn_job(scope, "kv probe", self._probe_kv)

    def checks(self) -> list[Check]:
        reached = self._kv.is_reachable
        return [Check("kv reached", reached, "" if reached else "waiting for kv to respond")]

    def quorum_detector(self) -> QuorumDetector:
        return ConditionDetector(lambda: not self._kv.is_reachable, "this node cannot reach kv", KV_UNREACHABLE_S)

    def count_changes(self) -> int:
        # Sessions cache their locks and the queues. Everything else is read from kv for each request.
        return super().count_changes() + self._counters.changes

    async def drain(self) -> None:
        self._elections.stop()
        await self._locks.drain(self.config.lock.drain_ms / 1000)

    async def close(self) -> None:
        self._views.close()
        await self._kv.close()

    async def _probe_kv(self) -> None:
        while True:
            try:
                await self._kv.range(RangeRequest(key=b"orrery/lock/probe"), within_s=PROBE_WITHIN_S)
            except KvError as error:
                _log.debug("kv probe failed", extra={"reason": error.message})
            await asyncio.sleep(aligned_delay_s(PROBE_S))
