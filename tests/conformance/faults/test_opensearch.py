"""The faults of the OpenSearch API, with opensearch-py."""

import time
from itertools import count

import pytest
import requests

from tests.conformance.clusters import wait_for
from tests.conformance.faults.service_cluster import (
    DELAY_S,
    LONG_DELAY,
    WAIT_S,
    ClientError,
    cluster_fixture,
    hints_of,
)

GET_POOL = "OpenSearchThreadPoolExecutor[name = orrery/get]"
NO_SHARD = "No shard available for [get [films][1]: routing [null]]"
NO_PRIMARY = "[films][0] primary shard is not active Timeout: [1m], request: [BulkShardRequest [[films][0]]]"

cluster = cluster_fixture("search")
_numbers = count()


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.client("opensearch") as call:
        call("indices.create", index="books")
        yield call


@pytest.fixture
def name():
    return f"name-{next(_numbers)}"


def create_index(client, name, **settings):
    client("indices.create", index=name, body={"settings": settings})


def bulk(client, index, ids, **options):
    return client("bulk", index=index, body=[x for each in ids for x in ({"index": {"_id": each}}, {})], **options)


def found(client, index):
    return sorted(each["_id"] for each in client("search", index=index)["hits"]["hits"])


@pytest.mark.parametrize(
    ("fault", "message", "is_applied"),
    [
        ("drop-request", "^ConnectionError", False),
        ("drop-response", "^ConnectionError", True),
        ("error", "429, 'rejected_execution_exception'", False),
        ("error=unavailable_shards_exception", "503, 'unavailable_shards_exception'", False),
        ("error-after", "503, 'unavailable_shards_exception'", True),
    ],
)
def test_failed_write(cluster, client, name, fault, message, is_applied):
    with cluster.fault(f"opensearch:index:books {fault}"), pytest.raises(ClientError, match=message):
        client("index", index="books", id=name, body={})
    assert client("exists", index="books", id=name) == is_applied


@pytest.mark.parametrize(
    ("rule", "method", "path", "expected"),
    [
        ("get error", "GET", "_doc/1", {"reason": f"rejected execution of TimedRunnable on {GET_POOL}"}),
        ("get error=no_shard_available_action_exception", "GET", "_doc/1", {"reason": NO_SHARD}),
        ("delete error=unavailable_shards_exception", "DELETE", "_doc/1", {"reason": NO_PRIMARY}),
        ("search error=search_phase_execution_exception", "GET", "_search", {"root_cause": [], "phase": "query"}),
        ("indices.delete error", "DELETE", "", {"type": "cluster_manager_not_discovered_exception", "reason": None}),
    ],
)
def test_the_fields_of_an_error(cluster, rule, method, path, expected):
    with cluster.fault(f"opensearch:{rule}"):
        url = f"http://{cluster.address('search')}/films/{path}".rstrip("/")
        error = requests.request(method, url, timeout=WAIT_S).json()["error"]
    assert {field: error[field] for field in expected} == expected


@pytest.mark.parametrize("code", ["rejected_execution_exception", "search_phase_execution_exception"])
def test_failed_search(cluster, client, code):
    with cluster.fault(f"opensearch:search error={code}"), pytest.raises(ClientError, match=code):
        client("search", index="books")


def test_an_index_is_not_created_without_a_cluster_manager(cluster, client, name):
    with cluster.fault("opensearch:indices.create error"), pytest.raises(ClientError, match="503, 'cluster_manager"):
        create_index(client, name)
    assert not client("indices.exists", index=name)


@pytest.mark.parametrize("fault", ["delay", "delay-response"])
def test_a_write_is_applied_although_its_client_has_timed_out(cluster, client, name, fault):
    with cluster.fault(f"opensearch:index {fault}={LONG_DELAY}"):
        with pytest.raises(ClientError, match="ConnectionTimeout"):
            client("index", index="books", id=name, body={}, request_timeout=DELAY_S)
        wait_for(fault, lambda: client("exists", index="books", id=name) == (fault == "delay-response"), WAIT_S)
    wait_for("the write is applied", lambda: client("exists", index="books", id=name), WAIT_S)


