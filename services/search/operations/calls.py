"""The calls of the search service's console page. Queries and sources stay encoded, so that numbers remain exact."""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Annotated, Any
from urllib.parse import quote

import msgspec
from msgspec import Meta, Raw, Struct, field

from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, PREVIEW_BYTES, Call, CallContext, Value
from services.search.mapping.settings import SHARDS_MAX

PREVIEW_FIELDS = 8
PREVIEW_DEPTH_MAX = 8
HIGHLIGHT_BYTES_MAX = 1000
DETAILS_BYTES_MAX = 32 << 10
PARSED_SOURCE_BYTES_MAX = 64 << 10
"""The size above which a row shows the beginning of the source instead of its fields."""
_HIGHLIGHT = {"fragment_size": 200, "number_of_fragments": 3, "fields": {"*": {}}}
_HIGHLIGHT_MARKUP = {"encoder": "html", "pre_tags": ["<em>"], "post_tags": ["</em>"]}
_ALL_DOCUMENTS: dict[str, object] = {"match_all": {}}
HIGHLIGHTED_CHARACTERS_MAX = 20_000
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
    reason = (error.get("root_cause") or [error])[0].get("reason") if isinstance(error, dict) else error
    return HttpError(status, str(reason))


async def _get(context: CallContext, target: str, data: bytes = b"") -> bytes:
    status, body = await context.api.forward(target, "GET", data)
    if status != 200:
        raise _reject(status, msgspec.json.decode(body).get("error"))
    return body


async def _run_search(context: CallContext, index: str, body: Mapping[str, object]) -> _Response:
    """Uses `_msearch`, whose path does not contain the name of the index."""
    lines = (msgspec.json.encode(each).translate(None, b"\r\n") for each in ({"index": index or "*"}, body))
    found = await _get(context, "/_msearch", b"\n".join(lines) + b"\n")
    (response,) = msgspec.json.decode(found, type=_Responses).responses
    if response.error:
        raise _reject(response.status, response.error)
    return response


async def _list_indexes(context: CallContext, _: _Nothing) -> Raw:
    return Raw(await _get(context, "/_cat/indices?format=json&h=index,docs.count&s=index"))


async def _get_mapping(context: CallContext, asked: _GetMapping) -> Value:
    return Value.of(await _get(context, f"/{quote(asked.index, safe='')}/_mapping"))


async def _get_document(context: CallContext, asked: _GetDocument) -> Value:
    """Searches for the ID, which a path could not always contain. Each shard can have a document with that ID."""
    query = {"ids": {"values": [asked.id]}}
    found = (await _run_search(context, asked.index, {"query": query, "size": 1})).hits
    if found.total is not None and found.total.value > 1:
        size = min(found.total.value, SHARDS_MAX)
        found = (await _run_search(context, asked.index, {"query": query, "size": size})).hits
    for hit in found.hits:
        if msgspec.json.decode(hit.get("_routing", b"null")) == asked.routing:
            return Value.of(bytes(hit.get("_source", b"")))
    raise HttpError(404, "the document does not exist")


def _flatten(source: bytes, prefix: str = "", depth: int = 0) -> Iterator[tuple[str, bytes]]:
    """Yields the dotted name and the text of each field."""
    for name, raw in _decode_members(source).items():
        value = bytes(raw)
        if value.startswith(b"{") and value != b"{}" and depth < PREVIEW_DEPTH_MAX:
            yield from _flatten(value, f"{prefix}{name}.", depth + 1)
        else:
            yield prefix + name, msgspec.json.decode(value).encode() if value.startswith(b'"') else value


def _to_row(hit: dict[str, Raw]) -> _HitRow:
    index, name, score, routing, marked = (
        msgspec.json.decode(hit.get(key, b"null")) for key in (*_SHOWN_IN_ROW[:3], "_routing", "highlight")
    )
    source = bytes(hit.get("_source", b"{}"))
    try:
        is_small = len(source) <= PARSED_SOURCE_BYTES_MAX
        fields = list(islice(_flatten(source), PREVIEW_FIELDS + 1)) if is_small else [("_source", source)]
    except (ValueError, RecursionError):
        fields = [("_source", source)]
    highlights = [(key, " … ".join(fragments).encode()) for key, fragments in (marked or {}).items()]
    details = {key: value for key, value in hit.items() if key not in _SHOWN_IN_ROW}
    return _HitRow(
        index,
        name,
        routing,
        score,
        [(key, Value.of(text, PREVIEW_BYTES)) for key, text in fields[:PREVIEW_FIELDS]],
        [(key, Value.of(text, HIGHLIGHT_BYTES_MAX)) for key, text in highlights[:PREVIEW_FIELDS]],
        max(len(fields), len(highlights)) > PREVIEW_FIELDS,
        Value.of(msgspec.json.encode(details), DETAILS_BYTES_MAX) if details else None,
    )


