"""The calls of the search service's console page. Queries and sources stay encoded, so that numbers remain exact."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from msgspec import Meta, Raw, Struct, field

from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, PREVIEW_BYTES, Call, CallContext, Value
from services.search.mapping.settings import SHARDS_MAX
from services.search.options import as_list

PREVIEW_FIELDS = 8
ROW_JSON_BYTES_MAX = 64 << 10
"""The size of the source that a row splits into fields, and of the hit's other members that it shows."""
HIGHLIGHT_BYTES_MAX = 1000
HIGHLIGHTED_CHARACTERS_MAX = 20_000
_HIGHLIGHT = {
    "fragment_size": 200,
    "number_of_fragments": 3,
    "fields": {"*": {}},
    "max_analyzer_offset": HIGHLIGHTED_CHARACTERS_MAX,
}
_HIGHLIGHT_MARKUP = {"encoder": "html", "pre_tags": ["<em>"], "post_tags": ["</em>"]}
_ALL_DOCUMENTS: dict[str, object] = {"match_all": {}}
_RESPONSE_TOO_LARGE = 502
_PAGE_SHRINK_FACTOR = 8
_OFFSET_PAGED = ("collapse", "rescore", "search_after")
"""The options of a search to which neither sort keys nor `search_after` can be added."""
_FIRST_PAGE_ONLY = ("aggs", "aggregations", "suggest")
_SHOWN_IN_ROW = ("_index", "_id", "_score", "_source", "highlight", "sort")
_decode_members = msgspec.json.Decoder(dict[str, Raw]).decode


class _Nothing(Struct):
    pass


class _GetMapping(Struct):
    index: Annotated[str, Meta(min_length=1)]


class _GetDocument(_GetMapping):
    id: str
    routing: str | None = None


class _Search(Struct):
    index: str = ""
    query: Annotated[str, Meta(max_length=100_000)] = ""
    """A query string, or the JSON body of a search."""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class _Paging(Struct):
    """The members of a search's body that paging changes."""

    size: Annotated[int, Meta(ge=0)] | None = None
    start: Annotated[int, Meta(ge=0)] = field(default=0, name="from")
    sort: Any = None
    highlight: dict[str, Raw] = {}


class _Cursor(Struct, array_like=True):
    seen: Annotated[int, Meta(ge=0)] = 0
    """The number of hits on the earlier pages."""
    after: list[Raw] = []
    """The sort values of the last hit."""


class _Total(Struct):
    value: int
    relation: str


class _Hits(Struct):
    hits: list[dict[str, Raw]] = []
    total: _Total | None = None


class _Response(Struct):
    hits: _Hits = field(default_factory=_Hits)
    took: int = 0
    timed_out: bool = False
    terminated_early: bool = False
    shards: dict[str, Any] = field(default={}, name="_shards")
    aggregations: Raw = Raw()
    suggest: Raw = Raw()
    error: Any = None
    status: int = 200


class _Responses(Struct):
    responses: tuple[_Response]


class _HitRow(Struct):
    index: str
    id: str
    routing: str | None
    score: float | None
    fields: list[tuple[str, Value]]
    highlights: list[tuple[str, Value]]
    """HTML fragments in which the only tag is `em`."""
    has_more_fields: bool
    details: Value | None
    """The hit's other members, such as `fields` and `inner_hits`."""


def _reject(status: int, error: Any) -> HttpError:
    """Converts the `error` of a response, which is an object or text."""
    if not isinstance(error, dict):
        return HttpError(status, str(error))
    causes = error.get("root_cause") or [error]
    return HttpError(status, str(causes[0].get("reason")))


async def _get(context: CallContext, target: str, data: bytes = b"") -> bytes:
    status, body = await context.api.forward(target, "GET", data)
    if status != 200:
        raise _reject(status, msgspec.json.decode(body).get("error"))
    return body


def _json_line(value: object) -> bytes:
    """Encodes a value as one line. The parts that stay encoded can contain line breaks."""
    return msgspec.json.encode(value).translate(None, b"\r\n") + b"\n"


