"""Merges the results and the failures of a search's shards into one page."""

from typing import Any

from services.search.aggregations.kinds import may_grow_in_merge
from services.search.coordinator.cursors import Cursor, Scroll, shard_number
from services.search.errors import ILLEGAL_ARGUMENT, TIMEOUT, SearchError
from services.search.execution.search import advance_scroll, merge_results
from services.search.result_size import ITEM_BYTES, is_node_full

INLINE_MERGE_BYTES_MAX = 300_000
"""The size of the shards' results up to which they are merged on the event loop."""


class ShardsFailed(SearchError):
    """A search failed on all shards, or on some shards if the client does not accept partial results."""

    def __init__(self, first: SearchError, failures: list[dict[str, Any]], *, is_total: bool) -> None:
        reason = "all shards failed" if is_total else "Partial shards failure"
        super().__init__("search_phase_execution_exception", reason, first.status)
        self._details = {"root_cause": [first.cause()], "phase": "query", "failed_shards": failures}

    def body(self) -> dict[str, Any]:
        return {"error": self.cause() | self._details, "status": self.status}


def has_many_hits(search: Scroll) -> bool:
    """Returns whether sorting the hits of all shards needs a thread. It does not read their sources."""
    if len(search.cursors) == 1:
        return False
    count = sum(len(cursor.result.hits.hits) for cursor in search.cursors if cursor.result)
    return count * ITEM_BYTES > INLINE_MERGE_BYTES_MAX


def is_costly_to_merge(search: Scroll) -> bool:
    """Returns whether the first page must be merged in a thread.

    A merge changes the shards' results, so it cannot start on the event loop and be repeated in a thread.
    """
    plan = search.plan
    if plan.aggregations and may_grow_in_merge(plan.aggregations):
        return True
    has_more_than_hits = plan.aggregations or plan.suggesters or plan.page.collapse
    if has_more_than_hits and any(map(_may_have_large_result, search.cursors)):
        return True
    return has_many_hits(search)


def _may_have_large_result(cursor: Cursor) -> bool:
    if cursor.result is None:
        return False
    is_remote = cursor.opened is None  # The size of another node's aggregations is unknown.
    return is_remote or cursor.size.used_bytes > INLINE_MERGE_BYTES_MAX


def merge_page(
    search: Scroll,
    node_name: str,
    *,
    is_first: bool = False,
    is_scroll: bool = True,
    typed_keys: bool = False,
    partial_results: bool = True,
) -> dict[str, Any]:
    """Returns the response for the cursors' results, and advances the cursors of a scroll. Raises SearchError."""
    answered = []
    results = []
    errors = []
    failures = []
    for cursor in search.cursors:
        if cursor.error is not None:
            if is_node_full(cursor.error):  # Other clients' requests must not make a result partial.
                raise cursor.error
            errors.append(cursor.error)
            failures.append(_describe_failure(cursor, cursor.error, node_name))
        if cursor.result is not None:
            answered.append(cursor)
            results.append(cursor.result)

    total = len(search.cursors)
    shards: dict[str, Any] = {"total": total, "successful": total - len(errors), "skipped": 0, "failed": len(errors)}
    has_timed_out = False
    if errors:
        is_total = len(errors) == total
        if is_total or not partial_results:
            raise ShardsFailed(errors[0], failures, is_total=is_total)
        shards["failures"] = failures
        has_timed_out = any(error.error_type == TIMEOUT for error in errors)

    try:
        merged = merge_results(search.plan, results, aggregations=is_first, typed_keys=typed_keys)
    except TypeError:
        indexes = {cursor.plan.index for cursor in answered}
        if len(indexes) < 2:
            raise
        raise SearchError(ILLEGAL_ARGUMENT, "a sorted or aggregated field has different types in the indexes") from None

    if is_scroll:
        offsets = advance_scroll(search.plan, results, [cursor.offset for cursor in answered])
        for cursor, offset in zip(answered, offsets, strict=True):
            cursor.offset = offset
            cursor.result = None
    if search.cursors and search.cursors[0].terminate_after:
        merged["terminated_early"] = any(cursor.is_terminated for cursor in search.cursors)
    return {"timed_out": has_timed_out, "_shards": shards, **merged}


def _describe_failure(cursor: Cursor, error: SearchError, node_name: str) -> dict[str, Any]:
    return {"shard": shard_number(cursor.key), "index": cursor.plan.index, "node": node_name, "reason": error.cause()}