def _parse_query(query: str) -> tuple[dict[str, object], _Paging]:
    if not (query := query.strip()).startswith("{"):
        return {"query": {"query_string": {"query": query}} if query not in ("", "*") else _ALL_DOCUMENTS}, _Paging()
    try:
        return {**_decode_members(query)}, msgspec.json.decode(query, type=_Paging)
    except (msgspec.DecodeError, RecursionError) as error:
        raise HttpError(400, f"the JSON query is invalid: {error}") from None


def _page_body(body: dict[str, object], paging: _Paging, cursor: _Cursor) -> dict[str, object]:
    """Returns the body for the hits after `cursor`. `search_after` is not limited to the first 10,000, as `from` is."""
    body = {"track_total_hits": True, **body}
    if body.get("query", _ALL_DOCUMENTS) is not _ALL_DOCUMENTS:  # Highlighting analyzes every field of every hit.
        body["highlight"] = {
            **_HIGHLIGHT,
            "max_analyzer_offset": HIGHLIGHTED_CHARACTERS_MAX,
            **paging.highlight,
            **_HIGHLIGHT_MARKUP,
        }
    if cursor.seen:
        body = {name: value for name, value in body.items() if name not in _FIRST_PAGE_ONLY}
    if not body.keys().isdisjoint(_OFFSET_PAGED):
        return body | {"from": paging.start + cursor.seen}
    keys = paging.sort or "_score"
    body["sort"] = [*(keys if isinstance(keys, list) else [keys]), "_index", "_id"]
    return body | {"from": 0, "search_after": cursor.after} if cursor.after else body


def _describe_gaps(response: _Response) -> str:
    if failed := response.shards.get("failed"):
        reason = next((each["reason"].get("reason") for each in response.shards.get("failures", ())), "")
        return f"The results are incomplete: {failed} of {response.shards['total']} shards failed: {reason}"
    if response.timed_out or response.terminated_early:
        return "The results are incomplete: the search reached its timeout or terminate_after limit."
    return ""


async def _fetch_page(
    context: CallContext, index: str, body: dict[str, object], limit: int, remaining: int
) -> tuple[_Response, int]:
    """Requests one hit more than `limit`, which it lowers until the response fits. Returns both."""
    while True:
        try:
            return await _run_search(context, index, body | {"size": min(limit + 1, remaining)}), limit
        except HttpError as error:
            if error.status != 502 or limit == 1:  # The status of a response that is too large.
                raise
            limit = max(1, limit // 8)


async def _search(context: CallContext, asked: _Search) -> dict[str, object]:
    """Returns a `ListPage` of hits, with the other parts of the response. A body's `size` limits all pages together."""
    body, paging = _parse_query(asked.query)
    try:
        cursor = msgspec.json.decode(asked.cursor or "[]", type=_Cursor)
    except (msgspec.DecodeError, RecursionError):
        raise HttpError(400, "the cursor is invalid") from None
    body = _page_body(body, paging, cursor)
    remaining = asked.limit + 1 if paging.size is None else max(0, paging.size - cursor.seen)
    response, limit = await _fetch_page(context, asked.index, body, asked.limit, remaining)
    hits = response.hits.hits[:limit]
    following = ""
    if len(response.hits.hits) > limit:
        after = msgspec.json.decode(hits[-1].get("sort", b"[]"), type=list[Raw])
        following = msgspec.json.encode(_Cursor(cursor.seen + limit, after)).decode()
    total = response.hits.total
    seen = cursor.seen + len(hits)
    is_limited = seen == paging.size and total is not None and total.value > seen
    parts = {"Aggregations": response.aggregations, "Suggestions": response.suggest}
    return {
        "rows": list(map(_to_row, hits)),
        "next": following,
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
