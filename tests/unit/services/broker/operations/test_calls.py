"""Tests the paging of the console's lists."""

from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import msgspec

from plugin.page_calls import CallContext
from services.broker.operations.calls import CALLS

GROUPS = ["", "a1", "b", "c1", "d1"]


async def request(target):
    url = urlsplit(target)
    if url.path != "/v1/broker/groups":
        return {"type": "Classic", "state": "Empty", "members": [], "offsets": []}
    query = dict(parse_qsl(url.query, keep_blank_values=True))
    names = [name for name in GROUPS if "after" not in query or name > query["after"]]
    return {"groups": names[: int(query["limit"])]}


async def call(name, **parameters):
    context = CallContext(SimpleNamespace(request=request), "")
    return await CALLS[name].run(context, msgspec.convert(parameters, CALLS[name].parameters))


async def test_a_page_ends_with_the_cursor_of_the_next():
    first = await call("groups", limit=1)
    second = await call("groups", limit=4, cursor=first.next)
    assert [row["name"] for row in (*first.rows, *second.rows)] == GROUPS
    assert not second.next
