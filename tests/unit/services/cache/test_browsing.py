"""The sizes of the batches that the console reads."""

from types import SimpleNamespace

from services.cache.operations.browsing.connection import REPLY_BYTES_MAX
from services.cache.operations.browsing.search import search
from services.cache.operations.browsing.sources import Element


class LargeElements:
    """An endless list in which two elements exceed the limit of a reply."""

    is_ordered = True

    def __init__(self):
        self.connection = SimpleNamespace(reply_bytes=0)

    async def read(self, cursor, count):
        self.connection.reply_bytes = count * (REPLY_BYTES_MAX // 2 + 1)
        assert self.connection.reply_bytes <= REPLY_BYTES_MAX
        end = int(cursor) + count
        return str(end), [Element(b"%d" % index) for index in range(int(cursor), end)]


async def test_large_elements_are_read_one_at_a_time():
    page = await search(LargeElements(), "", 50, lambda each: each.name == b"2", within_s=60)
    assert (page.rows, page.next) == ([Element(b"2")], "3")