async def _run_search(context: CallContext, index: str, body: Mapping[str, object]) -> _Response:
    """Uses `_msearch`, whose path does not contain the name of the index."""
    header = {"index": index or "*"}
    encoded = await _get(context, "/_msearch", _json_line(header) + _json_line(body))
    (response,) = msgspec.json.decode(encoded, type=_Responses).responses
    if response.error:
        raise _reject(response.status, response.error)
    return response


async def _list_indexes(context: CallContext, _: _Nothing) -> Raw:
    return Raw(await _get(context, "/_cat/indices?format=json&h=index,docs.count&s=index"))


async def _get_mapping(context: CallContext, request: _GetMapping) -> Value:
    return Value.of(await _get(context, f"/{quote(request.index, safe='')}/_mapping"))


async def _get_document(context: CallContext, request: _GetDocument) -> Value:
    """Searches for the ID, which a path could not always contain. Each shard can have a document with that ID."""
    query = {"ids": {"values": [request.id]}}
    response = await _run_search(context, request.index, {"query": query, "size": 1})
    total = response.hits.total
    if total is not None and total.value > 1:
        response = await _run_search(context, request.index, {"query": query, "size": min(total.value, SHARDS_MAX)})
    for hit in response.hits.hits:
        if _decode_member(hit, "_routing") == request.routing:
            return Value.of(bytes(hit.get("_source", b"")))
    raise HttpError(404, "the document does not exist")


def _decode_member(hit: dict[str, Raw], key: str) -> Any:
    """Returns a member of a hit, or None if it is missing."""
    return msgspec.json.decode(hit.get(key, b"null"))


def _flatten(source: bytes, prefix: str = "") -> Iterator[tuple[str, bytes]]:
    """Yields the dotted name and the text of each field."""
    for name, raw in _decode_members(source).items():
        value = bytes(raw)
        if value.startswith(b"{") and value != b"{}":
            yield from _flatten(value, f"{prefix}{name}.")
        elif value.startswith(b'"'):
            yield prefix + name, msgspec.json.decode(value).encode()
        else:
            yield prefix + name, value


def _first_fields(source: bytes) -> list[tuple[str, bytes]]:
    """Returns one field more than a row shows. A source that is large or cannot be decoded is a single field."""
    if len(source) <= ROW_JSON_BYTES_MAX:
        with suppress(ValueError, RecursionError):
            return list(islice(_flatten(source), PREVIEW_FIELDS + 1))
    return [("_source", source)]


def _to_row(hit: dict[str, Raw]) -> _HitRow:
    fields = _first_fields(bytes(hit.get("_source", b"{}")))
    fragments_by_field = _decode_member(hit, "highlight") or {}
    highlights = [(name, " … ".join(fragments).encode()) for name, fragments in fragments_by_field.items()]
    details = {key: value for key, value in hit.items() if key not in _SHOWN_IN_ROW}
    return _HitRow(
        index=_decode_member(hit, "_index"),
        id=_decode_member(hit, "_id"),
        routing=_decode_member(hit, "_routing"),
        score=_decode_member(hit, "_score"),
        fields=[(name, Value.of(text, PREVIEW_BYTES)) for name, text in fields[:PREVIEW_FIELDS]],
        highlights=[(name, Value.of(text, HIGHLIGHT_BYTES_MAX)) for name, text in highlights[:PREVIEW_FIELDS]],
        has_more_fields=max(len(fields), len(highlights)) > PREVIEW_FIELDS,
        details=Value.of(msgspec.json.encode(details), ROW_JSON_BYTES_MAX) if details else None,
    )


def _parse_query(query: str) -> tuple[dict[str, object], _Paging]:
    """Returns the search body for a query string or a JSON body, and its options for paging."""
    query = query.strip()
    if query in ("", "*"):
        return {"query": _ALL_DOCUMENTS}, _Paging()
    if not query.startswith("{"):
        return {"query": {"query_string": {"query": query}}}, _Paging()
    try:
        return dict(_decode_members(query)), msgspec.json.decode(query, type=_Paging)
    except (msgspec.DecodeError, RecursionError) as error:
        raise HttpError(400, f"the JSON query is invalid: {error}") from None


