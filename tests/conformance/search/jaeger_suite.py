"""Jaeger stores spans in the search service, and finds them again. The suite needs `make jaeger-peer`.

It starts a cluster with `--services elasticsearch`, unless `SEARCH_SUITE_URL` names a disposable server. Jaeger 1.31
mistakes OpenSearch 3 for Elasticsearch 3, so a server that reports that version needs `ES_VERSION=7`.
"""

import json
import os
import time
from contextlib import ExitStack, closing
from functools import partial
from urllib.parse import urlencode

import pytest

from bench.telemetry import systems
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.conformance.search.rest_spec.steps import send
from tests.unit.free_ports import free_port

TRACES = 30
NOW_US = int(time.time()) * 1_000_000
DAY_US = 86_400_000_000


def trace_id(number):
    return f"{0xA0 + number:x}".ljust(32, "1")


def spans(number):
    """Returns a trace of two spans in Zipkin's format. Higher numbers are older, and the last one is a day old."""
    start_us = NOW_US - (DAY_US if number == TRACES - 1 else (number + 1) * 1_000_000)
    common = {"traceId": trace_id(number), "timestamp": start_us, "kind": "SERVER"}
    root = {
        "id": "a" * 16,
        "name": "checkout" if number % 3 else "browse",
        "duration": (number + 1) * 1000,
        "localEndpoint": {"serviceName": "shop"},
        "tags": {"http.status_code": "500" if number % 10 == 0 else "200", "customer": f"Ann Lee {number}"},
        "annotations": [{"timestamp": start_us, "value": f"step-{number}"}],
    }
    child = {"id": "b" * 16, "parentId": "a" * 16, "name": "select", "duration": 10}
    return [common | root, common | child | {"localEndpoint": {"serviceName": "database"}}]


@pytest.fixture(scope="module")
def query(tmp_path_factory):
    """A function that returns the data of a request to Jaeger's query API, after all spans are searchable."""
    if not systems.JAEGER.find():
        pytest.skip("Jaeger is not installed; run `make jaeger-peer`")
    with ExitStack() as stack:
        if not (url := os.environ.get("SEARCH_SUITE_URL")):
            cluster = OrreryCluster(tmp_path_factory.mktemp("cluster"), services="elasticsearch")
            url = json.loads(stack.enter_context(closing(cluster)).command("env", "--json"))["OPENSEARCH_URL"]
        address = url.removeprefix("http://")
        send(address, "PUT", "/_cluster/settings", b'{"transient": {"action.destructive_requires_name": false}}')
        stack.callback(send, address, "DELETE", "/jaeger-*")
        zipkin = f"127.0.0.1:{free_port()}"
        environment = stack.enter_context(pytest.MonkeyPatch.context())
        environment.setenv("SPAN_STORAGE_TYPE", "elasticsearch")
        environment.setenv("ES_SERVER_URLS", f"http://{address}")
        environment.setenv("COLLECTOR_ZIPKIN_HOST_PORT", zipkin)
        jaeger = stack.enter_context(closing(systems.Jaeger(tmp_path_factory.mktemp("jaeger") / "run")))
        wait_for("Jaeger accepts Zipkin spans", partial(accepts_connections, zipkin), 60)
        body = json.dumps([span for number in range(TRACES) for span in spans(number)]).encode()
        assert send(zipkin, "POST", "/api/v2/spans", body)[0] == 202

        def get(path, **parameters):
            target = f"/api/{path}?{urlencode(parameters)}"
            status, response = send(jaeger.urls[0].removeprefix("http://"), "GET", target)
            assert status == 200, response
            return response["data"]

        def is_stored():
            counts = [
                send(address, "GET", f"/jaeger-{kind}-*/_count")[1].get("count", 0) for kind in ("span", "service")
            ]
            return counts[0] == 2 * TRACES and counts[1] >= 3

        wait_for("all spans are searchable", is_stored, 60)
        yield get


def test_services_and_operations_are_listed(query):
    assert sorted(query("services")) == ["database", "shop"]
    assert sorted(query("services/shop/operations")) == ["browse", "checkout"]
    assert [each["name"] for each in query("operations", service="database")] == ["select"]


@pytest.mark.parametrize("number", [0, TRACES - 1])
def test_a_trace_is_found_by_its_id(query, number):
    (trace,) = query(f"traces/{trace_id(number)}")
    by_name = {each["operationName"]: each for each in trace["spans"]}
    assert by_name.pop("select")["references"][0]["spanID"] == "a" * 16
    (root,) = by_name.values()
    assert root["duration"] == (number + 1) * 1000
    assert {"key": "customer", "type": "string", "value": f"Ann Lee {number}"} in root["tags"]


@pytest.mark.parametrize(
    ("parameters", "numbers"),
    [
        ({}, range(TRACES)),
        ({"limit": 5}, range(5)),
        ({"operation": "browse"}, range(0, TRACES, 3)),
        ({"minDuration": "5ms", "maxDuration": "7ms"}, [4, 5, 6]),
        ({"start": NOW_US - 3_500_000}, [0, 1, 2]),
        ({"tags": '{"http.status_code": "500"}'}, [0, 10, 20]),
        ({"tags": '{"http.status_code": "500", "customer": "Ann Lee 10"}'}, [10]),
        ({"tags": '{"event": "step-7"}'}, [7]),
        ({"tags": '{"customer": "nobody"}'}, []),
    ],
)
def test_traces_are_found(query, parameters, numbers):
    found = query("traces", **{"service": "shop", "start": NOW_US - 2 * DAY_US, "limit": 100} | parameters)
    assert sorted(each["traceID"] for each in found) == [*map(trace_id, numbers)]
    assert all(len(each["spans"]) == 2 for each in found)
