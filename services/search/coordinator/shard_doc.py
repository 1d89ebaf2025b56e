"""The sort key `_shard_doc`, which is unique among the documents of a point in time.

Shards sort by `_doc` instead. The coordinator converts a `_doc` value D of the shard at position P, out of N shards, to
D * N + P, and converts `search_after` in the other direction.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.coordinator.cursors import Scroll
from services.search.errors import unsupported
from services.search.options import as_list
from services.search.plan import Hit, ShardResult

SHARD_DOC = "_shard_doc"
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def replace_shard_doc(body: dict[str, Any], *, by_default: bool) -> dict[str, Any] | None:
    """Returns a body that sorts by `_doc` instead, or None if the sort has no `_shard_doc`. Raises SearchError."""
    criteria = (each if isinstance(each, dict) else {str(each): None} for each in as_list(body.get("sort")))
    entries = [item for each in criteria for item in each.items()]
    if any(name == SHARD_DOC for name, _ in entries[:-1]):
        raise unsupported(f"a sort key after [{SHARD_DOC}]")
    if entries and entries[-1][0] == SHARD_DOC:
        order = entries.pop()[1]
    elif by_default and entries and len(as_list(body.get("search_after"))) in (0, len(entries) + 1):
        order = None
    else:
        return None
    return body | {"sort": [{name: options} for name, options in (*entries, ("_doc", order))]}


def use_shard_doc(search: Scroll, shards: list[bytes]) -> None:
    """Converts the `search_after` of each cursor of a search whose body came from `replace_shard_doc`."""
    positions = {key: at for at, key in enumerate(shards)}
    search.shard_order = shards
    for cursor in search.cursors:
        if after := (page := cursor.plan.page).after:
            document, remainder = divmod(after[-1] - positions[cursor.key], len(shards))
            document += page.sort[-1].descending and remainder > 0
            cursor.plan = replace(cursor.plan, page=replace(page, after=[*after[:-1], document]))


def with_shard_doc(result: ShardResult, at: int, position: int, shards: int) -> ShardResult:
    """Converts the sort value with the index `at` in all hits of a shard."""

    def convert(hit: Hit) -> Hit:
        values = hit.values.copy()
        members = _decode_members(hit.json)
        shown = msgspec.json.decode(members["sort"])
        shown[at] = values[at] = values[at] * shards + position
        return replace(hit, values=values, json=msgspec.json.encode(members | {"sort": shown}))

    return replace(result, hits=replace(result.hits, hits=[*map(convert, result.hits.hits)]))