def test_rejected_bulk_items_are_not_indexed(cluster, client, name):
    with cluster.fault("opensearch:bulk partial"):
        response = bulk(client, name, "abcda", refresh=True)
    assert response["errors"]
    assert [each["index"]["status"] for each in response["items"]] == [201, 201, 429, 429, 200]
    assert found(client, name) == ["a", "b"]


def test_bulk_items_report_an_unknown_outcome(cluster, client, name):
    with cluster.fault("opensearch:bulk error-after"):
        response = bulk(client, name, "ab", refresh=True)
    assert (response["errors"], [each["index"]["status"] for each in response["items"]]) == (True, [503, 503])
    assert found(client, name) == ["a", "b"]


def test_a_search_lacks_the_hits_of_a_failed_shard(cluster, client, name):
    create_index(client, name, number_of_shards=2)
    bulk(client, name, "abcdefgh", refresh=True)
    with cluster.fault(f"opensearch:*:{name} partial") as rule:
        response = client("search", index=name)
        assert (response["_shards"]["failed"], response["timed_out"]) == (1, False)
        assert 0 < len(response["hits"]["hits"]) == client("count", index=name)["count"] <= 4
        assert client("search", index=name, allow_partial_search_results=False)["hits"]["total"]["value"] == 8
        assert rule.hits == 2


def test_a_search_of_one_shard_is_partial_only_with_a_timeout(cluster, client, name):
    bulk(client, name, "a", refresh=True)
    with cluster.fault("opensearch:search partial") as rule:
        assert found(client, name) == ["a"]
        response = client("search", index=name, body={"timeout": "10s"})
        assert (response["timed_out"], response["_shards"]["failed"], response["hits"]["hits"]) == (True, 0, [])
        assert rule.hits == 1


def test_a_stale_search_sees_only_refreshed_writes(cluster, client, name):
    create_index(client, name, refresh_interval=-1)
    with cluster.fault("opensearch:search stale") as rule:
        bulk(client, name, "a")
        assert found(client, name) == []
        bulk(client, name, "b", refresh=True)
        bulk(client, name, "c")
        client("delete", index=name, id="a")
        bulk(client, name, "d")
        assert found(client, name) == ["a", "b"]
        client("indices.refresh", index=name)
        assert found(client, name) == ["b", "c", "d"]
        assert rule.hits == 2


def test_a_search_is_not_stale_after_the_refresh_interval(cluster, client, name):
    create_index(client, name, refresh_interval=f"{DELAY_S * 1000:.0f}ms")
    with cluster.fault("opensearch:search stale") as rule:
        bulk(client, name, "a")
        time.sleep(DELAY_S)
        found(client, name)
        assert rule.hits == 0


def test_hints(cluster, client, name):
    create_index(client, name, refresh_interval=-1)
    with cluster.fault(None) as rule:
        client("info")
        client("index", index=name, id="a", body={}, refresh=True)
        found(client, name)
        client("index", index=name, body={})
        found(client, name)
        bulk(client, name, "b")
        client("bulk", index=name, body=[{"index": {}}, {}])
        assert [each.is_idempotent for each in hints_of(rule, "bulk", 2)] == [True, False]
        assert [each.is_idempotent for each in hints_of(rule, "index", 2)] == [True, False]
        assert "partial" in hints_of(rule, "bulk")[0].worthwhile_kinds
        assert hints_of(rule, "info")[0].worthwhile_kinds == []
        refreshed, unrefreshed = (each.worthwhile_kinds for each in hints_of(rule, "search", 2))
        assert refreshed == ["drop-response", "error", "delay-response"]
        assert unrefreshed == [*refreshed, "stale"]
