"""Computes the calls between services by joining the columns of spans with those of their parents."""

from collections import Counter
from contextlib import aclosing

import numpy as np
from numpy.typing import NDArray
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from services.telemetry.records.batch import Batch, Rows, hash_rows
from services.telemetry.records.filters import Filter
from services.telemetry.records.scanning import BatchScanner
from services.telemetry.records.values import ERROR_STATUS
from services.telemetry.traces.backends import KINDS, find_backend, may_use_backend

SPANS_MAX = 500_000
BATCHES_MAX = 20_000
DEPENDENCIES_MAX = 5000
PARSED_SPANS_MAX = 50_000
"""The most spans that a query parses to find their databases and queues."""
PARTITION_SPANS = 25_000
"""Approximate number of spans per partition of the parent-child join. The join yields between partitions."""

_SPAN = np.dtype(
    [
        ("key", "u8"),
        ("parent_key", "u8"),
        ("time_ns", "u8"),
        ("service", "u4"),
        ("backend", "i4"),
        ("is_from_backend", "?"),
        ("side", "u1"),
        ("partition", "u1"),
        ("is_error", "?"),
    ]
)
"""The columns of a span that the join needs.

`key` and `parent_key` combine the trace's hash with a span ID. `service` and `backend` are numbers of service names.
`partition` comes from the trace's hash, so all spans of a trace are in one partition.
"""
_NO_BACKEND = -1
_CLIENT_SIDE, _NO_SIDE, _SERVER_SIDE = range(3)
_SIDES: dict[int, int] = {Span.SPAN_KIND_CLIENT: _CLIENT_SIDE, Span.SPAN_KIND_SERVER: _SERVER_SIDE}
_SERVICE_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)
"""An odd constant that spreads a service's number over all bits of a key."""


async def find_dependencies(
    scanner: BatchScanner, start_ns: int, end_ns: int, *, with_backends: bool = False
) -> list[pb.Dependency]:
    """Returns the service-to-service calls whose two spans started in the time range, most frequent first.

    `with_backends` adds the calls of databases and queues. A consumer is then the child of its queue only.
    """
    services: dict[str, int] = {}
    parsed_spans_max = PARSED_SPANS_MAX if with_backends else 0
    spans = await _load_spans(scanner, Filter(start_ns=start_ns, end_ns=end_ns), services, parsed_spans_max)
    calls = Counter[int]()
    errors = Counter[int]()
    partitions = len(spans) // PARTITION_SPANS + 1
    partition_numbers = spans["partition"] % partitions
    for partition in range(partitions):
        part = _sort_distinct_spans(spans[partition_numbers == partition])
        parents, is_call = _find_parent_spans(part)
        # An edge has the parent's service in its upper 32 bits, and the child's in its lower ones.
        span_services = part["service"].astype(np.int64)
        service_edges = (span_services[parents] << 32) | span_services
        backends = part["backend"].astype(np.int64)
        is_inbound = part["is_from_backend"]
        inbound_edges = (backends << 32) | span_services
        outbound_edges = (span_services << 32) | backends
        backend_edges = np.where(is_inbound, inbound_edges, outbound_edges)
        has_service_edge = is_call & ~is_inbound
        has_backend_edge = backends != _NO_BACKEND
        for edges, exists in ((service_edges, has_service_edge), (backend_edges, has_backend_edge)):
            calls.update(edges[exists].tolist())
            errors.update(edges[exists & part["is_error"]].tolist())
        await scanner.pacer.record_work(len(part))
        if len(calls) > DEPENDENCIES_MAX:
            scanner.add_warning(
                f"there are more than {DEPENDENCIES_MAX} dependencies; the list and counts are incomplete"
            )
            break
    names = list(services)
    dependencies = []
    for edge, count in calls.most_common(DEPENDENCIES_MAX):
        parent, child = divmod(edge, 1 << 32)
        dependencies.append(
            pb.Dependency(parent=names[parent], child=names[child], call_count=count, error_count=errors[edge])
        )
    return dependencies


def _sort_distinct_spans(spans: Rows) -> Rows:
    """Sorts spans by key, with the client side of a shared ID first and the server side last, and removes copies."""
    spans = spans[np.argsort(spans["key"])]
    has_repeated_keys = (spans["key"][1:] == spans["key"][:-1]).any()
    if not has_repeated_keys:
        return spans
    # `np.lexsort` sorts by the last column first.
    columns = [spans[name] for name in ("is_error", "parent_key", "time_ns", "service", "side", "key")]
    spans = spans[np.lexsort(columns)]
    is_first: NDArray[np.bool_] = np.append(True, spans[1:] != spans[:-1])
    return spans[is_first]


