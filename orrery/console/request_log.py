"""Streams the nodes' request logs to the Requests page: the latest earlier entries first, then new ones."""

import asyncio
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import blake2b
from heapq import nlargest
from operator import attrgetter
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.outcomes import ERRORS
from cluster.pipeline.request_pattern import RequestPattern
from net.http import HttpError
from orrery.requests.cluster_log import ClusterLog, local_nodes
from orrery.requests.follower import LEASE_S
from orrery.requests.formatting import displayed_time
from orrery.requests.node_log import Lease, NodeLog
from orrery.requests.repetitions import Execution
from orrery.requests.summary import Summary, summarize, to_executions
from plugin.admin_client import Unreachable
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

POLL_INTERVAL_S = 0.5
BATCH_ENTRIES_MAX = 1000
BATCH_BYTES_MAX = 2 << 20
THREADS_MAX = 8
SUMMARY_REQUESTS_MAX = 20_000
"""The number of latest requests that a summary covers. It is computed again after each poll with new requests."""
SUMMARY_ROWS_MAX = 500


class RequestFilter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The query parameters of the stream."""

    pattern: str = ""
    """`PROTOCOL[:OPERATION[:RESOURCE]]`, as for `orrery requests`."""
    contains: str = ""
    """A part of a resource, statement, trace ID, user, node, client address, error or fault, regardless of case."""
    errors: bool = False
    """Whether only the requests with an error or a fault are selected."""
    messages: bool = False
    """Whether the nodes also record error messages, which can quote values."""
    summary: bool = False
    """Whether the batches have a summary instead of entries."""
    no_polling: bool = False
    """Whether the summary excludes polls."""


class RequestBatch(msgspec.Struct, frozen=True):
    """The matching entries of one poll."""

    entries: dict[str, msgspec.Raw]
    """The latest entries, by an ID that is the same in every stream."""
    omitted: int
    """The number of earlier matching entries that exceed the batch's limits."""
    overwritten: int
    """The number of entries that nodes overwrote before they were read."""
    missing_nodes: list[str]
    """The nodes that are down or do not respond."""
    summary: Summary | None = None
    """The summary of the stream's requests, if it is wanted and has changed. `omitted` then counts from the start."""


class _SummaryWindow:
    """The latest requests of one stream, including those that its filters do not match."""

    def __init__(self, *, excludes_polling: bool) -> None:
        self._excludes_polling = excludes_polling
        self._executions: list[Execution] = []
        self._is_summarized = False
        self.omitted = 0

    def update(self, executions: list[Execution]) -> Summary | None:
        """Adds requests, and returns the summary with its first rows, or None if it has not changed."""
        if self._is_summarized and not executions:
            return None
        self._is_summarized = True
        self._executions += executions
        self._executions.sort(key=attrgetter("time"))
        self.omitted += max(0, len(self._executions) - SUMMARY_REQUESTS_MAX)
        del self._executions[:-SUMMARY_REQUESTS_MAX]
        summary = summarize(self._executions, excludes_polling=self._excludes_polling)
        del summary.groups[SUMMARY_ROWS_MAX:]
        del summary.traces[SUMMARY_ROWS_MAX:]
        return summary


class RequestStreams:
    """Follows the request logs. All nodes record while a stream is open, and for LEASE_S after it."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._pool = ThreadPoolExecutor(THREADS_MAX)

    async def follow(self, query: str) -> AsyncGenerator[RequestBatch, None]:
        """Yields a batch after each poll, even an empty one. Raises HttpError for an invalid query."""
        try:
            wanted = msgspec.convert(dict(parse_qsl(query)), RequestFilter, strict=False)
            pattern = RequestPattern.parse(wanted.pattern)
        except ValueError as error:
            raise HttpError(400, str(error)) from error
        cluster = ClusterLog(partial(local_nodes, str(self._directory.root)), [pattern], self._pool)
        if wanted.pattern:
            try:
                await asyncio.to_thread(cluster.open)
            except OperatorError as error:
                raise HttpError(400 if error.code == 2 else 503, str(error)) from error
        window = _SummaryWindow(excludes_polling=wanted.no_polling)
        while True:
            yield await asyncio.to_thread(self._poll, cluster, pattern, wanted, window)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _poll(
        self, cluster: ClusterLog, pattern: RequestPattern, wanted: RequestFilter, window: _SummaryWindow
    ) -> RequestBatch:
        cluster.refresh_nodes()
        states = self._directory.require_state().nodes
        running = {name for name, node in states.items() if node.is_active}
        # Streams share a lease, so that changes of the filter neither interrupt the recording nor add leases.
        details = "messages" if wanted.messages else ""
        lease = Lease(f"console:{details}", LEASE_S, details)
        read = partial(_read_latest, lease=lease, pattern=pattern, wanted=wanted)
        futures = {name: self._pool.submit(read, node) for name, node in cluster.nodes.items() if name in running}
        latest = list[LogEntry]()
        missing_nodes = cluster.nodes.keys() - running
        matches = 0
        overwritten = 0
        for name, future in futures.items():
            try:
                entries, count = future.result()
            except Unreachable:
                missing_nodes.add(name)
                continue
            latest += entries
            matches += count
            overwritten += cluster.nodes[name].overwritten
        if wanted.summary:
            executions = to_executions(latest, partial(_matches, pattern=pattern, wanted=wanted))
            summary = window.update(executions)
            return RequestBatch({}, window.omitted, overwritten, sorted(missing_nodes), summary)
        encoded, count = _encode_latest(latest)
        return RequestBatch(encoded, matches - count, overwritten, sorted(missing_nodes))


def _read_latest(
    node: NodeLog, lease: Lease, pattern: RequestPattern, wanted: RequestFilter
) -> tuple[list[LogEntry], int]:
    """Returns a node's latest new entries that match, and the number of all that match. Raises Unreachable.

    For a summary, it returns all new entries of the pattern's protocols.
    """
    if wanted.summary:
        entries = [entry for entry in node.read(lease) if pattern.matches_protocol(entry.protocol)]
        return entries, len(entries)
    entries = [entry for entry in node.read(lease) if _matches(entry, pattern, wanted)]
    return entries[-BATCH_ENTRIES_MAX:], len(entries)


def _matches(entry: LogEntry, pattern: RequestPattern, wanted: RequestFilter) -> bool:
    if wanted.errors and entry.outcome not in ERRORS and not entry.fault:
        return False
    if wanted.contains:
        request = (f"{entry.protocol}:{entry.operation}", *entry.resources, entry.user, entry.node, entry.connection)
        result = (entry.outcome, entry.code, entry.denial, entry.message, entry.warning, entry.fault, entry.trace_id)
        statement = (entry.statement.text, entry.statement.trace_id) if entry.statement else ()
        if wanted.contains.lower() not in "\n".join(request + result + statement).lower():
            return False
    return pattern.matches(entry.protocol, entry.operation, entry.resources)


def _encode_latest(entries: list[LogEntry]) -> tuple[dict[str, msgspec.Raw], int]:
    """Returns the latest entries that fit into a batch, by ID, and their number. Equal entries have one ID."""
    encoded: dict[str, msgspec.Raw] = {}
    count = 0
    size = 0
    for entry in nlargest(BATCH_ENTRIES_MAX, entries, key=displayed_time):
        data = msgspec.json.encode(entry)
        size += len(data)
        if size > BATCH_BYTES_MAX:
            break
        encoded[blake2b(data, digest_size=8).hexdigest()] = msgspec.Raw(data)
        count += 1
    return encoded, count
