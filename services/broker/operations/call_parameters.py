"""The parameters that the calls for topics and queues share, and the paging of their lists."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Any
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct

from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, CallContext, ListPage, SearchText

Name = Annotated[str, Meta(min_length=1)]
Number = Annotated[str, Meta(pattern=r"\A[0-9]{1,18}\Z")]
OptionalNumber = Annotated[str, Meta(pattern=r"\A[0-9]{0,18}\Z")]
PartitionNumber = Annotated[int, Meta(ge=0, lt=1 << 31)]
Limit = Annotated[int, Meta(ge=1, le=PAGE_ROWS)]
_AFTER = ">"
"""The first character of a cursor of names, which distinguishes the empty name from the end of the list."""


class Header(Struct):
    """A header of a new record or message."""

    name: str
    value: bytes


class ListNames(Struct):
    """A request for a part of the topics, groups or queues."""

    contains: SearchText = ""
    cursor: str = ""
    limit: Limit = PAGE_ROWS


def resource_path(collection: str, name: str) -> str:
    """Returns the URL path of a topic, group or queue."""
    return f"/v1/broker/{collection}/{quote(name, safe='')}"


async def list_by_name(
    context: CallContext, collection: str, asked: ListNames, describe: Callable[[str], Awaitable[Any]], **filters: str
) -> ListPage[Any]:
    """Returns a part of a collection. A user who may not list it gets the item whose name is `asked.contains`."""
    query = {"contains": asked.contains, "limit": asked.limit + 1, **filters}
    if asked.cursor:
        query["after"] = asked.cursor.removeprefix(_AFTER)
    try:
        response = await context.api.request(f"/v1/broker/{collection}?{urlencode(query, quote_via=quote)}")
    except HttpError as error:
        if error.status != 403:
            raise
        return await _find_without_listing(collection, asked.contains, describe)
    items = response[collection]
    if len(items) <= asked.limit:
        return ListPage(items)
    last = items[asked.limit - 1]
    last_name = last if isinstance(last, str) else last["name"]
    return ListPage(items[: asked.limit], _AFTER + last_name)


async def _find_without_listing(collection: str, name: str, describe: Callable[[str], Awaitable[Any]]) -> ListPage[Any]:
    note = f"Listing {collection} needs `read` on the whole broker, without a denial. Enter a full name to find one."
    try:
        return ListPage([await describe(name)] if name else [], note=note)
    except HttpError as error:
        if error.status not in (403, 404):
            raise
        return ListPage([], note=note)


def page_of(rows: Sequence[Any], cursor: str, limit: int, note: str = "") -> ListPage[Any]:
    """Returns a part of a list that the API returns whole. The cursor is an index."""
    start = int(cursor or 0)
    end = start + limit
    next_cursor = str(end) if end < len(rows) else ""
    return ListPage(rows[start:end], next_cursor, note=note)
