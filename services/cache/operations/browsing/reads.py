"""The calls that read databases, keys and elements."""

import re
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Annotated, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, PREVIEW_BYTES, VALUE_BYTES_MAX, CallContext, ListPage, SearchBytes, Value
from services.cache.operations.browsing.connection import Connection, configured_password, connect, raise_first_error
from services.cache.operations.browsing.search import digest_of, id_of, resolve, search
from services.cache.operations.browsing.sources import LENGTH_COMMANDS, START, Collection, Element, Keys

PATTERN_BYTES_MAX = 4096
"""The maximum length of a pattern that is looked up as a key name."""
GLOB_BYTES_MAX = 256
"""The maximum length of a pattern that is also matched against other keys."""
ROW_VALUES_MAX = 8
"""The maximum number of a stream entry's fields and values in a row."""
ELEMENT_VALUES_MAX = 1000
"""The maximum number of a stream entry's fields and values in the detail view."""
_GLOB = re.compile(rb"[*?[\\]")

CollectionType = Literal["list", "hash", "set", "zset", "stream"]
_Limit = Annotated[int, Meta(ge=1, le=PAGE_ROWS)]


class InDatabase(Struct, kw_only=True):
    """The parameters of every call."""

    database: Annotated[int, Meta(ge=0)] = 0


class OfKey(InDatabase, kw_only=True):
    """The parameters of a call for one key."""

    key: str
    """The key's ID."""


class ListKeys(InDatabase):
    """A search for keys."""

    pattern: Annotated[bytes, Meta(max_length=PATTERN_BYTES_MAX)] = b""
    type: CollectionType | Literal["", "string"] = ""
    cursor: str = ""
    limit: _Limit = PAGE_ROWS


class ListElements(OfKey):
    """A search in a collection."""

    type: CollectionType
    contains: SearchBytes = b""
    cursor: str = ""
    limit: _Limit = PAGE_ROWS


class GetElement(OfKey):
    """A request for one element."""

    type: CollectionType
    element: str


class KeyRow(Struct):
    """The description of a key."""

    id: str
    name: Value
    type: str
    length: int
    """The bytes of a string, or the elements of a collection."""
    ttl_ms: str
    """The remaining time, or empty if the key does not expire."""
    value: Value | None = None
    version: str = ""
    """The digest of `value`, which an edit must present."""


class ElementRow(Struct):
    """The first bytes of an element."""

    id: str
    name: Value
    values: list[Value]
    value_count: int
    version: str = ""
    ttl_ms: str = ""


def open_database(context: CallContext, request: InDatabase) -> AbstractAsyncContextManager[Connection]:
    """Connects with the caller's credentials. An anonymous visitor does not get the cache's password."""
    if context.is_reader and (request.database or configured_password(context.api)):
        raise HttpError(403, "without the admin role, single sign-on reads only database 0 of a cache with no password")
    secret = context.token or ""
    if not secret and context.may_read_protected_data:
        secret = configured_password(context.api)
    return connect(context.api, secret, request.database)


def version_of(element: Element) -> str:
    """Returns a text that changes with an element's values."""
    return digest_of("".join(map(digest_of, element.values)).encode())


def _format_ttl(ttl_ms: int) -> str:
    return str(ttl_ms) if ttl_ms >= 0 else ""


async def describe_keys(connection: Connection, names: Sequence[bytes]) -> list[KeyRow]:
    """Returns the rows of those keys that exist."""
    types = await connection.run_all([("TYPE", name) for name in names])
    existing = [(name, kind.decode()) for name, kind in zip(names, types, strict=True) if kind != b"none"]
    commands = [(command, name) for name, kind in existing for command in (LENGTH_COMMANDS[kind], "PTTL")]
    replies = await connection.run_all(commands)
    lengths = replies[::2]
    ttls_ms = replies[1::2]
    return [
        KeyRow(id_of(name), Value.of(name, PREVIEW_BYTES), kind, length, _format_ttl(ttl_ms))
        for (name, kind), length, ttl_ms in zip(existing, lengths, ttls_ms, strict=True)
    ]


async def list_databases(context: CallContext, _: InDatabase) -> list[tuple[int, int]]:
    """Returns the number and the key count of each database that has keys."""
    async with open_database(context, InDatabase()) as connection:
        text = await connection.run("INFO", "keyspace")
    databases = [(int(number), int(keys)) for number, keys in re.findall(rb"db(\d+):keys=(\d+)", text)]
    return [(number, keys) for number, keys in databases if number == 0 or not context.is_reader]


