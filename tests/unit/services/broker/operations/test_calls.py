"""Tests the console's calls against a broker of the previous release, as during a rolling upgrade."""

from types import SimpleNamespace

import msgspec
import pytest

from net.http import HttpError
from plugin.page_calls import CallContext
from services.broker.operations.calls import CALLS

GROUPS = {"a1": "t", "b": "t", "c1": "other", "d1": "t"}
"""The topic of each group."""


async def request_previous_release(target, body=None):
    """Ignores query parameters, and has only the routes of the previous release."""
    match target.partition("?")[0].split("/")[3:]:
        case ["groups"]:
            return {"groups": list(GROUPS)}
        case ["groups", name]:
            return {"name": name, "state": "Empty", "members": [], "offsets": [{"topic": GROUPS[name], "lag": "1"}]}
        case ["queues", _, "messages"]:
            raise HttpError(405, "Method Not Allowed")
    raise HttpError(404, "Not Found")


async def call(name, **parameters):
    context = CallContext(SimpleNamespace(request=request_previous_release, query=request_previous_release), "")
    return await CALLS[name].run(context, msgspec.convert(parameters, CALLS[name].parameters))


@pytest.mark.parametrize(
    ("filters", "names"), [({}, [*GROUPS]), ({"contains": "1"}, ["a1", "c1", "d1"]), ({"topic": "other"}, ["c1"])]
)
async def test_names_are_filtered_and_paged(filters, names):
    first = await call("groups", limit=2, **filters)
    second = await call("groups", limit=2, cursor=first.next, **filters)
    assert [row["name"] for row in (*first.rows, *second.rows)] == names
    assert not second.next


@pytest.mark.parametrize(("name", "parameters"), [("records", {"topic": "t"}), ("messages", {"queue": "q"})])
async def test_search_names_the_upgrade_as_the_cause(name, parameters):
    with pytest.raises(HttpError, match="once all brokers are upgraded"):
        await call(name, **parameters)
