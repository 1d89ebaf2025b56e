"""The search page."""

import asyncio
import json
from base64 import b64decode

import pytest
import urllib3

from tests.conformance.console.tab import MARKUP

IDS = ".data-list td:first-child"


def load(variables, index, documents, **settings):
    url = f"{variables['OPENSEARCH_URL']}/{index}"
    assert urllib3.request("PUT", url, json={"settings": settings}, timeout=60).status == 200
    lines = [line for name, source in documents.items() for line in ({"index": {"_id": name}}, source)]
    body = "".join(f"{json.dumps(line)}\n" for line in lines)
    headers = {"content-type": "application/x-ndjson"}
    response = urllib3.request("POST", f"{url}/_bulk?refresh=true", body=body, headers=headers, timeout=60)
    assert not response.json()["errors"]


def search(variables, **parameters):
    url = variables["ORRERY_CONSOLE_URL"].partition("/#")[0]
    response = urllib3.request("POST", f"{url}/api/calls/search/search", json=parameters, timeout=60)
    assert response.status == 200, response.data
    return response.json()


async def test_documents_are_searched_highlighted_and_aggregated(tab, variables):
    dune = {"title": f"Dune; {MARKUP}", "year": 1965, "isbn": 2**53 + 1}
    load(variables, "books", {"../1": dune, MARKUP: {"title": "Emma", "year": 1815, "isbn": 2**53}})
    await tab.click("#navigation a", "Search")
    await tab.expect_text("option", "books (2)")
    await tab.enter("index", "books")
    await tab.expect(IDS, "../1", MARKUP)
    await tab.enter("q", "title:dune AND year:>1900")
    await tab.expect(".fields mark", "Dune")
    await tab.expect(".fields > span", f"title Dune; {MARKUP}", "year 1965", "isbn 9007199254740993")
    await tab.click(IDS, "../1")
    await tab.reload()
    await tab.expect_text(".data-detail pre", '"isbn": 9007199254740993')
    await tab.assert_clean()
    await tab.click(".toolbar button", "Mapping")
    await tab.expect_text(".data-detail tr", "title.keywordkeyword")
    body = {"query": {"term": {"isbn": 2**53 + 1}}, "aggs": {"isbns": {"terms": {"field": "isbn"}}}}
    await tab.enter("q", json.dumps(body, indent=2))
    await tab.expect_text(".parts pre", '"key": 9007199254740993')
    await tab.expect(IDS, "../1")
    await tab.enter("q", '{"size": 1}')
    await tab.expect_text(".data-list .status", "limits the hits to 1")
    for query, error in (("title:(dune", "parse"), ('{"query": ', "the JSON query is invalid")):
        await tab.enter("q", query)
        await tab.expect_text(".data-list .problem", error)
        await tab.expect(IDS)


async def test_hits_are_paged_beyond_the_result_window(tab, variables):
    names = [f"{number:03}" for number in range(120)]
    load(
        variables, "paged", {name: {"n": 2**60 - int(name)} for name in names}, max_result_window=60, number_of_shards=2
    )
    await tab.visit(variables["ORRERY_CONSOLE_URL"].replace("#", "?page=search/search&index=paged#"))
    for start in (0, 50):
        await tab.expect(IDS, *names[start : start + 50])
        await tab.click(".data-list button", "Next")
    await tab.expect(IDS, *names[100:])
    await tab.enter("q", '{"sort": {"n": "asc"}, "from": 2, "size": 53}')
    await tab.expect(IDS, *names[117:67:-1])
    await tab.click(".data-list button", "Next")
    await tab.expect(IDS, *names[67:64:-1])


async def test_documents_with_the_same_id_differ_by_routing(tab, variables):
    load(variables, "routed", {"1": {"tenant": "none"}}, number_of_shards=3)
    for tenant in "abh":
        url = f"{variables['OPENSEARCH_URL']}/routed/_doc/2?routing={tenant}&refresh=true"
        assert (await asyncio.to_thread(urllib3.request, "PUT", url, json={"tenant": tenant}, timeout=60)).status == 201
    await tab.visit(variables["ORRERY_CONSOLE_URL"].replace("#", "?page=search/search&index=routed#"))
    for tenant in ("a", "b", "h", "none"):
        await tab.click(".fields > span", f"tenant {tenant}")
        await tab.expect_text(".data-detail pre", f'"tenant": "{tenant}"')


@pytest.mark.parametrize("option", ["collapse", "rescore"])
def test_searches_that_reject_search_after_are_paged_by_offset(variables, option):
    load(variables, option, {str(number): {"n": number} for number in range(3)})
    value = {"field": "n"} if option == "collapse" else {"query": {"rescore_query": {"match_all": {}}}}
    first = search(variables, index=option, query=json.dumps({option: value}), limit=2)
    second = search(variables, index=option, query=json.dumps({option: value}), cursor=first["next"])
    assert sorted(row["id"] for row in first["rows"] + second["rows"]) == ["0", "1", "2"]


def test_a_row_has_only_the_beginning_of_a_large_document(variables):
    load(variables, "large", {"long": {"text": "x " * 50_000}, "wide": {f"f{number}": 1 for number in range(20)}})
    long, wide = search(variables, index="large")["rows"]
    ((_, value),) = long["fields"]
    assert len(b64decode(value["data"])) < 1000 < 100_000 < value["size"]
    assert wide["has_more_fields"]


def test_documents_that_were_loaded_from_a_csv_file_are_found(cluster, variables, tmp_path):
    (file := tmp_path / "novels.csv").write_bytes('\ufeffisbn;title\r\n1;"Dune; part one"\r\n2;Emma\r\n'.encode())
    cluster.command("search", "load", "novels", str(file), "--id", "isbn")
    assert [row["id"] for row in search(variables, index="novels", query='title:"dune part"')["rows"]] == ["1"]
