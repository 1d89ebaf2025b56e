"""The descriptions of OpenSearch requests in the pipeline of a simulated node with users."""

import gzip
import json

import pytest

from cluster.users.records import Grant
from net.http import Headers, Request
from services.search.api.index_names import EXAMINED_BYTES_MAX, EXAMINED_ITEMS_MAX, name_finder
from tests.sim.services.test_grants import ALL, Session, simulate
from tests.unit.cluster.pipeline.standalone import Recorder

MISSING = "index_not_found_exception"
DENIED = "security_exception"
ILLEGAL = "illegal_argument_exception"
ACTION_AS_DOCUMENT = {"index": {"_index": "value"}}


def lines(*values: object) -> str:
    return "".join(f"{json.dumps(each)}\n" for each in values)


BULK = lines({"delete": {"_index": "a", "_id": "9"}}, {"index": {"_index": "b"}}, ACTION_AS_DOCUMENT)
LARGE_BULK = lines({"index": {"_index": "a"}}, {"a": "a " * EXAMINED_BYTES_MAX}, {"index": {"_index": "secret"}}, {})
ALIASES = lines({"actions": [{"add": {"indices": ["a", "b"], "alias": "both"}}]})
REINDEX = lines({"source": {"index": "a"}, "dest": {"index": "secret"}})
CASES = [
    ("PUT /a", "", "indices.create write a ok"),
    ("HEAD /a", "", "indices.exists read a ok"),
    ("PUT /a/_doc/1", '{"a": "value"}', "index write a ok"),
    ("POST /a/_refresh", "", "indices.refresh write a ok"),
    ("POST /a*,z/_search", "{}", f"search read a*,z rejected {MISSING}"),
    ("GET /a/_search?other=1", "", f"search read a rejected {ILLEGAL}"),
    ("POST /_bulk", BULK, "bulk write a,b ok"),
    ("POST /_bulk", LARGE_BULK, f"bulk write a,secret partial {DENIED}"),
    ("POST /a/_bulk", "[" * 5000, "bulk write a rejected parsing_exception"),
    ("POST /_msearch", lines({"index": "a"}, {}, {"index": ["b*", "z"]}, {}), f"msearch read a,b*,z partial {MISSING}"),
    ("POST /_mget", lines({"docs": [{"_index": "secret", "_id": "1"}]}), f"mget read secret partial {DENIED}"),
    ("POST /_aliases", ALIASES, "indices.update_aliases write a,b,both ok"),
    ("GET /both/_count", "", "count read both,a,b ok"),
    ("DELETE /_search/scroll/_all", "", "clear_scroll read  ok"),
    ("POST /secret/_update_by_query", "", f"update_by_query write secret denied {DENIED}"),
    ("POST /_reindex", REINDEX, f"reindex write a,secret denied {DENIED}"),
    ("POST /_sql", "{}", f"unknown read POST /_sql rejected {ILLEGAL}"),
    ("PATCH /a", "", f"unknown read PATCH /a rejected {ILLEGAL}"),
]
"""Each request, with its operation, access, resources, outcome and code."""


def test_requests_are_described_and_each_denial_is_audited_once(caplog) -> None:
    async def script(session: Session) -> None:
        await session.grant_ann(ALL, Grant("search", ("*",), deny=True).for_name(b"secret"))
        recorder = Recorder(session.service.process.pipeline)
        for request_line, body, expected in CASES:
            recorder.requests.clear()
            caplog.clear()
            await session.http("ann", *request_line.split(), body)
            (request,) = recorder.requests
            operation = request.operation.name
            access = "write" if request.operation.is_write else "read"
            described = f"{operation} {access} {','.join(request.resources)} {request.outcome} {request.code}"
            assert described.rstrip() == expected
            is_denied = "denied" in expected or DENIED in expected
            assert sum(hasattr(each, "audit") for each in caplog.records) == is_denied, expected

    simulate("search", script)


def test_names_are_found_in_a_compressed_body() -> None:
    http = Request("POST", "/_bulk", Headers([("content-encoding", "gzip")]), gzip.compress(BULK.encode()), "1.1")
    assert list(name_finder("bulk")(http, {})) == ["a", "b"]


@pytest.mark.parametrize(
    ("operation", "body"),
    [
        ("msearch", "\n\n" * EXAMINED_ITEMS_MAX + lines({"index": "late"})),
        ("bulk", lines({}, {}) * EXAMINED_ITEMS_MAX + lines({"delete": {"_index": "late"}})),
        ("bulk", lines({"delete": {"_index": "a," * EXAMINED_ITEMS_MAX + "late"}})),
        ("mget", lines({"docs": [{}] * EXAMINED_ITEMS_MAX + [{"_index": "late"}]})),
    ],
    ids=["headers", "actions", "names", "documents"],
)
def test_only_the_first_items_are_examined_before_authentication(operation: str, body: str) -> None:
    assert "late" not in name_finder(operation)(Request("POST", "/", Headers([]), body.encode(), "1.1"), {})
