"""Turns the batches of a source, whose sizes vary, into pages with a limited number of rows."""

import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from hashlib import sha256

from net.http import HttpError
from plugin.page_calls import SEARCH_S, ListPage
from services.cache.operations.browsing.sources import START, Collection, Element, Keys

COUNT_GROWTH = 4
BATCH_BYTES = 1 << 20
"""The reply size that batches aim for. The first has one element, because the size of the elements is unknown."""
PAGE_BYTES = 8 << 20
"""The size of the replies with matches after which a search returns, to limit the memory of its rows."""
ID_BYTES_MAX = 1024
"""The length above which an ID has the digest of a name, so that it fits into a URL."""
RESOLVE_S_MAX = 20.0
_SORTED_BYTES = 64


def digest_of(data: bytes) -> str:
    """Returns the SHA-256 digest in hexadecimal."""
    return sha256(data).hexdigest()


def _sort_key(element: Element) -> str:
    """Returns a short text that is unique and sorts like the name."""
    name = element.name
    return name[:_SORTED_BYTES].hex() + (digest_of(name) if len(name) > _SORTED_BYTES else "")


async def search(
    source: Keys | Collection,
    position: str,
    limit: int,
    matches: Callable[[Element], bool] = lambda _: True,
    within_s: float = SEARCH_S,
) -> ListPage[Element]:
    """Returns up to `limit` matches from `position` on.

    As with SCAN, concurrent changes can repeat an element. Lists and sorted sets are read by index, so a deletion
    before the position also skips one.

    A batch with too many matches is read again with a lower count. If even the smallest batch is too large, the
    position is `CURSOR/NEXT_CURSOR/SORT_KEY`, and the next page skips the part of that batch up to the sort key.
    """
    cursor, _, partial_batch = (position or START).partition("/")
    count = 1
    held_bytes = 0
    rows = list[Element]()
    scanned = 0
    end_s = time.monotonic() + within_s
    while True:
        next_cursor, batch = await source.read(cursor, count)
        batch = list(filter(matches, batch))
        room = limit - len(rows)
        if len(batch) > room and count > 1:
            count = max(1, count * room // len(batch))
            continue
        if partial_batch.startswith(f"{next_cursor}/"):
            _, _, last_sort_key = partial_batch.partition("/")
            batch = [element for element in batch if _sort_key(element) > last_sort_key]
        if len(batch) > room:
            rows += sorted(batch, key=_sort_key)[:room]
            position = f"{cursor}/{next_cursor}/{_sort_key(rows[-1])}"
            break
        rows += batch
        if batch:
            held_bytes += source.connection.reply_bytes
        cursor = next_cursor
        partial_batch = ""
        scanned += count
        position = "" if cursor == START else cursor
        is_page_full = len(rows) == limit or held_bytes > PAGE_BYTES
        if not position or is_page_full or time.monotonic() > end_s:
            break
        fitting = count * BATCH_BYTES // source.connection.reply_bytes
        count = max(1, min(count * COUNT_GROWTH, fitting, source.count_max))
    return ListPage(rows if source.is_ordered else sorted(rows), position, scanned)


def id_of(name: bytes) -> str:
    """Returns the text that identifies a key or an element in URLs and calls. It is never empty."""
    return f"b{b64encode(name).decode()}" if len(name) <= ID_BYTES_MAX else f"d{digest_of(name)}"


async def resolve(source: Keys | Collection, identifier: str) -> bytes:
    """Returns the name that `id_of` has encoded. A digest requires a search. Raises HttpError."""
    if identifier.startswith("d"):
        page = await search(source, "", 1, lambda element: id_of(element.name) == identifier, RESOLVE_S_MAX)
        if page.rows:
            return page.rows[0].name
        if page.next:
            raise HttpError(504, f"a name of more than {ID_BYTES_MAX} bytes was not found in time; use redis-cli")
        raise HttpError(404, "the key or element does not exist")
    try:
        return b64decode(identifier[1:], validate=True)
    except ValueError:
        raise HttpError(400, "the ID of the key or element is invalid") from None