def _page_body(body: dict[str, object], paging: _Paging, cursor: _Cursor) -> dict[str, object]:
    """Returns the body for the hits after `cursor`. `search_after` is not limited to the first 10,000, as `from` is."""
    body = {"track_total_hits": True, **body}
    has_query = body.get("query", _ALL_DOCUMENTS) is not _ALL_DOCUMENTS
    if has_query:  # Highlighting analyzes every field of every hit.
        body["highlight"] = {**_HIGHLIGHT, **paging.highlight, **_HIGHLIGHT_MARKUP}
    if cursor.seen:
        body = {name: value for name, value in body.items() if name not in _FIRST_PAGE_ONLY}
    pages_by_offset = not body.keys().isdisjoint(_OFFSET_PAGED)
    if pages_by_offset:
        return body | {"from": paging.start + cursor.seen}
    body["sort"] = [*as_list(paging.sort or "_score"), "_index", "_id"]  # The last two keys break ties.
    if cursor.after:
        body["from"] = 0
        body["search_after"] = cursor.after
    return body


def _describe_gaps(response: _Response) -> str:
    """Returns a warning if a response can lack matches, or else an empty string."""
    if failed := response.shards.get("failed"):
        failures = response.shards.get("failures")
        reason = failures[0]["reason"].get("reason") if failures else ""
        return f"The results are incomplete: {failed} of {response.shards['total']} shards failed: {reason}"
    if response.timed_out or response.terminated_early:
        return "The results are incomplete: the search reached its timeout or terminate_after limit."
    return ""


async def _fetch_page(
    context: CallContext, index: str, body: dict[str, object], limit: int, remaining: int
) -> tuple[_Response, int]:
    """Returns a response and the page size, which is `limit` or lower if the response would be too large."""
    while True:
        size = min(limit + 1, remaining)  # The extra hit shows whether there is a next page.
        try:
            response = await _run_search(context, index, body | {"size": size})
        except HttpError as error:
            if error.status != _RESPONSE_TOO_LARGE or limit == 1:
                raise
            limit = max(1, limit // _PAGE_SHRINK_FACTOR)
        else:
            return response, limit


async def _search(context: CallContext, request: _Search) -> dict[str, object]:
    """Returns a `ListPage` of hits, with the other parts of the response. A body's `size` limits all pages together."""
    body, paging = _parse_query(request.query)
    try:
        cursor = msgspec.json.decode(request.cursor or "[]", type=_Cursor)
    except (msgspec.DecodeError, RecursionError):
        raise HttpError(400, "the cursor is invalid") from None
    body = _page_body(body, paging, cursor)
    remaining = request.limit + 1
    if paging.size is not None:
        remaining = max(0, paging.size - cursor.seen)
    response, limit = await _fetch_page(context, request.index, body, request.limit, remaining)
    hits = response.hits.hits[:limit]
    next_cursor = ""
    if len(response.hits.hits) > limit:
        after = msgspec.json.decode(hits[-1].get("sort", b"[]"), type=list[Raw])
        next_cursor = msgspec.json.encode(_Cursor(cursor.seen + limit, after)).decode()
    total = response.hits.total
    seen = cursor.seen + len(hits)
    is_limited = seen == paging.size and total is not None and total.value > seen
    parts = {"Aggregations": response.aggregations, "Suggestions": response.suggest}
    return {
        "rows": list(map(_to_row, hits)),
        "next": next_cursor,
        "note": f"The query's size limits the hits to {paging.size:,}." if is_limited else "",
        "total": total,
        "took_ms": response.took,
        "warning": _describe_gaps(response),
        "parts": {title: Value.of(bytes(part)) for title, part in parts.items() if len(part)},
    }


CALLS = {
    "indexes": Call(_list_indexes, _Nothing),
    "mapping": Call(_get_mapping, _GetMapping),
    "document": Call(_get_document, _GetDocument),
    "search": Call(_search, _Search),
}
