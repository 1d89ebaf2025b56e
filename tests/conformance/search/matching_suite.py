"""Checks that a deletion by query removes a document that OpenSearch keeps only for a documented reason.

Both implementations get the definitions, documents and queries of `matching/`. The engine may reject a query. The
suite starts OpenSearch, unless `OPENSEARCH_PEER_URL` names a disposable server.
"""

import json
import os
from collections import Counter
from contextlib import ExitStack, closing, suppress

import pytest

from bench.search.servers import opensearch
from services.search.engine.interface import COUNT_NONE, RebuildRequired
from services.search.engine.real.index import TantivyIndexes
from services.search.errors import SearchError
from services.search.expansion_limits import check_expansions
from services.search.mapping.analysis import FORMAT_SETTING
from services.search.mapping.documents import NODE_BITS, Document, index_entries, validate_document
from services.search.mapping.fields import NODE
from services.search.mapping.mapping import Mapping
from services.search.mapping.reference_analysis import Approximate, reference_terms
from services.search.mapping.settings import merge_settings
from services.search.options import as_list
from services.search.query.request import compile_search
from tests.conformance.search.matching.analyzers import ANALYZERS, RANDOM_TEXTS, TEXTS, analysis_settings
from tests.conformance.search.matching.cases import CASES, encode
from tests.conformance.search.matching.differences import MatchCheck
from tests.conformance.search.matching.parameters import TYPES, parameter_cases
from tests.conformance.search.matching.random_cases import random_case
from tests.conformance.search.rest_spec.steps import send

INDEX = "orrery-matching"
ANALYZERS_PER_INDEX = 50
RANDOM_CASES = 100
NOW_MS = 1_720_000_000_000


@pytest.fixture(scope="module")
def peer():
    with ExitStack() as stack:
        yield (
            os.environ.get("OPENSEARCH_PEER_URL", "").removeprefix("http://")
            or stack.enter_context(opensearch()).address
        )


@pytest.fixture(scope="module")
def counts(pytestconfig):
    yield (found := Counter())
    with pytestconfig.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
        print("\n" + ", ".join(f"{count} {name}" for name, count in found.items()))
    if found["definitions"] == len(CASES):  # Rejecting everything would also keep every document.
        assert found["compared deletions"] > 2 * found["rejected deletions"]


def post(peer, path, lines):
    body = "".join(f"{encode(each)}\n" for each in lines).encode()
    return send(peer, "POST", f"/{INDEX}/{path}", body, {"content-type": "application/x-ndjson"})[1]


def create(peer, definition):
    """Replaces the index, and returns whether OpenSearch accepts the definition."""
    send(peer, "DELETE", f"/{INDEX}")
    return send(peer, "PUT", f"/{INDEX}", encode(definition).encode())[0] == 200


def peer_terms(peer, analyzers):
    """Returns the terms and positions of each text for each analyzer. One request analyzes a text with all of them."""
    analysis = {"analyzer": {}, "tokenizer": {}, "filter": {}, "char_filter": {}}
    for at, analyzer in enumerate(analyzers):
        for section, entries in analysis_settings(analyzer, f"f{at}")["analysis"].items():
            analysis[section] |= entries
    fields = {name: {"type": "text", "analyzer": name} for name in analysis["analyzer"]}
    assert create(peer, {"settings": {"analysis": analysis}, "mappings": {"properties": fields}})
    options = {"offsets": False, "field_statistics": False}
    documents = [{"doc": dict.fromkeys(fields, text), **options} for text in TEXTS + RANDOM_TEXTS]
    found = []
    for each in post(peer, "_mtermvectors", [{"docs": documents}])["docs"]:
        vectors = [each["term_vectors"].get(name, {"terms": {}})["terms"] for name in fields]
        found.append([[(term, at["position"]) for term in own for at in own[term]["tokens"]] for own in vectors])
    return found


def has_own_language_rules(component):
    """Returns whether a stemmer or a stop word list differs from OpenSearch's, which a deletion accepts."""
    _, kind, options = component
    language = str(options.get("language") or options.get("name") or "english")
    names = {each for each in map(str, as_list(options.get("stopwords"))) if each[:1] == each[-1:] == "_"}
    return (
        kind in ("kstem", "snowball")
        or (kind == "stemmer" and language not in ("english", "porter", "minimal_english", "possessive_english"))
        or not names <= {"_english_", "_none_", "_"}
    )


@pytest.mark.parametrize("start", range(0, len(ANALYZERS), ANALYZERS_PER_INDEX))
def test_the_reference_terms_are_those_of_opensearch(peer, counts, start):
    definitions, differences = ANALYZERS[start : start + ANALYZERS_PER_INDEX], []
    expected = peer_terms(peer, definitions)
    for at, definition in enumerate(definitions):
        analyzer = Mapping(merge_settings({}, analysis_settings(definition)), {}).analysis.analyzer("own")
        if any(map(has_own_language_rules, analyzer.components)):
            counts["analyzers with other stems or stop words"] += 1
            continue
        counts["analyzers"] += 1
        for text, theirs in zip(TEXTS + RANDOM_TEXTS, expected, strict=True):
            with suppress(Approximate):
                if ours := set(reference_terms(analyzer, text)) ^ set(map(tuple, theirs[at])):
                    differences.append(f"{definition} {text[:40]!r}: {sorted(ours)[:6]}")
                counts["analyzed texts"] += 1
    assert not differences, "\n".join(differences[:40])


