"""The faults of the Iceberg REST API, with pyiceberg."""

import time
from itertools import count

import pytest
import requests

from tests.conformance.faults.service_cluster import DELAY_S, WAIT_S, cluster_fixture, hints_of

rest = pytest.importorskip("pyiceberg.catalog.rest")
exceptions = pytest.importorskip("pyiceberg.exceptions")
Schema = pytest.importorskip("pyiceberg.schema").Schema

cluster = cluster_fixture("tables")
_numbers = count()


@pytest.fixture(scope="module")
def catalog(cluster):
    opened = rest.RestCatalog("orrery", uri=f"http://{cluster.address('tables', 'iceberg')}")
    opened.create_namespace("shop")
    opened.create_table("shop.orders", Schema())
    return opened


@pytest.fixture
def name():
    return f"name{next(_numbers)}"


def commit(catalog, name):
    catalog.load_table("shop.orders").transaction().set_properties({name: "1"}).commit_transaction()


def is_committed(catalog, name):
    return name in catalog.load_table("shop.orders").properties


@pytest.mark.parametrize(
    ("fault", "error", "is_applied"),
    [
        ("drop-request", requests.ConnectionError, False),
        ("drop-response", requests.ConnectionError, True),
        ("error", exceptions.CommitFailedException, False),
        ("error=ServiceUnavailableException", exceptions.ServiceUnavailableError, False),
        ("error-after", exceptions.CommitStateUnknownException, True),
    ],
)
def test_failed_commit(cluster, catalog, name, fault, error, is_applied):
    with cluster.fault(f"iceberg:updateTable:shop.orders {fault}"), pytest.raises(error):
        commit(catalog, name)
    assert is_committed(catalog, name) == is_applied


@pytest.mark.parametrize(
    ("fault", "error", "is_applied"),
    [("error", exceptions.ServiceUnavailableError, False), ("error-after", exceptions.ServerError, True)],
)
def test_failed_creation(cluster, catalog, name, fault, error, is_applied):
    with cluster.fault(f"iceberg:createNamespace:{name} {fault}"), pytest.raises(error):
        catalog.create_namespace(name)
    assert catalog.namespace_exists(name) == is_applied


@pytest.mark.parametrize("fault", ["delay", "delay-response"])
def test_a_commit_is_slow(cluster, catalog, name, fault):
    with cluster.fault(f"iceberg:updateTable {fault}={DELAY_S}s"):
        started_s = time.monotonic()
        commit(catalog, name)
        assert time.monotonic() - started_s >= DELAY_S - 0.01
    assert is_committed(catalog, name)


@pytest.mark.parametrize(("operation", "field"), [("listNamespaces", "namespaces"), ("listTables", "identifiers")])
def test_short_pages_add_up_to_the_listing(cluster, catalog, name, operation, field):
    catalog.create_namespace(name)
    for each in "abcd":
        catalog.create_namespace((name, each))
        catalog.create_table((name, each), Schema())
    url = f"{catalog.uri}/v1/namespaces" + (f"?parent={name}" if field == "namespaces" else f"/{name}/tables")
    pages = []
    token = ""
    with cluster.fault(f"iceberg:{operation} partial") as rule:
        # pyiceberg sends no token in its first request, so it must get everything at once.
        assert len(catalog.list_namespaces(name)) == len(catalog.list_tables(name)) == 4
        while token is not None:
            page = requests.get(url, {"pageToken": token}, timeout=WAIT_S).json()
            pages.append(page[field])
            token = page["next-page-token"]
        assert rule.hits == 2
    assert [len(each) for each in pages] == [2, 1, 1]
    assert [item for each in pages for item in each] == requests.get(url, timeout=WAIT_S).json()[field]


def test_hints(cluster, catalog, name):
    with cluster.fault(None) as rule:
        commit(rest.RestCatalog("orrery", uri=catalog.uri), name)
        catalog.list_tables("shop")
        assert hints_of(rule, "getConfig")[0].worthwhile_kinds == []
        assert len(hints_of(rule, "updateTable")[0].worthwhile_kinds) == 6
        assert hints_of(rule, "listTables")[0].worthwhile_kinds == ["drop-response", "error", "delay-response"]
        assert "partial" not in hints_of(rule, "listTables")[0].kinds
