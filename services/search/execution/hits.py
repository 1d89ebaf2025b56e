"""Encodes the hits of one shard, and merges the hits of several shards."""

from collections.abc import Iterable, Iterator
from functools import cache, partial
from math import inf
from operator import attrgetter
from typing import Any

import msgspec

from services.search.engine.interface import Snapshot
from services.search.execution.highlighting import highlight
from services.search.execution.ranking import BY_SCORE, Ranked, sort_items
from services.search.execution.source_filter import SourceFilter
from services.search.mapping.documents import Stored, decode_stored, field_values, values_at
from services.search.mapping.fields import Field, display_value, source_value
from services.search.mapping.mapping import Mapping
from services.search.number_format import format_number
from services.search.plan import Hit, Hits, Page
from services.search.query.page import missing_sort_value
from services.search.result_size import ResultSize

HITS_BYTES_MAX = 100 << 20
"""The maximum size of the hits of one shard, including those in aggregations."""


class _HitJson(msgspec.Struct, omit_defaults=True, gc=False):
    """A hit in a response."""

    _index: str
    _id: str
    _score: float | None
    _routing: str | None = None
    _source: Any = None
    _version: int | None = None
    _seq_no: int | None = None
    _primary_term: int | None = None
    _nested: Any = None
    fields: dict[str, msgspec.Raw] | None = None
    highlight: dict[str, msgspec.Raw] | None = None
    sort: list[Any] | None = None


_encode = msgspec.json.Encoder().encode
_address, _json = attrgetter("address"), attrgetter("json")


def new_hits_size(parent: ResultSize) -> ResultSize:
    """Returns the counter for the hits of one shard."""
    return ResultSize("hits", HITS_BYTES_MAX, parent)


def _encode_values(pairs: Iterable[tuple[str, list[Any]]], size: ResultSize) -> dict[str, msgspec.Raw] | None:
    """Encodes the lists that are not empty. Each multi-field repeats its value, so the total is checked after each."""
    found, total = {}, 0
    for name, values in pairs:
        if values:
            found[name] = msgspec.Raw(_encode(values))
            size.require_room(total := total + len(found[name]))
    return found or None


def _formatted(field: Field, value: Any, pattern: str) -> Any:
    if pattern and not field.type.startswith("date"):
        return format_number(value, pattern)
    return display_value(field.type, value, pattern or field.format)


def _fields(mapping: Mapping, page: Page, stored: Stored, source: Any) -> Iterator[tuple[str, list[Any]]]:
    """Yields the requested fields of a hit. Doc values are sorted, and all other values have the source's order."""
    scope = stored.nested[-1][0] if stored.nested else ""
    parsed = cache(partial(field_values, mapping, source, scope))
    stored_names, docvalue_names = set(page.stored_fields), set(page.docvalue_fields)
    for field in filter(None, map(mapping.fields.get, page.fields)):
        is_stored = field.name in stored_names
        if is_stored and field.scope != scope:
            continue
        if field.key[0] == "-":
            values = values_at(source, field.name)
        elif field.name in docvalue_names and field.type != "text":
            own = stored.values.get(field.key, ())
            values = [_formatted(field, value, each) for each in page.formats.get(field.name, [""]) for value in own]
        elif formats := page.formats.get(field.name):
            values = [_formatted(field, value, formats[0]) for value in parsed(copies=False).get(field.name, ())]
        else:
            values = [source_value(field, value) for value in parsed(copies=is_stored).get(field.name, ())]
        yield field.name, values


def _apply_options(
    hit: _HitJson,
    mapping: Mapping,
    page: Page,
    match: Ranked,
    stored: Stored,
    selection: SourceFilter | None,
    *,
    size: ResultSize,
) -> None:
    """Adds the optional parts of a hit, and filters its source."""
    document = stored.document
    if page.version:
        hit._version = document.version
    if page.seq_no:
        hit._seq_no, hit._primary_term = document.seq_no, 1
    outermost: dict[str, Any] = {}
    level, parent = outermost, ""
    for path, offset in stored.nested:
        level["_nested"] = {"field": path.removeprefix(parent), "offset": offset}
        level, parent = level["_nested"], path + "."
    hit._nested = outermost.get("_nested")
    source = msgspec.json.decode(document.source) if selection or page.fields or page.highlights else None
    if not page.source:
        hit._source = None
    elif selection:
        hit._source = selection.apply(source, parent)
    if page.fields:
        hit.fields = _encode_values(_fields(mapping, page, stored, source), size)
    if page.highlights:
        fragments = ((each.field, highlight(mapping, source, each, size)) for each in page.highlights)
        hit.highlight = _encode_values(fragments, size)
    if page.sort:
        hit.sort = [
            missing_sort_value(key) if value is None else display_value("ip", value) if key.type == "ip" else value
            for key, value in zip(page.sort, match.values, strict=True)
        ]


def fetch_hits(
    snapshot: Snapshot,
    index: str,
    mapping: Mapping,
    page: Page,
    total: int,
    matches: list[Ranked],
    size: ResultSize,
    source_bytes_max: float = inf,
) -> Hits:
    """Reads and encodes the documents of the matches. It stops after the one that reaches `source_bytes_max`."""
    if not matches:
        return Hits(total, None, [])
    hits, has_options = [], page != Page(page.start, page.size)
    selection = SourceFilter(page.includes, page.excludes) if page.includes or page.excludes else None
    for match, stored in zip(matches, map(decode_stored, snapshot.stored(map(_address, matches))), strict=True):
        document = stored.document
        hit = _HitJson(index, document.id, match.score, document.routing, msgspec.Raw(document.source))
        if has_options or stored.nested:
            _apply_options(hit, mapping, page, match, stored, selection, size=size)
        encoded = _encode(hit)
        size.add(len(encoded))
        hits.append(Hit(match.values, encoded))
        if (source_bytes_max := source_bytes_max - len(document.source)) <= 0:
            break
    return Hits(total, max([match.score for match in matches if match.score is not None], default=None), hits)


def merged_order(page: Page, shards: list[Hits]) -> list[tuple[int, Hit]]:
    """Returns all hits in sort order, each with the position of its shard in `shards`, which breaks ties."""
    hits = [(number, hit) for number, shard in enumerate(shards) for hit in shard.hits]
    if len(shards) > 1:
        sort_items(hits, page.sort or [BY_SCORE], lambda pair: pair[1].values)
    return hits


def merge_hits(page: Page, shards: list[Hits], total_max: int | None) -> dict[str, Any]:
    """Returns the `hits` object of a response. It contains `msgspec.Raw` values, so encode it with msgspec."""
    total, max_score = 0, None
    for shard in shards:
        total += shard.total
        if shard.max_score is not None and (max_score is None or shard.max_score > max_score):
            max_score = shard.max_score
    result: dict[str, Any] = {}
    if total_max is not None:
        result["total"] = {"value": min(total, total_max), "relation": "eq" if total <= total_max else "gte"}
    result["max_score"] = max_score
    hits = shards[0].hits if len(shards) == 1 else [hit for _, hit in merged_order(page, shards)]
    result["hits"] = list(map(msgspec.Raw, map(_json, hits[page.start : page.start + page.size])))
    return result