def search_all(peer, requests):
    """Returns the response to each request. `_msearch` fails as a whole if it cannot parse one of them."""
    lines = [line for request in requests for line in ({}, request)]
    response = post(peer, "_msearch?filter_path=responses.status,responses.hits.hits.sort,status", lines)
    if "responses" in response or len(requests) == 1:
        return response.get("responses", [response])
    middle = len(requests) // 2
    return search_all(peer, requests[:middle]) + search_all(peer, requests[middle:])


def peer_matches(peer, case):
    """Returns the IDs of the documents that OpenSearch accepts, and the matches of each query or None for an error."""
    assert create(peer, case.definition)
    lines = [line for at, source in enumerate(case.sources) for line in ({"index": {"_id": str(at)}}, source)]
    stored = [
        each["index"]["_id"] for each in post(peer, "_bulk?refresh", lines)["items"] if "error" not in each["index"]
    ]
    # Hits are identified by their numbers in the shard, because reading their IDs takes most of the time.
    page = {"size": len(case.sources), "sort": "_doc", "track_total_hits": False}
    ids = {hit["sort"][0]: hit["_id"] for hit in post(peer, "_search", [page])["hits"]["hits"]}
    responses = search_all(peer, [{"query": query, "stored_fields": "_none_", **page} for query in case.queries])
    return stored, [
        [ids[hit["sort"][0]] for hit in each.get("hits", {}).get("hits", [])] if each["status"] == 200 else None
        for each in responses
    ]


def selected_ids(snapshot, query):
    """Returns the IDs of the matches, which are their sequence numbers."""
    return {str(node >> NODE_BITS) for node, _ in snapshot.top_by(query, NODE, False, 1000, COUNT_NONE)[1]}


async def load(indexes, case, stored, *, is_first_format):
    """Returns the mapping, a snapshot and the sources of the documents that both implementations accept."""
    settings = merge_settings({}, case.definition.get("settings", {}))
    if is_first_format:
        del settings[FORMAT_SETTING]
    mapping, sources = Mapping(settings, {}).merged(case.definition["mappings"]), {}
    for key in stored:
        with suppress(SearchError):
            mapping = validate_document(mapping, source := encode(case.sources[int(key)]).encode())
            sources[key] = source
    shard = await indexes.open("shard")
    changes = [(key, index_entries(mapping, Document(key, source, int(key)))) for key, source in sources.items()]
    while True:
        with suppress(RebuildRequired):  # The index has enlarged its schema.
            await shard.write(changes.copy)
            break
    await shard.commit(len(case.sources))
    await shard.close()
    return mapping, shard.snapshot, sources


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
async def test_a_deletion_keeps_what_opensearch_keeps(peer, counts, tmp_path, case):
    await compare_deletions(peer, counts, tmp_path, case)


@pytest.mark.parametrize("kind", TYPES)
async def test_no_mapping_parameter_makes_a_deletion_remove_more(peer, tmp_path, kind):
    await compare_valid_cases(peer, tmp_path, parameter_cases(kind))


async def test_random_deletions_keep_what_opensearch_keeps(peer, tmp_path):
    await compare_valid_cases(peer, tmp_path, map(random_case, range(RANDOM_CASES)))


async def compare_valid_cases(peer, tmp_path, cases):
    """Compares the cases whose definitions both implementations accept."""
    counts = Counter()
    for at, case in enumerate(cases):
        try:
            Mapping(merge_settings({}, case.definition.get("settings", {})), {}).merged(case.definition["mappings"])
        except SearchError:
            continue
        if create(peer, case.definition):
            await compare_deletions(peer, counts, tmp_path / str(at), case)
    assert counts["compared deletions"]


async def compare_deletions(peer, counts, tmp_path, case):
    stored, expected = peer_matches(peer, case)
    counts["definitions"] += 1
    losses = []
    has_formats = any(word in encode(case.definition) for word in ("analy", "date", "null_value"))
    for is_first_format in (False, True)[: 1 + has_formats]:
        with closing(TantivyIndexes(lambda name, own=is_first_format: str(tmp_path / f"{name}-{own}"))) as indexes:
            mapping, snapshot, sources = await load(indexes, case, stored, is_first_format=is_first_format)
            for query, theirs in zip(case.queries, expected, strict=True):
                others = None if theirs is None else set(stored) - set(theirs)
                for own, allowed in ((query, theirs), ({"bool": {"must_not": query}}, others)):
                    try:
                        body = json.loads(encode({"query": own}))
                        plan = compile_search(INDEX, mapping, body, NOW_MS, is_strict=True)
                        check_expansions(plan.query, [snapshot])
                    except SearchError:
                        counts["deletions that both reject" if theirs is None else "rejected deletions"] += 1
                        continue
                    counts["compared deletions"] += 1
                    check, excess = (
                        MatchCheck(mapping, plan.query),
                        selected_ids(snapshot, plan.query) - {*(allowed or ())},
                    )
                    if lost := [sources[key].decode()[:50] for key in sorted(excess) if not check.error(sources[key])]:
                        label = "first format, " * is_first_format + "OpenSearch fails, " * (theirs is None)
                        losses.append(f"{label}{encode(own)} deletes {lost[:3]}")
                        break
    assert not losses, "\n".join([case.name, *losses])
