"""Compiles a search request to one plan for each index, and one cursor for each shard."""

import asyncio
from hashlib import sha256
from typing import Any

from msgspec.structs import replace

from services.search.aggregations.reduction import prefer_mapped
from services.search.catalog.model import Target
from services.search.coordinator.cursors import Cursor, Scroll, SearchScope
from services.search.engine.deadline import check_deadline
from services.search.errors import QUERY_SHARD, SearchError
from services.search.mapping.mapping import Mapping
from services.search.peers import encode_message
from services.search.plan import Plan
from services.search.query.request import check_scroll, compile_search
from services.search.result_size import ResultSize, new_shard_results_size

PLAN_BYTES_FACTOR = 3
"""The memory of a large plan, which mostly consists of terms, as a multiple of its encoded size."""


def _encode_plan(plan: Plan) -> bytes | None:
    """Encodes a plan without the name of its index. Returns None if it is too large, or has too large an integer."""
    try:
        return encode_message(replace(plan.for_peer(), index=""))
    except SearchError:
        return None


def is_same_plan(first: Plan, second: Plan) -> bool:
    """Returns whether two plans are known to be equal, apart from their indexes.

    It compares their encodings, whose size is limited. `==` could take minutes on plans that repeat a large clause.
    """
    encoded = _encode_plan(first)
    return encoded is not None and encoded == _encode_plan(second)


class _DistinctPlans:
    """Keeps one copy of the equal plans of a search, and counts the memory of each copy in `size`."""

    def __init__(self, size: ResultSize | None) -> None:
        self._size = size
        self._request_bytes = 0 if size is None else size.used_bytes
        self._by_digest: dict[bytes, Plan] = {}

    def share(self, plan: Plan) -> Plan:
        """Returns a plan that equals `plan`, with the contents of an earlier one if possible. Raises SearchError."""
        encoded = _encode_plan(plan)
        if encoded is None:
            self._count(self._request_bytes)  # The plan can have a copy of each value of the request.
            return plan
        digest = sha256(encoded).digest()
        if (earlier := self._by_digest.get(digest)) is not None:
            return replace(earlier, index=plan.index)
        self._count(PLAN_BYTES_FACTOR * len(encoded))
        self._by_digest[digest] = plan
        return plan

    def _count(self, plan_bytes: int) -> None:
        if self._size is not None:
            self._size.add(plan_bytes)


def compile_cursors(
    targets: list[Target], mappings: list[Mapping], body: dict[str, Any], scope: SearchScope, *, is_large: bool = False
) -> Scroll:
    """Compiles a search. Raises SearchError if it is invalid for all indexes; otherwise only their shards fail."""
    distinct = None
    if is_large or scope.is_scroll or len(targets) > 1:  # One small, short-lived plan is not worth counting.
        distinct = _DistinctPlans(scope.input_size)
    size = new_shard_results_size()
    sending = asyncio.Lock()
    cursors = []
    merge_plan = None
    first_error = None
    for position, target in enumerate(targets):
        mapping = mappings[position]
        plan, error = _compile_target(target, mapping, body, scope)
        if error is not None:
            first_error = first_error or error
        else:
            if distinct is not None:
                plan = distinct.share(plan)
            merge_plan = plan if merge_plan is None else _with_mapped_aggregations(merge_plan, plan)
        for key in scope.keys(target.entry):  # A comprehension is slower for the usual single shard.
            cursors.append(Cursor(key, plan, mapping, size, sending, scope.terminate_after, error))  # noqa: PERF401
    if merge_plan is not None:
        return Scroll(merge_plan, cursors)
    if first_error is not None:
        raise first_error
    return Scroll(_plan_without_indexes(body, scope.now_ms), cursors)


def _compile_target(
    target: Target, mapping: Mapping, body: dict[str, Any], scope: SearchScope
) -> tuple[Plan, SearchError | None]:
    """Returns the plan for one index, or an empty plan and the error of its shards.

    Raises SearchError if the whole search must fail.
    """
    index = target.entry
    if scope.is_scroll:
        check_scroll(body, mapping)
    error = None
    try:
        plan = compile_search(
            index.name,
            mapping,
            body,
            scope.now_ms,
            target.filter,
            is_strict=scope.is_exact,
            whole_source=scope.is_write,
            aliases=index.aliases,
            primary_term=index.primary_term,
            allows_expensive=scope.allows_expensive,
            boost=scope.boosts.get(index.name, 1) if scope.boosts else 1,
        )
    except SearchError as failure:
        check_deadline()
        # OpenSearch would search an index that needs a missing feature, so a partial result would mislead.
        if scope.is_write or failure.reason.endswith("is not supported"):
            raise
        error = failure.detached()
        plan = compile_search(index.name, mapping, {}, scope.now_ms)
    check_deadline()  # The compiler can have taken the deadline's error for that of an invalid value.
    return plan, error


def _with_mapped_aggregations(plan: Plan, other: Plan) -> Plan:
    """Returns `plan` with the aggregations of `other` whose fields only the latter's index has."""
    return replace(plan, aggregations=prefer_mapped(plan.aggregations, other.aggregations))


def _plan_without_indexes(body: dict[str, Any], now_ms: int) -> Plan:
    """Returns an empty plan. Raises SearchError if the aggregations would be invalid for any index."""
    mapping = Mapping({}, {})
    aggregations = {key: body[key] for key in ("aggs", "aggregations") if key in body}
    try:
        compile_search("", mapping, aggregations, now_ms)
    except SearchError as error:
        if error.error_type != QUERY_SHARD:
            raise
    return compile_search("", mapping, {}, now_ms)
