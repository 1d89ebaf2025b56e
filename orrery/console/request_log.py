"""Streams the nodes' request logs to the Requests page: the latest earlier entries first, then new ones."""

import asyncio
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import blake2b
from heapq import nlargest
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
from plugin.admin_client import Unreachable
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

POLL_INTERVAL_S = 0.5
BATCH_ENTRIES_MAX = 1000
BATCH_BYTES_MAX = 2 << 20
THREADS_MAX = 8


class RequestFilter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The query parameters of the stream."""

    pattern: str = ""
    """`PROTOCOL[:OPERATION[:RESOURCE]]`, as for `orrery requests`."""
    contains: str = ""
    """A part of a resource, user, node, client address, error or fault, regardless of case."""
    errors: bool = False
    """Whether only the requests with an error or a fault are selected."""
    messages: bool = False
    """Whether the nodes also record error messages, which can quote values."""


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
        while True:
            yield await asyncio.to_thread(self._poll, cluster, pattern, wanted)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _poll(self, cluster: ClusterLog, pattern: RequestPattern, wanted: RequestFilter) -> RequestBatch:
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
        encoded, count = _encode_latest(latest)
        return RequestBatch(encoded, matches - count, overwritten, sorted(missing_nodes))


def _read_latest(
    node: NodeLog, lease: Lease, pattern: RequestPattern, wanted: RequestFilter
) -> tuple[list[LogEntry], int]:
    """Returns a node's latest new entries that match, and the number of all that match. Raises Unreachable."""
    entries = [entry for entry in node.read(lease) if _matches(entry, pattern, wanted)]
    return entries[-BATCH_ENTRIES_MAX:], len(entries)


def _matches(entry: LogEntry, pattern: RequestPattern, wanted: RequestFilter) -> bool:
    if wanted.errors and entry.outcome not in ERRORS and not entry.fault:
        return False
    if wanted.contains:
        request = (f"{entry.protocol}:{entry.operation}", *entry.resources, entry.user, entry.node, entry.connection)
        result = (entry.outcome, entry.code, entry.denial, entry.message, entry.warning, entry.fault, entry.trace_id)
        if wanted.contains.lower() not in "\n".join(request + result).lower():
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
