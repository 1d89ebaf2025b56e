"""Encodes the hits of one shard, and merges the hits of several shards."""

from typing import Any

import msgspec

from runtime.search_index import Snapshot
from services.search.errors import SearchError
from services.search.execution.highlighting import highlight
from services.search.execution.ranking import BY_SCORE, Ranked, sort_items
from services.search.mapping.documents import Stored, decode_stored, values_at
from services.search.mapping.fields import display_value
from services.search.mapping.mapping import Mapping
from services.search.options import glob_matches
from services.search.plan import Hit, Hits, Page
from services.search.query.page import missing_sort_value

HITS_BYTES_MAX = 100 << 20


def _selects(patterns: list[str], path: str) -> bool:
    """Returns whether a pattern matches the path or an object that contains it. A key can contain dots."""
    return any(
        glob_matches(pattern, path) or ("." in path and glob_matches(pattern + ".*", path)) for pattern in patterns
    )


def filter_source(source: Any, includes: list[str], excludes: list[str], prefix: str = "") -> Any:
    """Returns the part of a source that the patterns select. An empty `includes` selects everything."""
    if isinstance(source, list):
        kept = [filter_source(each, includes, excludes, prefix) for each in source]
        return [each for each in kept if each] if includes else kept
    if not isinstance(source, dict):
        return None if includes else source
    result = {}
    for key, value in source.items():
        path = prefix + key
        if not _selects(excludes, path):
            own = [] if _selects(includes, path) else includes
            if (kept := filter_source(value, own, excludes, path + ".")) or not own:
                result[key] = kept
    return result


def _fields(mapping: Mapping, names: list[str], stored: Stored, source: Any) -> dict[str, list[Any]]:
    found = {}
    for field in filter(None, map(mapping.fields.get, names)):
        if field.key in stored.values:
            found[field.name] = [display_value(field.type, value, field.format) for value in stored.values[field.key]]
        elif values := values_at(source, field.name):
            found[field.name] = values
    return found


def _encode(index: str, mapping: Mapping, page: Page, match: Ranked, stored: Stored) -> bytes:
    document = stored.document
    hit: dict[str, Any] = {"_index": index, "_id": document.id, "_score": match.score}
    if document.routing is not None:
        hit["_routing"] = document.routing
    if page.version:
        hit["_version"] = document.version
    if page.seq_no:
        hit["_seq_no"], hit["_primary_term"] = document.seq_no, 1
    level, parent = hit, ""
    for path, offset in stored.nested:
        level["_nested"] = {"field": path.removeprefix(parent), "offset": offset}
        level, parent = level["_nested"], path + "."
    is_filtered = bool(page.includes or page.excludes)
    source = msgspec.json.decode(document.source) if is_filtered or page.fields or page.highlights else None
    if page.source:
        selected = filter_source(source, page.includes, page.excludes, parent) if is_filtered else None
        hit["_source"] = msgspec.Raw(document.source) if selected is None else selected
    if page.fields and (fields := _fields(mapping, page.fields, stored, source)):
        hit["fields"] = fields
    for each in page.highlights:
        if fragments := highlight(mapping, source, each):
            hit.setdefault("highlight", {})[each.field] = fragments
    if page.sort:
        hit["sort"] = [
            missing_sort_value(key) if value is None else display_value("ip", value) if key.type == "ip" else value
            for key, value in zip(page.sort, match.values, strict=True)
        ]
    return msgspec.json.encode(hit)


def fetch_hits(snapshot: Snapshot, index: str, mapping: Mapping, page: Page, total: int, matches: list[Ranked]) -> Hits:
    """Reads and encodes the documents of the matches."""
    hits, size = [], 0
    for match in matches:
        encoded = _encode(index, mapping, page, match, decode_stored(snapshot.stored(match.address)))
        if (size := size + len(encoded)) > HITS_BYTES_MAX:
            raise SearchError(
                "circuit_breaking_exception", f"the hits exceed {HITS_BYTES_MAX} bytes; reduce [size]", 429
            )
        hits.append(Hit(match.values, encoded))
    return Hits(total, max((match.score for match in matches if match.score is not None), default=None), hits)


def merged_order(page: Page, shards: list[Hits]) -> list[tuple[int, Hit]]:
    """Returns all hits in sort order, each with the position of its shard in `shards`, which breaks ties."""
    hits = [(number, hit) for number, shard in enumerate(shards) for hit in shard.hits]
    if len(shards) > 1:
        sort_items(hits, page.sort or [BY_SCORE], lambda pair: pair[1].values)
    return hits


def merge_hits(page: Page, shards: list[Hits], total_max: int | None) -> dict[str, Any]:
    """Returns the `hits` object of a response. It contains `msgspec.Raw` values, so encode it with msgspec."""
    total = sum(shard.total for shard in shards)
    result: dict[str, Any] = {}
    if total_max is not None:
        result["total"] = {"value": min(total, total_max), "relation": "eq" if total <= total_max else "gte"}
    result["max_score"] = max((shard.max_score for shard in shards if shard.max_score is not None), default=None)
    result["hits"] = [
        msgspec.Raw(hit.json) for _, hit in merged_order(page, shards)[page.start : page.start + page.size]
    ]
    return result