async def list_keys(context: CallContext, request: ListKeys) -> ListPage[KeyRow]:
    """Searches a database. The key whose name equals the pattern is first, and needs no grant for other keys."""
    is_glob = not request.pattern or _GLOB.search(request.pattern) is not None
    async with open_database(context, request) as connection:
        exact: list[KeyRow] = []
        try:
            if request.pattern and not request.cursor:
                rows = await describe_keys(connection, [request.pattern])
                exact = [row for row in rows if request.type in ("", row.type)]
        except HttpError as error:
            if error.status != 403 or not is_glob:
                raise
        if not is_glob:
            return ListPage(exact, note="" if exact else "No matches. Use * to match a part of a key.")
        if len(request.pattern) > GLOB_BYTES_MAX:
            return ListPage(
                exact, note=f"A pattern of more than {GLOB_BYTES_MAX} bytes finds only the key of that name."
            )
        if len(exact) == request.limit:
            return ListPage(exact, START)
        try:
            page = await _search_keys(connection, request, request.limit - len(exact))
        except HttpError as error:
            if error.status != 403:
                raise
            hint = (
                "Searching needs `read` on all keys, without a denial. To open one key, enter its name as the pattern."
            )
            if exact:
                return ListPage(exact, note=hint)
            raise HttpError(403, f"{error.message}. {hint}") from error
        return replace(page, rows=[*exact, *page.rows])


async def _search_keys(connection: Connection, request: ListKeys, limit: int) -> ListPage[KeyRow]:
    """Returns the matches of a glob pattern, except for the key whose name equals it."""
    source = Keys(connection, request.pattern or b"*", request.type)
    page = await search(source, request.cursor, limit, lambda key: not request.pattern or key.name != request.pattern)
    rows = await describe_keys(connection, [key.name for key in page.rows])
    note = "Very long names were compared with only a part of the pattern." if source.is_approximate else ""
    return ListPage(rows, page.next, page.scanned, note)


async def get_key(context: CallContext, request: OfKey) -> KeyRow:
    """Describes a key, and returns its value if it is a string."""
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        rows = await describe_keys(connection, [key])
        if not rows:
            raise HttpError(404, "the key does not exist")
        row = rows[0]
        if row.type == "string":
            read = [("MULTI",), ("GETRANGE", key, 0, context.value_bytes_max - 1), ("STRLEN", key), ("EXEC",)]
            *_, replies = await connection.run_all(read)
            raise_first_error(replies)
            data, row.length = replies
            row.value = Value(data, row.length)
            row.version = digest_of(data)
        return row


def contains(part: bytes, kind: str, element: Element) -> bool:
    """Returns whether a search for `part` finds an element. The index of a list's element is not searched."""
    searched = element.values if kind == "list" else (element.name, *element.values)
    return any(part in data for data in searched)


def _element_row(element: Element, values_max: int, bytes_max: int, *, has_version: bool) -> ElementRow:
    values = [Value.of(value, bytes_max) for value in element.values[:values_max]]
    version = version_of(element) if has_version else ""
    return ElementRow(id_of(element.name), Value.of(element.name, bytes_max), values, len(element.values), version)


async def list_elements(context: CallContext, request: ListElements) -> ListPage[ElementRow]:
    """Searches the names and values of a collection. A reader gets only the first page."""
    if context.is_reader and (request.contains or request.cursor):
        raise HttpError(403, "searching a collection requires a login with a user name and password, or the admin role")
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        source = Collection(connection, key, request.type)
        page = await search(source, request.cursor, request.limit, partial(contains, request.contains, request.type))
    rows = [
        _element_row(element, ROW_VALUES_MAX, PREVIEW_BYTES, has_version=request.type == "list")
        for element in page.rows
    ]
    if context.is_reader and page.next:
        return ListPage(rows, note="Your role shows only the first elements.")
    return ListPage(rows, page.next, page.scanned)


async def get_element(context: CallContext, request: GetElement) -> ElementRow:
    """Returns one element. The fields of a stream entry share twice the limit of a value."""
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        source = Collection(connection, key, request.type)
        name = await resolve(source, request.element)
        element = await source.find(name)
        if element is None:
            raise HttpError(404, "the element does not exist")
        shares = max(1, min(len(element.values), ELEMENT_VALUES_MAX) // 2)
        row = _element_row(element, ELEMENT_VALUES_MAX, VALUE_BYTES_MAX // shares, has_version=True)
        if request.type == "hash":
            (ttl_ms,) = await connection.run("HPTTL", source.key, "FIELDS", 1, element.name)
            row.ttl_ms = _format_ttl(ttl_ms)
        return row
