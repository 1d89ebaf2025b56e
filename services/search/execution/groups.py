"""The inner hits of collapsed groups.

A group on the page can have documents in a shard whose own first groups do not include it. The coordinator therefore
merges the hits first, and then asks every shard for the inner hits of the groups on the page.
"""

from typing import Any

import msgspec

from services.search.engine import query as q
from services.search.engine.field_kinds import is_float, is_integer, is_keyword
from services.search.engine.interface import COUNT_ALL, Snapshot
from services.search.execution.hits import merge_hits, merged_order, search_inner_hits
from services.search.mapping.mapping import Mapping
from services.search.plan import Hits, Plan, ShardResult
from services.search.result_size import ResultSize

_LONG_VALUES = range(-(2**63), 2**63)
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def groups_to_expand(plan: Plan, results: list[ShardResult]) -> list[Any]:
    """Returns the `Plan.groups` of the second round, which are empty if the search needs none."""
    page = plan.page
    if page.collapse is None or not page.collapse.inner_hits:
        return []
    hits = merged_order(page, [result.hits for result in results])
    return [hit.group for _, hit in hits[page.start : page.start + page.size]]


def _members(key: str, value: Any) -> q.Query:
    """Returns the query for the documents of a group, whose value can come from an index with another field type."""
    if value is None:
        return q.negated(q.Range(key))
    if isinstance(value, str) != is_keyword(key):
        return q.NOTHING
    if is_integer(key):
        is_long = value % 1 == 0 and int(value) in _LONG_VALUES
        return q.Terms(key, [int(value)] if is_long else [])
    if is_float(key):
        return q.Terms(key, [float(value)])
    return q.Terms(key, [value])


def search_groups(
    snapshot: Snapshot, mapping: Mapping, plan: Plan, query: q.Query, size: ResultSize
) -> list[tuple[Any, list[Hits]]]:
    """Returns one shard's inner hits for each group of the plan."""
    collapse = plan.page.collapse
    assert collapse is not None
    names_bytes = sum(len(msgspec.json.encode(request.name)) for request in collapse.inner_hits)
    pages = [request.page for request in collapse.inner_hits]
    groups = []
    for value in plan.groups:
        size.add(names_bytes)  # The response repeats the names in each group.
        members = q.filtered(query, _members(collapse.key, value))
        results = [search_inner_hits(snapshot, plan.index, mapping, page, members, size) for page in pages]
        groups.append((value, results))
    return groups


def add_inner_hits(plan: Plan, results: list[ShardResult], hits: list[msgspec.Raw]) -> None:
    """Adds the merged inner hits of each group to the encoded hits of the page."""
    assert plan.page.collapse is not None
    shards = [dict(result.groups) for result in results]
    for position, value in enumerate(groups_to_expand(plan, results)):
        hit: dict[str, Any] = _decode_members(hits[position])
        inner_hits: dict[str, Any] = _decode_members(hit.get("inner_hits", b"{}"))
        for number, request in enumerate(plan.page.collapse.inner_hits):
            parts = [shard[value][number] for shard in shards if value in shard]
            inner_hits[request.name] = {"hits": merge_hits(request.page, parts, COUNT_ALL)}
        hit["inner_hits"] = inner_hits
        hits[position] = msgspec.Raw(msgspec.json.encode(hit))
