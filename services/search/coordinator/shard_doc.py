"""The sort key `_shard_doc`, which is unique among the documents of a point in time.

Shards sort by `_doc` instead. The coordinator converts a `_doc` value D of the shard at position P, out of N shards, to
D * N + P, and converts `search_after` in the other direction.
"""

import asyncio
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.coordinator.cursors import Scroll
from services.search.errors import unsupported
from services.search.options import as_list
from services.search.plan import Hit

SHARD_DOC = "_shard_doc"
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def _sort_criteria(body: dict[str, Any]) -> list[tuple[str, Any]]:
    """Returns the name and the options of each sort criterion."""
    criteria: list[tuple[str, Any]] = []
    for entry in as_list(body.get("sort")):
        if isinstance(entry, dict):
            criteria += entry.items()
        else:
            criteria.append((str(entry), None))
    return criteria


def replace_shard_doc(body: dict[str, Any], *, by_default: bool) -> dict[str, Any] | None:
    """Returns a body that sorts by `_doc` instead, or None if the sort has no `_shard_doc`. Raises SearchError.

    With `by_default`, a sort ends with `_shard_doc` unless `search_after` lacks a value for it.
    """
    criteria = _sort_criteria(body)
    if not criteria:
        return None
    names = [name for name, _ in criteria]
    if SHARD_DOC in names[:-1]:
        raise unsupported(f"a sort key after [{SHARD_DOC}]")
    after = as_list(body.get("search_after"))
    allows_tiebreaker = not after or len(after) == len(criteria) + 1
    if names[-1] == SHARD_DOC:
        _, order = criteria.pop()
    elif by_default and allows_tiebreaker:
        order = None
    else:
        return None
    criteria.append(("_doc", order))
    return body | {"sort": [{name: options} for name, options in criteria]}


def use_shard_doc(search: Scroll, shards: list[bytes]) -> None:
    """Converts the `search_after` of each cursor of a search whose body came from `replace_shard_doc`."""
    positions = {key: position for position, key in enumerate(shards)}
    search.shard_order = shards
    for cursor in search.cursors:
        page = cursor.plan.page
        if not page.after:
            continue
        document, remainder = divmod(page.after[-1] - positions[cursor.key], len(shards))
        if page.sort[-1].descending and remainder > 0:
            document += 1  # The value lies between two documents, and the lower one follows it.
        page = replace(page, after=[*page.after[:-1], document])
        cursor.plan = replace(cursor.plan, page=page)


async def convert_shard_doc(search: Scroll) -> None:
    """Converts the last sort value of all hits in the cursors' results from `_doc` to `_shard_doc`."""
    last_key = len(search.plan.page.sort) - 1
    shard_count = len(search.shard_order)
    for cursor in search.cursors:
        result = cursor.result
        if result is None:
            continue
        position = search.shard_order.index(cursor.key)
        hits = [_convert_hit(hit, last_key, position, shard_count) for hit in result.hits.hits]
        cursor.result = replace(result, hits=replace(result.hits, hits=hits))
        await asyncio.sleep(0)


def _convert_hit(hit: Hit, last_key: int, position: int, shard_count: int) -> Hit:
    values = hit.values.copy()
    values[last_key] = values[last_key] * shard_count + position
    members = _decode_members(hit.json)
    shown_values = msgspec.json.decode(members["sort"])
    shown_values[last_key] = values[last_key]
    return replace(hit, values=values, json=msgspec.json.encode(members | {"sort": shown_values}))
