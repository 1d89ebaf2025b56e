"""Describes DNS queries to the request pipeline. The operation is the record type, and the resource is the name.

`DnsCounters` counts all queries, so they pass the pipeline only while it is active.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import TypeAlias

from cluster.pipeline import DENIED, FAILED, OK, REJECTED, ClientRequest, OperationCounts, Outcome, Pipeline
from cluster.pipeline.core import UNKNOWN
from net.http.address import join_address
from services.registry.dns import wire
from services.registry.dns.message import DnsQuery
from services.registry.dns.metrics import SECONDS_BUCKETS, DnsCounters, DropReason

Peer: TypeAlias = tuple[str, int]
"""A client's socket address. An IPv6 address has two further fields."""
NO_PEER = ("", 0)
_DROP_OUTCOMES: dict[DropReason, Outcome] = {DropReason.NOT_ALLOWED: DENIED, DropReason.UNANSWERABLE: REJECTED}


class DnsRequests:
    """The protocol `dns` of a pipeline."""

    def __init__(self, pipeline: Pipeline, counters: DnsCounters) -> None:
        self._pipeline = pipeline
        self._counters = counters
        protocol = pipeline.protocol("dns")
        protocol.own_counts = self._counts
        names = {0: UNKNOWN, **wire.TYPE_NAMES}
        self._operations = {code: protocol.operation(name, has_own_counts=True) for code, name in names.items()}

    def admit(self, query: DnsQuery, peer: Peer) -> ClientRequest:
        request = self._begin(query.type, peer)
        request.add_resource(b".".join(wire.split_name(query.name)).decode(errors="backslashreplace") or ".")
        if query.type not in wire.TYPE_NAMES:
            request.add_resource(f"TYPE{query.type}")  # RFC 3597, 5
        request.admit()
        return request

    def finish(self, request: ClientRequest | None, rcode: int, peer: Peer) -> None:
        """Finishes a query. `request` is None if the query could not be parsed."""
        request = request or self._begin(0, peer)
        outcome, code = _result_of(rcode)
        request.set_error(code)
        request.finish(outcome)

    def drop(self, reason: DropReason, peer: Peer) -> None:
        """Records a message or connection that gets no response. Addresses can be forged, so nothing is audited."""
        self._counters.dropped[reason] += 1
        if self._pipeline.is_active:
            request = self._begin(0, peer)
            request.set_error(reason.value)
            request.denial = "the address is not in allow_from" if reason is DropReason.NOT_ALLOWED else ""
            request.finish(_DROP_OUTCOMES[reason])

    def _begin(self, record_type: int, peer: Peer) -> ClientRequest:
        operation = self._operations.get(record_type) or self._operations[0]
        return ClientRequest(operation, join_address(*peer[:2]) if peer[0] else "")

    def _counts(self) -> Iterator[OperationCounts]:
        counters = self._counters
        results = defaultdict[int, list[tuple[Outcome, str, int]]](list)
        for (record_type, rcode), count in (counters.udp_answers + counters.tcp_answers).items():
            results[record_type].append((*_result_of(rcode), count))
        for record_type, durations in counters.durations.items():
            name = self._operations[record_type].name
            yield OperationCounts(name, results[record_type], SECONDS_BUCKETS, durations.counts, durations.sum_s)
        drops = [(outcome, reason.value, counters.dropped[reason]) for reason, outcome in _DROP_OUTCOMES.items()]
        yield OperationCounts(UNKNOWN, drops)


def _result_of(rcode: int) -> tuple[Outcome, str]:
    if rcode == wire.RCODE_NOERROR:
        return OK, ""
    return FAILED if rcode == wire.RCODE_SERVFAIL else REJECTED, wire.RCODE_NAMES[rcode]
