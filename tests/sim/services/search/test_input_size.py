"""A small document or definition that expands to a large size is rejected with a clear error."""

import pytest

from services.search.mapping import documents, limits
from services.search.mapping.settings import merge_settings
from tests.sim.services.search.test_api import assert_rejected, succeed
from tests.sim.services.search.test_requests import run_client


@pytest.fixture
def small_documents(monkeypatch):
    monkeypatch.setattr(documents, "INDEXED_SIZE_MAX", 200_000)


@pytest.fixture
def small_expansions(monkeypatch):
    monkeypatch.setattr(limits, "EXPANDED_BYTES_MAX", 200_000)


@pytest.mark.usefixtures("small_documents")
@pytest.mark.parametrize("kind", ["fields", "copy_to"])
def test_the_values_of_a_document_count_for_each_field(kind):
    async def steps(call):
        copies = {f"copy{number}": {"type": "text"} for number in range(300)}
        text = {"type": "text", kind: copies if kind == "fields" else [*copies]}
        await succeed(call, "PUT", "/books", {"mappings": {"properties": {"text": text, **copies}}})
        await succeed(call, "PUT", "/books/_doc/1", {"text": "a " * 20})
        await assert_rejected(call, "counted for each field", "PUT", "/books/_doc/2", {"text": "a " * 1000})

    run_client(steps)


@pytest.mark.usefixtures("small_documents")
def test_the_terms_of_all_values_of_a_document_are_limited():
    async def steps(call):
        analysis = {"analyzer": {"pairs": {"tokenizer": "whitespace", "filter": ["shingle"]}}}
        mappings = {"properties": {"text": {"type": "text", "analyzer": "pairs"}}}
        await succeed(call, "PUT", "/books", {"settings": {"analysis": analysis}, "mappings": mappings})
        await succeed(call, "PUT", "/books/_doc/1", {"text": ["a " * 1000] * 4})
        await assert_rejected(call, "terms of the document", "PUT", "/books/_doc/2", {"text": ["a " * 1000] * 40})

    run_client(steps)


@pytest.mark.usefixtures("small_documents")
@pytest.mark.parametrize("value", [[{}] * 500, {f"f{number}": 1 for number in range(500)}])
def test_a_long_path_counts_for_each_nested_document_and_new_field(value):
    async def steps(call):
        name = "n" * 10_000
        await succeed(call, "PUT", "/books", {"mappings": {"properties": {name: {"type": "nested"}}}})
        await succeed(call, "PUT", "/books/_doc/1", {name: [{"a": 1}] * 3})
        await assert_rejected(call, "counted for each field", "PUT", "/books/_doc/2", {name: value})

    run_client(steps)


def test_the_range_fields_of_a_mapping_are_limited():
    fields = {f"r{number}": {"type": "long_range"} for number in range(1001)}
    definition = {"settings": {"mapping.total_fields.limit": 2000}, "mappings": {"properties": fields}}
    run_client(lambda call: assert_rejected(call, "1000 range fields", "PUT", "/ranges", definition))


def test_the_path_of_a_new_field_is_limited():
    async def steps(call):
        await succeed(call, "PUT", "/books/_doc/1", {"n" * 16_382: {"a": 1}})
        await assert_rejected(call, "65000 bytes", "PUT", "/books/_doc/2", {"\U0001d41a" * 16_300: "text"})

    run_client(steps)


@pytest.mark.usefixtures("small_expansions")
def test_the_paths_of_a_mapping_are_limited_while_it_is_built():
    fields = {"n" * 16_000: {"properties": {f"f{number}": {} for number in range(200)}}}
    definition = {"mappings": {"properties": fields}}
    run_client(lambda call: assert_rejected(call, "paths of all", "PUT", "/books", definition))


@pytest.mark.usefixtures("small_expansions")
def test_the_expansion_of_a_dynamic_template_is_limited():
    async def steps(call):
        template = {"match": "*", "mapping": {"type": "keyword", "null_value": "{name}" * 500}}
        await succeed(call, "PUT", "/books", {"mappings": {"dynamic_templates": [{"all": template}]}})
        await succeed(call, "PUT", "/books/_doc/1", {"n": "a"})
        await assert_rejected(call, "the new fields exceed", "PUT", "/books/_doc/2", {"n" * 5000: "a"})

    run_client(steps)


@pytest.mark.usefixtures("small_expansions")
def test_a_character_filter_cannot_multiply_the_synonym_rules():
    analysis = {
        "char_filter": {"long": {"type": "mapping", "mappings": ["a => " + "b" * 4000]}},
        "filter": {"rules": {"type": "synonym", "synonyms": [f"a{number}, c{number}" for number in range(100)]}},
        "analyzer": {"own": {"char_filter": ["long"], "tokenizer": "keyword", "filter": ["rules"]}},
    }
    definition = {"settings": {"analysis": analysis}}
    run_client(lambda call: assert_rejected(call, "analyzed synonyms exceed", "PUT", "/a", definition))


def test_n_grams_of_synonym_rules_are_within_the_limit():
    analysis = {
        "filter": {
            "grams": {"type": "edge_ngram", "min_gram": 3, "max_gram": 20},
            "rules": {"type": "synonym", "synonyms": [f"a{number:017}, b{number:017}" for number in range(1000)]},
        },
        "analyzer": {"own": {"tokenizer": "whitespace", "filter": ["grams", "rules"]}},
    }
    assert "analysis" in merge_settings({"number_of_shards": "1"}, {"analysis": analysis})
