"""The tables page. `all` does not include the service."""

import json
import secrets
from base64 import b64decode
from contextlib import closing

import pyarrow as pa
import pytest
import urllib3

from services.tables.client.catalog import CatalogClient
from services.tables.operations.table_commands import local_connection
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.console.tab import MARKUP

CELLS = ".result td:not(:first-child)"
ERROR = ".result .problem"
NAMES = ".schema td:first-child"
ENDLESS = "SELECT count(*) FROM range(1000000000000) t(n) WHERE n % 7 = 9 - n"
ODD_NAME = f'../{MARKUP}"'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tables")
    with closing(OrreryCluster(folder, services="tables,search", options=("--profile", "small", "--users"))) as own:
        with closing(CatalogClient(local_connection(str(folder)))) as catalog:
            rows = pa.table({"id": [2**53 + 1], "note": [MARKUP], "tags": [["a"]], "data": [b"\xff"]})
            for name in (("shop", "orders"), ("shop", "eu", ODD_NAME), ("staff", "salaries")):
                catalog.create_namespace(name[:-1])
                catalog.create_table(name, rows.schema).append(rows)
        yield own


@pytest.fixture(scope="module")
def variables(cluster):
    return json.loads(cluster.command("env", "--json"))


def call(variables, name, headers=None, /, **parameters):
    url, _, key = variables["ORRERY_CONSOLE_URL"].partition("/#")
    body = {"id": secrets.token_hex(16), "timeout_s": 55, **parameters}
    headers = {"x-orrery-key": key} if headers is None else headers
    return urllib3.request("POST", f"{url}/api/calls/{name}", json=body, headers=headers, timeout=60)


async def run(tab, sql):
    await tab.enter("sql", sql)
    await tab.click(".query button:not([aria-disabled=true])", "Run")


async def test_tables_are_browsed_and_queried(tab):
    await tab.click("#navigation a", "Tables")
    await tab.expect(NAMES, "shop", "staff")
    await tab.click(".schema a", "shop")
    await tab.expect(NAMES, "eu", "orders")
    await tab.click(".schema a", "eu")
    await tab.click(NAMES, ODD_NAME)
    await tab.reload()
    await tab.expect(".data-detail td:nth-child(2)", "long", "string", "list<string>", "binary")
    await tab.click(".data-detail button", "Select rows")
    await tab.expect(CELLS, "9007199254740993", MARKUP, '["a"]', r"\xff")
    await run(tab, "SELECT n, n FROM range(1000000000000) t(n)")
    await tab.expect_text(".result .cut", "cut after 1,000 rows")
    await run(tab, ENDLESS)
    await tab.click(".query button", "Cancel query")
    await tab.expect(ERROR, "the query was canceled")
    await tab.enter("timeout", "1")
    await run(tab, ENDLESS)
    await tab.expect(ERROR, "the query took more than 1 s")


def test_values_are_shown_as_duckdb_has_them(variables):
    expected = {
        f"{2**128 - 1}::UHUGEINT": str(2**128 - 1),
        "TIMETZ '10:00:00+02'": "10:00:00+02",
        "TIME '24:00:00'": "24:00:00",
        "'101'::BIT": "101",
        "0.1::FLOAT": "0.1",
        "'infinity'::DATE": "infinity",
        "0::DECIMAL(20, 10)": "0.0000000000",
        "[0.1::FLOAT]": "[0.1]",
        "{'a': ['x']}": '{"a":["x"]}',
    }
    result = call(variables, "tables/query", sql="SELECT " + ", ".join(f"{each} AS v" for each in expected)).json()
    assert [b64decode(cell["data"]).decode() for cell in result["rows"][0]] == list(expected.values())
    assert result["columns"][0] == {"name": "v", "type": "UHUGEINT"}


@pytest.mark.parametrize("end", ["; -- comment", " -- comment;", ";; /* ; */"])
def test_a_comment_can_follow_the_statement(variables, end):
    result = call(variables, "tables/query", sql=f"SELECT 'é;' AS v{end}").json()
    assert b64decode(result["rows"][0][0]["data"]).decode() == "é;"


def test_a_query_cannot_use_files_or_unlimited_memory(variables, tmp_path):
    (file := tmp_path / "private.csv").write_text("secret\n1\n")
    for sql, error in (
        (f"FROM '{file}'", "disabled by configuration"),
        (f"SELECT (FROM read_text('{file}'))", "read_text is not allowed"),
        (f"COPY (SELECT 1) TO '{file}'", "one SELECT statement"),
        ("SELECT list(n) FROM range(1000000000) t(n)", "more than 1024 MiB"),
    ):
        assert error in call(variables, "tables/query", sql=sql).data.decode()
    assert file.read_text() == "secret\n1\n"


def test_a_user_reads_only_what_its_grants_allow(cluster, variables):
    operator = {"authorization": f"Bearer {variables['ORRERY_TOKEN']}"}
    search_url = urllib3.util.parse_url(variables["OPENSEARCH_URL"])._replace(auth=None).url
    for index in ("shop", "staff"):
        urllib3.request("PUT", f"{search_url}/{index}/_doc/1?refresh=true", json={}, headers=operator, timeout=60)
    cluster.command("users", "roles", "add", "ann")
    for grant in ("console read", "tables read --name shop", "search read --name shop"):
        cluster.command("users", "grants", "add", "ann", *grant.split())
    password = json.loads(cluster.command("users", "add", "ann", "--role", "ann", "--json"))["password"]
    url = variables["ORRERY_CONSOLE_URL"].partition("/#")[0]
    basic = urllib3.make_headers(basic_auth=f"ann:{password}")
    wait_for(
        "ann can log in",
        lambda: urllib3.request("POST", f"{url}/api/login", headers=basic, timeout=60).status == 200,
        60,
    )
    ann = {
        "cookie": urllib3.request("POST", f"{url}/api/login", headers=basic, timeout=60)
        .headers["set-cookie"]
        .partition(";")[0]
    }

    assert call(variables, "tables/query", {}, sql="SELECT 1").status == 401
    assert [row["name"] for row in call(variables, "tables/list", ann).json()["rows"]] == ["shop"]
    assert call(variables, "tables/describe", ann, namespace=["staff"], kind="table", name="salaries").status == 403
    assert "ACCESS_DENIED" in call(variables, "tables/query", ann, sql="FROM shop.orders").data.decode()
    cluster.command("users", "grants", "add", "ann", "objects", "read")
    assert "needs the read grant" in call(variables, "tables/query", ann, sql="FROM staff.salaries").data.decode()
    ((cell,),) = call(variables, "tables/query", ann, sql="SELECT note FROM shop.orders").json()["rows"]
    assert b64decode(cell["data"]).decode() == MARKUP

    assert [each["index"] for each in call(variables, "search/indexes", ann).json()] == ["shop"]
    assert [row["index"] for row in call(variables, "search/search", ann).json()["rows"]] == ["shop"]
    for name in ("search", "mapping", "document"):
        assert call(variables, f"search/{name}", ann, index="staff").status == 403
