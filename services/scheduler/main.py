"""Assembles the scheduler process: one Raft group, its APIs, and a dispatcher that runs while the process leads."""

import asyncio

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.endpoint import AwsEndpoint
from cluster.aws.regions import SEPARATE_REGIONS, Regions
from cluster.delivery import TargetSender
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2
from cluster.replica import ReplicaError
from cluster.replica.shards import Shard
from cluster.service import Process
from cluster.service.sharded import ShardedService
from net.http import HttpLimits
from net.rpc.factories import RpcOptions
from runtime.clock_offset import Stage, Unfinished, wait_until
from runtime.tasks import TaskScope
from services.scheduler.api.admin import REQUEST_BYTES_MAX, SchedulerApi
from services.scheduler.api.eventbridge import EventBridgeApi
from services.scheduler.api.faults import SchedulerGrpcFaultSupport
from services.scheduler.config import SchedulerConfig
from services.scheduler.dispatcher import RETRY_PAUSE_S, Dispatcher
from services.scheduler.metrics import SchedulerMetrics
from services.scheduler.permissions import PERMISSIONS
from services.scheduler.state import SchedulerState
from services.scheduler.store import ScheduleStore
from storage.lsm.options import LsmOptions

GROUP = 1
EVENTBRIDGE_LIMITS = HttpLimits(body_bytes_max=REQUEST_BYTES_MAX, idle_s_max=300.0)
CLOCK_SAMPLE_INTERVAL_S = 2.0
CLOCK_SAMPLE_SLOW_S = 0.05
CLOCK_RESAMPLE_INTERVAL_S = 0.1
"""The majority time lags by the response time of the latest clock sample, which delays every run. A slow sample is
therefore replaced early.
"""
ENGINE_OPTIONS = LsmOptions(memtable_bytes_max=4 << 20, block_cache_bytes=16 << 20, row_cache_bytes=2 << 20)


class SchedulerService(ShardedService[SchedulerConfig]):
    """The service that stores schedules and delivers their runs."""

    name = "scheduler"
    features = (SEPARATE_REGIONS,)
    established_features = ("expected-due-time", "expected-group", "regions", "sns-targets")
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: SchedulerConfig) -> None:
        super().__init__(process, config, ENGINE_OPTIONS)
        section = config.scheduler
        self._port = process.grpc_port(
            section.listen, [scheduler_pb2.DESCRIPTOR], options=RpcOptions(message_bytes_max=REQUEST_BYTES_MAX)
        )
        self._sender = TargetSender.for_process(
            process, section.networks_denied, section.brokers, section.target_ca_file, process.presence
        )
        self._metrics = SchedulerMetrics(process.metrics)
        self._dispatcher: Dispatcher | None = None
        """The dispatcher of the current term, or None while this member does not lead."""

    async def open(self) -> None:
        await super().open()
        runtime = self.process.runtime
        self.schedules = await self.replicate_shards(GROUP, "schedules", SchedulerState)
        (shard,) = self.schedules.shards
        self.store = ScheduleStore(
            shard,
            self.retention_clock,
            runtime.random,
            lambda: self.full_disks.reject_reason,
            Regions(self.config.aws.shared_regions, self.feature_gate.is_supported),
            self.process.clock_offset,
        )
        access = self.process.users.access if self.process.users is not None else None
        SchedulerApi(self.store, access).register(self._port.server)
        process = self.process
        api = EventBridgeApi(process.pipeline, AwsAuthenticator(process, self.config.aws), runtime.random, self.store)
        self._faults = api.faults
        process.pipeline.protocol("grpc").fault_support = SchedulerGrpcFaultSupport()
        endpoint = AwsEndpoint(process, self.config, self.name, api, EVENTBRIDGE_LIMITS)
        endpoint.listen(self.config.scheduler.eventbridge_listen)
        self._metrics.schedules.set_function(lambda: len(shard.state.cursors))
        self._metrics.pending.set_function(lambda: sum(map(len, shard.state.pending.values())))
        self._metrics.overdue.set_function(self._overdue_s)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self.schedules.run_on_leaders(self._sample_clocks, "clock sampling"), name="clock sampling")
        scope.spawn(self.schedules.run_on_leaders(self._dispatch, "dispatcher"), name="dispatcher")
        self.process.clock_offset.on_advance(Stage.BEFORE, self._wait_for_dispatcher)
        self.process.clock_offset.on_advance(Stage.CONSEQUENCES, self._catch_up)

    async def _wait_for_dispatcher(self) -> None:
        """Waits for the dispatcher, which must see the clock move to distinguish an advance from an outage."""
        await wait_until(lambda: self._dispatcher is not None)

    async def _catch_up(self) -> Unfinished:
        await self._wait_for_dispatcher()
        assert self._dispatcher is not None
        return await self._dispatcher.catch_up()

    async def close(self) -> None:
        await self._sender.close()
        await super().close()

    def now_ms(self) -> int:
        """Returns the time that a majority of the members' clocks has reached, or 0 if it is unknown."""
        return int((self.retention_clock.majority_wall_s() + self.process.clock_offset.offset_s) * 1000)

    def _overdue_s(self) -> float:
        due_ms = self.store.shard.state.due.next_deadline()
        now_s = self.process.runtime.clock.wall_s() + self.process.clock_offset.offset_s
        return 0.0 if due_ms is None else max(0.0, now_s - due_ms / 1000)

    async def _sample_clocks(self, _: Shard[SchedulerState]) -> None:
        while True:
            began_s = self.retention_clock.monotonic_s()
            await self.retention_clock.responsive_members()
            is_slow = self.retention_clock.monotonic_s() - began_s > CLOCK_SAMPLE_SLOW_S
            await asyncio.sleep(CLOCK_RESAMPLE_INTERVAL_S if is_slow else CLOCK_SAMPLE_INTERVAL_S)

    async def _dispatch(self, shard: Shard[SchedulerState]) -> None:
        state = None
        while state is None:
            try:
                state = await shard.read()
            except ReplicaError:
                await asyncio.sleep(RETRY_PAUSE_S)
        random = self.process.runtime.random
        repeat_delivery = self._faults.repeat_delivery
        offset = self.process.clock_offset
        holds_http = self.config.scheduler.hold_http
        dispatcher = Dispatcher(
            shard,
            state,
            self._sender,
            self.now_ms,
            random,
            self._metrics,
            repeat_delivery,
            offset,
            holds_http=holds_http,
        )
        self._dispatcher = dispatcher
        try:
            await dispatcher.run()
        finally:
            self._dispatcher = None
            self._metrics.workers.set(0)
