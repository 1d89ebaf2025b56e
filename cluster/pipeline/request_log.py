"""The request log: a bounded buffer of recent requests. It records only while a reader or a setting asks for it."""

import asyncio
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Literal, TypeAlias

import msgspec

from cluster.pipeline.config import RequestsSection
from cluster.pipeline.core import HEALTH, ClientRequest, Interceptor, Pipeline
from cluster.pipeline.faults.derived import worthwhile_kinds
from cluster.pipeline.log_entry import FaultHints, LogEntry, LogPage, Role
from cluster.pipeline.names import clip_name, format_resource
from cluster.pipeline.outcomes import DENIED, ERRORS, OK, PARTIAL
from cluster.pipeline.spans import SpanNames
from runtime import Clock
from runtime.real.shared_log import SharedLog

BUFFER_BYTES_MAX = 8 << 20
"""The maximum size of the encoded entries, which holds about 25,000 typical ones. The oldest are overwritten."""
PAGE_BYTES_MAX = 1 << 20
MESSAGE_CHARACTERS_MAX = 500
LEASES_MAX = 256

Detail: TypeAlias = Literal["messages", "traces", "hints"]
_encode = msgspec.json.Encoder().encode


class RequestLog(Interceptor):
    """The request log of one process. It is installed in the pipeline only while it records."""

    needs_every_request = True

    def __init__(self, pipeline: Pipeline, spans: SpanNames, clock: Clock, node: str, section: RequestsSection) -> None:
        self._pipeline = pipeline
        self._spans = spans
        self._clock = clock
        self._node = node
        self._section = section
        self._incarnation = f"{clock.wall_s():.6f}"
        self._entries: deque[bytes] = deque()
        self._bytes = 0
        self._file = SharedLog(section.file) if section.file else None
        """The copy for `orrery run --requests`. Polling would miss the last entries of a node that a reset kills."""
        self._end = 0
        """The number of the next entry. Entries are numbered from 0."""
        self._leases: dict[str, tuple[asyncio.TimerHandle, frozenset[Detail]]] = {}
        """The expiry timer and the requested details of each reader that keeps the log recording."""
        self._details: set[Detail] = set()
        self.on_hints_wanted: Callable[[bool], None] = lambda _: None
        """Called with whether requests must get their `fault_kinds`."""
        self._update_recording()

    @property
    def is_recording(self) -> bool:
        return self._section.record or self._file is not None or bool(self._leases)

    def record_for(self, reader: str, duration_s: float, details: frozenset[Detail] = frozenset()) -> None:
        """Records for `duration_s` from now on behalf of a reader. It replaces the reader's earlier lease."""
        self._end_lease(reader)
        if duration_s > 0:
            if len(self._leases) >= LEASES_MAX:
                oldest_reader = next(iter(self._leases))
                self._end_lease(oldest_reader)
            # A duration of 0 ends the lease.
            timer = asyncio.get_running_loop().call_later(duration_s, self.record_for, reader, 0.0)
            self._leases[reader] = timer, details
        self._update_recording()

    def close(self) -> None:
        for reader in tuple(self._leases):
            self._end_lease(reader)
        if self._file is not None:
            self._file.close()

    def _end_lease(self, reader: str) -> None:
        if (lease := self._leases.pop(reader, None)) is not None:
            timer, _ = lease
            timer.cancel()

    def _update_recording(self) -> None:
        self._details = {detail for _, details in self._leases.values() for detail in details}
        if self._section.record_messages:
            self._details.add("messages")
        self.on_hints_wanted("hints" in self._details)
        if self.is_recording:
            self._pipeline.install(self)
        else:
            self._pipeline.remove(self)

    def on_finish(self, request: ClientRequest) -> None:
        if request.is_internal and request.outcome != DENIED:
            return
        if request.operation.protocol.name == HEALTH and request.outcome not in ERRORS:
            return
        if "traces" in self._details:
            self._spans.record_root_span(request)
        operation = request.operation
        is_write = operation.is_write if request.is_write is None else request.is_write
        support = operation.protocol.fault_support
        entry = LogEntry(
            time=round(request.started_s + self._read_wall_offset_s(), 6),
            node=self._node,
            connection=request.connection,
            user=clip_name(request.user),
            protocol=operation.protocol.name,
            operation=operation.name,
            access="write" if is_write else "read",
            resources=[format_resource(resource) for resource in request.resources],
            has_more_resources=request.has_more_resources,
            outcome=request.outcome,
            status=request.status,
            code=clip_name(request.code),
            denial=clip_name(request.denial),
            message=clip_name(request.message, MESSAGE_CHARACTERS_MAX) if "messages" in self._details else "",
            duration_s=round(request.duration_s, 6),
            trace_id="" if request.span is None else request.span.context.trace_id,
            ends_stream=request.ends_stream,
            fault=str(request.fault or ""),
            warning=clip_name(request.warning, MESSAGE_CHARACTERS_MAX),
            is_poll=request.is_long_poll if support is None else support.is_poll(request),
            statement=request.logged_statement() or msgspec.UNSET,
            hints=_hints_of(request) if "hints" in self._details else msgspec.UNSET,
        )
        encoded = _encode(entry)
        if self._file is not None:
            self._file.append(encoded)
        self._entries.append(encoded)
        self._end += 1
        self._bytes += len(encoded)
        while self._bytes > BUFFER_BYTES_MAX:
            self._bytes -= len(self._entries.popleft())

    def _read_wall_offset_s(self) -> float:
        """Reads the clocks twice. A pause of the process between them lowers the offset, and would reorder requests."""
        first_s = self._clock.wall_s() - self._clock.monotonic_s()
        second_s = self._clock.wall_s() - self._clock.monotonic_s()
        return max(first_s, second_s)

    def read(self, start: int | None) -> LogPage:
        """Returns the entries from the number `start`, as many as fit in a page. None returns no entries."""
        oldest = self._end - len(self._entries)
        first = self._end if start is None else min(max(start, oldest), self._end)
        entries = []
        size = 0
        if first < self._end:
            for encoded in islice(self._entries, first - oldest, None):
                entries.append(msgspec.Raw(encoded))
                size += len(encoded)
                if size >= PAGE_BYTES_MAX:
                    break
        protocols: dict[str, list[str]] = {}
        for name, protocol in self._pipeline.protocols.items():
            operations = protocol.operations if start is None else []
            protocols[name] = sorted({operation.name for operation in operations})
        return LogPage(
            incarnation=self._incarnation,
            protocols=protocols,
            is_recording=self.is_recording,
            first=first,
            end=self._end,
            entries=entries,
        )


def _hints_of(request: ClientRequest) -> FaultHints | msgspec.UnsetType:
    if (support := request.operation.protocol.fault_support) is None:
        return msgspec.UNSET
    return FaultHints(
        kinds=list(request.fault_kinds),
        worthwhile_kinds=worthwhile_kinds(support, request),
        is_applied=request.outcome in (OK, PARTIAL) or (request.fault is not None and request.fault.is_applied),
        is_idempotent=support.is_idempotent(request),
        expiry_s=support.expiry_s(request),
        has_effects=support.has_effects(request),
        is_in_transaction=support.is_in_transaction(request),
        identity=support.identity(request),
        block_s=support.block_s(request),
        role=support.roles.get(request.operation.name, Role.OTHER),
    )
