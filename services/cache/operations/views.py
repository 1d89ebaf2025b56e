"""The console's view of the keys in database 0."""

import re

from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, Row, RowDetails, RowPage, View, ViewQuery
from runtime.terminal import format_size
from services.cache.operations.browsing.connection import Connection, configured_password, connect
from services.cache.operations.browsing.search import search
from services.cache.operations.browsing.sources import LENGTH_COMMANDS, Collection, Keys

SEARCH_S_MAX = 10.0
ELEMENTS_MAX = 100
TEXT_BYTES_MAX = 4000
"""The most bytes that the view shows of a key, a string or an element."""


class KeysView(View):
    """The console view that lists all keys, or those with a given prefix."""

    title = "Keys"
    none = "There are no keys."
    heads = ("Key", "Type", "TTL", "Memory")
    has_details = True

    def requires_key(self, api: ServiceApiClient) -> bool:
        return bool(configured_password(api))

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        token = next((node.token for node in api.live_nodes()), "")
        async with connect(api, token or configured_password(api)) as connection:
            pattern = re.sub(rb"[*?[\]\\]", rb"\\\g<0>", asked.prefix.encode()) + b"*"
            found = await search(Keys(connection, pattern), asked.start, PAGE, within_s=SEARCH_S_MAX)
            rows = []
            details = None
            for key, _ in found.rows:
                row = await _key_row(connection, key)
                rows.append(row)
                if row.name == asked.opened and row.cells[0] in LENGTH_COMMANDS:
                    details = await _value_details(connection, key, row.cells[0])
            note = f"{await connection.run('DBSIZE'):,} in database 0"
        if found.next and len(rows) < PAGE:
            note += "; the search is incomplete, and continues on the next page"
        return RowPage(rows, found.next, note, details)


async def _key_row(connection: Connection, key: bytes) -> Row:
    kind, left_s, used = await connection.run_all([("TYPE", key), ("TTL", key), ("MEMORY", "USAGE", key)])
    ttl = f"{left_s:,} s" if left_s >= 0 else ""
    return Row(_format_text(key), (kind.decode(), ttl, "" if used is None else format_size(used)))


async def _value_details(connection: Connection, key: bytes, kind: str) -> RowDetails:
    length = await connection.run(LENGTH_COMMANDS[kind], key)
    if kind == "string":
        text = _format_text(await connection.run("GETRANGE", key, 0, TEXT_BYTES_MAX - 1))
        note = f"Only the first {TEXT_BYTES_MAX:,} of {length:,} bytes are shown."
        return RowDetails(text=text, note=note if length > TEXT_BYTES_MAX else "")
    found = await search(Collection(connection, key, kind), "", ELEMENTS_MAX)
    lines = [_format_text(*values if kind == "list" else (name, *values)) for name, values in found.rows]
    note = f"Only {len(lines):,} of {length:,} elements are shown." if len(lines) < length else ""
    return RowDetails(text="\n".join(lines), note=note)


def _format_text(*words: bytes) -> str:
    text = b" ".join(word[:TEXT_BYTES_MAX] for word in words)[:TEXT_BYTES_MAX].decode(errors="backslashreplace")
    size = sum(map(len, words)) + len(words) - 1
    return text if size <= TEXT_BYTES_MAX else f"{text}… ({size:,} bytes)"


VIEWS = (KeysView(),)