def _find_parent_spans(spans: Rows) -> tuple[NDArray[np.intp], NDArray[np.bool_]]:
    """Returns the position of each sorted span's parent, and whether that parent exists and is in another service.

    A server span that shares its ID with a client span is the child of that span. Of several spans with the ID of a
    parent, the one in the child's service is preferred, and then the server span.
    """
    keys = np.ascontiguousarray(spans["key"])
    parent_keys = spans["parent_key"]
    services = spans["service"]
    parents = np.searchsorted(keys, parent_keys, "right") - 1
    is_call = keys[parents] == parent_keys
    has_repeated_keys = (keys[1:] == keys[:-1]).any()
    if has_repeated_keys:
        # A salted key identifies a span ID within one service.
        salts = services * _SERVICE_MULTIPLIER
        has_parent_in_service = np.isin(parent_keys ^ salts, keys ^ salts)
        is_call &= ~has_parent_in_service
        firsts = np.searchsorted(keys, keys)
        is_shared = (spans["side"] == _SERVER_SIDE) & (spans["side"][firsts] == _CLIENT_SIDE)
        parents = np.where(is_shared, firsts, parents)
        is_call = is_call | is_shared
    return parents, is_call & (services[parents] != services)


async def _load_spans(scanner: BatchScanner, where: Filter, services: dict[str, int], parsed_spans_max: int) -> Rows:
    """Returns the newest matching spans as `_SPAN` rows. Adds new service names to `services` with their index."""
    spans = np.empty(SPANS_MAX, _SPAN)
    count = 0
    batch_count = 0
    parsed = 0
    async with aclosing(scanner.batches(where)) as batches:
        async for batch, row_numbers in batches:
            batch_count += 1
            if count + len(row_numbers) > SPANS_MAX or batch_count > BATCHES_MAX:
                scanner.add_warning(f"only the newest {count} spans were counted")
                break
            rows = batch.rows[row_numbers]
            part = spans[count : count + len(row_numbers)]
            hashes = hash_rows(rows)
            service_numbers = np.array(
                [services.setdefault(service, len(services)) for service, _, _ in batch.header.operations]
            )
            part["key"] = hashes ^ rows["span_id"]
            part["parent_key"] = hashes ^ rows["parent_id"]
            part["service"] = service_numbers[rows["operation"]]
            part["partition"] = hashes >> np.uint64(56)
            sides = np.array([_SIDES.get(kind, _NO_SIDE) for _, _, kind in batch.header.operations])
            part["side"] = sides[rows["operation"]]
            part["time_ns"] = rows["time_ns"]
            part["is_error"] = rows["level"] == ERROR_STATUS
            part["backend"] = _NO_BACKEND
            part["is_from_backend"] = False
            if parsed < parsed_spans_max:
                parsed += await _mark_backends(scanner, batch, rows, part, services)
                if parsed >= parsed_spans_max:
                    scanner.add_warning(f"only the newest {parsed} calls of databases and queues were counted")
            count += len(rows)
    return spans[:count]


async def _mark_backends(scanner: BatchScanner, batch: Batch, rows: Rows, spans: Rows, services: dict[str, int]) -> int:
    """Sets the backends of `spans`, and adds their names to `services`. Returns the number of parsed spans."""
    is_candidate = np.array([kind in KINDS for _, _, kind in batch.header.operations])
    candidates = np.flatnonzero(is_candidate[rows["operation"]])
    if not len(candidates):
        return 0
    _, data = batch.payload
    parsed = 0
    await scanner.pacer.record_work(len(data) // 300)
    if not may_use_backend(data):
        return 0
    extents = rows[candidates][["offset", "size"]].tolist()
    for row, (start, size) in zip(candidates.tolist(), extents, strict=True):
        encoded = data[start : start + size]
        if may_use_backend(encoded):
            parsed += 1
            if backend := find_backend(Span.FromString(encoded)):
                spans["backend"][row] = services.setdefault(backend.name, len(services))
                spans["is_from_backend"][row] = backend.is_source
        await scanner.pacer.record_work(10 + size // 20)
    return parsed
