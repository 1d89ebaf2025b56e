"""Exports a process's own spans to the telemetry service, which it discovers through the membership.

The tracer is enabled only while a telemetry process is a member. The export task exists only while spans are buffered,
so a process without sampled requests has no task, timer or connection for tracing.
"""

import asyncio
import contextlib
import logging
from collections.abc import Container, Iterable

import grpc
import grpc.aio
from prometheus_client import CollectorRegistry

from cluster.discovery.failover import FailoverList
from cluster.discovery.source import StaticSource
from cluster.membership.driver import Membership, MemberView
from cluster.telemetry.otlp_encoding import encode_export_request
from cluster.telemetry.samples import COUNTER, Sample, ScrapeTimeCollector
from cluster.version import VERSION
from net.http.address import check_address
from net.rpc.factories import DEFAULT_OPTIONS
from net.trace_context import CURRENT_TRACE
from net.tracing import FinishedSpan, Tracer
from runtime import Net
from runtime.tasks import report_task_failure
from runtime.timers import aligned_delay_s

TELEMETRY_SERVICE_NAME = "telemetry"
EXPORT_METHOD = "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
EXPORT_INTERVAL_S = 1.0
BATCH_SPANS_MAX = 2048
"""Maximum number of spans per request. Encoding them blocks the event loop for about 10 ms."""
ATTEMPT_S_MAX = 2.0
"""Timeout in seconds of one export request to one telemetry process."""
BATCH_ROUNDS_MAX = 10
"""Maximum number of times that a batch is offered to every telemetry process before it is dropped."""
SHUTDOWN_S_MAX = 0.5

_log = logging.getLogger(__name__)


class SpanExporter:
    """Sends the spans of a tracer as OTLP over gRPC, failing over between the telemetry processes. Must be closed."""

    def __init__(self, tracer: Tracer, service: str, node: str, net: Net, registry: CollectorRegistry) -> None:
        """Creates an exporter that sends spans over `net`, which carries the process's TLS settings."""
        self._tracer = tracer
        self._resource = {"service.name": f"orrery-{service}", "service.instance.id": node, "service.version": VERSION}
        self._net = net
        self._addresses: list[str] = []
        self._source = StaticSource(())
        self._destinations: FailoverList[grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]] | None = None
        self._batch: list[FinishedSpan] = []
        """The spans that were taken from the buffer and are not yet acknowledged."""
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False
        self.exported_spans = 0
        tracer.on_span = self._ensure_export_task
        dropped = "Own spans that were lost because the buffer was full or the export failed."
        limited = "Sampled requests that were not recorded because of the rate limit."
        ScrapeTimeCollector(
            registry,
            "orrery_tracing_",
            None,
            Sample(COUNTER, "exported_spans", "Own spans that were exported.", lambda: self.exported_spans),
            Sample(COUNTER, "dropped_spans", dropped, lambda: tracer.dropped_spans),
            Sample(COUNTER, "rate_limited_requests", limited, lambda: tracer.rate_limited_requests),
        )

    def watch_membership(self, membership: Membership) -> None:

        def on_change(view: MemberView) -> None:
            if view.metadata.service == TELEMETRY_SERVICE_NAME:
                self._update_destinations(membership.members())

        membership.on_change = on_change
        self._update_destinations(membership.members())

    def _update_destinations(self, members: Iterable[MemberView]) -> None:
        """Updates the destinations from the live members. Malformed addresses are skipped."""
        self._addresses = []
        for view in members:
            if view.metadata.service == TELEMETRY_SERVICE_NAME:
                first_endpoint = next(iter(view.metadata.endpoints.values()), "")
                with contextlib.suppress(ValueError):
                    self._addresses.append(check_address(first_endpoint))
        self._tracer.is_enabled = bool(self._addresses)

    def discard_for(self, restored_services: Container[str]) -> None:
        """Drops the buffered spans if their destination is being restored, because they precede the restore."""
        if TELEMETRY_SERVICE_NAME in restored_services:
            self._tracer.finished.clear()
            self._batch = []

    async def flush(self) -> None:
        """Exports the remaining spans at shutdown, for at most SHUTDOWN_S_MAX seconds."""
        await self._stop_export_task()
        if self._batch or self._tracer.finished:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SHUTDOWN_S_MAX):
                    await self._export_buffered()

    async def close(self) -> None:
        await self._stop_export_task()
        if self._destinations is not None:
            await self._destinations.close()

    async def _stop_export_task(self) -> None:
        self._is_closed = True
        if (task := self._task) is not None:
            self._task = None
            task.cancel()
            await asyncio.wait((task,))

    def _ensure_export_task(self) -> None:
        if self._task is None and not self._is_closed:
            self._task = asyncio.get_running_loop().create_task(self._run(), name="span export")
            self._task.add_done_callback(report_task_failure)

    async def _run(self) -> None:
        # The task inherits the context of a traced request. A traced export would cause another export.
        CURRENT_TRACE.set(None)
        failed_rounds = 0
        while self._batch or self._tracer.finished:
            await asyncio.sleep(aligned_delay_s(EXPORT_INTERVAL_S))
            exported_before = self.exported_spans
            is_complete = await self._export_buffered()
            has_progressed = is_complete or self.exported_spans > exported_before
            failed_rounds = 0 if has_progressed else failed_rounds + 1
            if failed_rounds >= BATCH_ROUNDS_MAX:
                self._tracer.dropped_spans += len(self._batch)
                self._batch = []
                failed_rounds = 0
        self._task = None

    async def _export_buffered(self) -> bool:
        """Exports the spans that are buffered now. Returns False if a batch failed and remains in `_batch`."""
        finished = self._tracer.finished
        remaining = len(self._batch) + len(finished)
        while remaining > 0 and (self._batch or finished):
            if not self._batch:
                batch_size = min(len(finished), BATCH_SPANS_MAX)
                self._batch = [finished.popleft() for _ in range(batch_size)]
            if not await self._send(self._batch):
                return False
            self.exported_spans += len(self._batch)
            remaining -= len(self._batch)
            self._batch = []
        return True

    async def _send(self, spans: list[FinishedSpan]) -> bool:
        """Sends spans, trying each telemetry process at most once. Returns whether one acknowledged them."""
        if not self._addresses:
            return False
        self._source.replace(self._addresses)
        if self._destinations is None:
            self._destinations = FailoverList(
                self._source,
                lambda channel: channel.unary_unary(EXPORT_METHOD),
                DEFAULT_OPTIONS,
                net=self._net,
                random=self._tracer.random,
            )
        clock = self._tracer.clock
        wall_clock_offset_ns = int((clock.wall_s() - clock.monotonic_s()) * 1e9)
        request = encode_export_request(self._resource, spans, wall_clock_offset_ns)
        for _ in range(len(self._destinations)):
            member = await self._destinations.wait_for_member()
            try:
                await member.stubs(request, timeout=ATTEMPT_S_MAX)
            except grpc.aio.AioRpcError as error:
                _log.debug("cannot export spans", extra={"address": member.address, "code": error.code().name})
                self._destinations.fail_over(member)
            else:
                return True
        return False
