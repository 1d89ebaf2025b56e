"""Sends the index definitions and main queries of six applications to OpenSearch and Orrery, and compares the hits.

A query that sorts by fields must return the same order. A query that sorts by relevance must return the same best hit,
and the run reports whether the whole order agrees. The suite starts both servers, unless `OPENSEARCH_PEER_URL` and
`SEARCH_SUITE_URL` name disposable ones.
"""

import json
import os
from contextlib import ExitStack, contextmanager
from functools import cache

import pytest

from bench.search.servers import opensearch, orrery
from tests.conformance.search.applications import gitea, jaeger, mastodon, nextcloud, searchkick, temporal
from tests.conformance.search.rest_spec.steps import send

APPLICATIONS = {
    module.__name__.rpartition(".")[2]: module.APPLICATION
    for module in (gitea, jaeger, mastodon, nextcloud, searchkick, temporal)
}
NEEDS_PAINLESS = pytest.mark.xfail(reason="the query has a Painless script", strict=True)
SEARCHES = [
    pytest.param(name, search, id=f"{name}-{title}", marks=[NEEDS_PAINLESS] * search.needs_painless)
    for name, application in APPLICATIONS.items()
    for title, search in application.searches.items()
]


def call(address, method, path, body=None):
    if isinstance(body, list):
        lines = "".join(f"{json.dumps(line)}\n" for line in body).encode()
        status, response = send(address, method, path, lines, {"content-type": "application/x-ndjson"})
    else:
        status, response = send(address, method, path, None if body is None else json.dumps(body).encode())
    assert status == 200, f"{method} {path}: {response}"
    assert not response.get("errors"), response
    assert not response.get("_shards", {}).get("failed"), response
    return response


@contextmanager
def installed(address, application):
    try:
        for path, body in application.definitions.items():
            call(address, "PUT", path, body)
        for index, sources in application.documents.items():
            lines = [line for key, source in sources.items() for line in ({"index": {"_id": key}}, source)]
            call(address, "POST", f"/{index}/_bulk?refresh=true", lines)
        yield
    finally:
        for path in {*application.definitions, *(f"/{index}" for index in application.documents)}:
            send(address, "DELETE", path)


@pytest.fixture(scope="module")
def servers():
    """A function that installs an application once, and returns the addresses of OpenSearch and Orrery."""
    with ExitStack() as stack:
        addresses = [
            os.environ.get(variable, "").removeprefix("http://") or stack.enter_context(start()).address
            for variable, start in (("OPENSEARCH_PEER_URL", opensearch), ("SEARCH_SUITE_URL", orrery))
        ]

        @cache
        def install(name):
            with ExitStack() as own:
                for address in addresses:
                    own.enter_context(installed(address, APPLICATIONS[name]))
                stack.push(own.pop_all())
            return addresses

        yield install


@pytest.fixture(scope="module")
def order_agrees(pytestconfig):
    """Whether each search by relevance returned OpenSearch's order."""
    found = {}
    yield found
    different = ", ".join(name for name, agrees in found.items() if not agrees) or "none"
    with pytestconfig.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
        print(f"\n{sum(found.values())} of {len(found)} searches by relevance have the same order; others: {different}")


def comparable(response, *, by_relevance):
    """Returns the parts of a response that must be equal."""
    if "responses" in response:
        return [comparable(each, by_relevance=False) for each in response["responses"]]
    found = response.get("hits", {"hits": []})
    if by_relevance:
        hits = {hit["_id"]: hit.get("_source") for hit in found["hits"]}
    else:
        hits = [(hit["_id"], hit.get("_source"), hit["sort"]) for hit in found["hits"]]
    assert hits or response.get("count") or all(each["buckets"] for each in response["aggregations"].values())
    return hits, found.get("total"), response.get("count"), response.get("aggregations")


@pytest.mark.parametrize(("name", "search"), SEARCHES)
def test_same_hits(servers, order_agrees, request, name, search):
    peer, own = servers(name)
    expected = call(peer, "POST", search.path, search.peer_body or search.body)
    actual = call(own, "POST", search.path, search.body)
    sort = json.dumps(search.body.get("sort", "_score")) if isinstance(search.body, dict) else ""
    by_relevance = "_score" in sort
    assert comparable(actual, by_relevance=by_relevance) == comparable(expected, by_relevance=by_relevance)
    if by_relevance and (hits := expected.get("hits", {}).get("hits")):
        scores = {hit["_id"]: hit["_score"] for hit in hits}
        ranked = [scores[hit["_id"]] for hit in actual["hits"]["hits"]]  # Equal scores can be in any order.
        order_agrees[request.node.callspec.id] = ranked == [*scores.values()]
        assert ranked[0] == hits[0]["_score"]


def test_jaeger_recognizes_that_it_must_summarize_traces_itself(servers):
    peer, own = servers("jaeger")
    call(peer, "POST", jaeger.SUMMARIES.path, jaeger.SUMMARIES.body)
    status, response = send(own, "POST", jaeger.SUMMARIES.path, json.dumps(jaeger.SUMMARIES.body).encode())
    reason = response["error"]["root_cause"][0]["reason"].lower()
    assert status == 400
    assert "script" in reason
    assert "cannot execute" in reason or "disabled" in reason
