"""Definitions and documents that multiply the work or the memory of indexing end with a result or a clear error."""

import pytest

WORDS = "a " * 1_000_000
COPIES = {f"copy{number}": {"type": "text"} for number in range(500)}
ALL_GRAMS = {"type": "ngram", "min_gram": 1, "max_gram": 255}


def with_field(definition, **others):
    return {"mappings": {"properties": {"a": definition, **others}}}


def with_analyzer(tokenizer="whitespace", filters=(), char_filters=(), field_type="text"):
    """Returns an index whose field `a` has an analyzer with these component definitions."""
    analysis = {
        "filter": {f"f{number}": each for number, each in enumerate(filters)},
        "char_filter": {f"c{number}": each for number, each in enumerate(char_filters)},
    }
    if isinstance(tokenizer, dict):
        analysis["tokenizer"] = {"t": tokenizer}
        tokenizer = "t"
    analyzer = {"tokenizer": tokenizer, "filter": [*analysis["filter"]], "char_filter": [*analysis["char_filter"]]}
    analysis["analyzer"] = {"custom": analyzer}
    settings = {"analysis": analysis, "max_ngram_diff": 255, "max_shingle_diff": 16}
    return {"settings": settings} | with_field({"type": field_type, "analyzer": "custom"})


def with_pattern(pattern, replacement=""):
    char_filter = {"type": "pattern_replace", "pattern": pattern, "replacement": replacement}
    return with_analyzer("keyword", char_filters=[char_filter])


def with_templates(*templates):
    return {"mappings": {"dynamic_templates": [{f"t{number}": each} for number, each in enumerate(templates)]}}


def many_fields(count, name="field", value="x"):
    return {f"{name}{number}": value for number in range(count)}


DOCUMENTS = {
    "multi-fields": (with_field({"type": "text", "fields": COPIES}), {"a": WORDS}),
    "copy_to": (with_field({"type": "text", "copy_to": [*COPIES]}, **COPIES), {"a": WORDS}),
    "null values in multi-fields": (with_field({"type": "keyword", "fields": COPIES}), {"a": [None] * 1_000_000}),
    "null_value": (with_field({"type": "keyword", "null_value": "x" * 30_000}), {"a": [None] * 1_000_000}),
    "nested constants": (
        with_field(
            {"type": "nested", "properties": many_fields(50, value={"type": "constant_keyword", "value": "x" * 15_000})}
        ),
        {"a": [{}] * 10_000},
    ),
    "long nested path": (
        {"mappings": {"properties": {"n" * 16_000: {"type": "nested"}}}},
        {"n" * 16_000: [{"a": 1}] * 10_000},
    ),
    "new fields below a long path": ({}, {"n" * 16_000: many_fields(200_000)}),
    "n-gram filter": (with_analyzer("keyword", [ALL_GRAMS]), {"a": ["ab" * 15_000] * 100}),
    "repeated n-gram filters": (with_analyzer("keyword", [ALL_GRAMS] * 4), {"a": "ab" * 200}),
    "n-grams that are removed": (with_analyzer(ALL_GRAMS, [{"type": "length", "min": 500}]), {"a": "ab" * 1_000_000}),
    "token_count": (with_analyzer(ALL_GRAMS, field_type="token_count"), {"a": "ab" * 1_000_000}),
    "path hierarchy": (with_analyzer({"type": "path_hierarchy", "delimiter": " "}), {"a": WORDS}),
    "stemmer override": (
        with_analyzer(filters=[{"type": "stemmer_override", "rules": ["a => " + "b" * 30_000]}]),
        {"a": WORDS},
    ),
    "synonyms": (with_analyzer(filters=[{"type": "synonym", "synonyms": ["a => " + "b " * 5000]}]), {"a": WORDS}),
    "replacement in terms": (
        with_analyzer(filters=[{"type": "pattern_replace", "pattern": "a", "replacement": "a" * 1000}] * 4),
        {"a": "a"},
    ),
    "shingles": (with_analyzer(filters=[{"type": "shingle", "max_shingle_size": 16}] * 3), {"a": WORDS}),
    "repeated keywords": (with_analyzer(filters=[{"type": "keyword_repeat"}] * 30), {"a": "a b c"}),
    "character mappings": (
        with_analyzer(char_filters=[{"type": "mapping", "mappings": ["a => " + "a" * 4000]}] * 4),
        {"a": "a"},
    ),
    "long character mappings": (
        with_analyzer(
            char_filters=[{"type": "mapping", "mappings": ["a" * length + "b=>x" for length in range(1, 256)]}]
        ),
        {"a": "a" * 4_000_000},
    ),
    "repeated groups": (with_pattern("(a+)", "$1" * 500), {"a": "a" * 4_000_000}),
    "large pattern": (with_pattern("[ab]*a[ab]{1000}[ab]{1000}c"), {"a": "ab" * 2_000_000}),
    "pattern that reads again": (with_pattern("[ab]*a[ab]{200}c|a"), {"a": "ab" * 2_000_000}),
    "captures": (
        with_analyzer("keyword", [{"type": "pattern_capture", "patterns": ["(a?b?c?d?){290}z"]}]),
        {"a": ["abcd" * 8000] * 100},
    ),
    "long word to stem": (with_field({"type": "text", "analyzer": "german"}), {"a": "ä" * 1_000_000}),
    "template expansion": (
        with_templates({"match": "*", "mapping": {"type": "keyword", "null_value": "{name}" * 100_000}}),
        many_fields(400, "n" * 16_000),
    ),
    "template patterns": (with_templates({"match": ["*x*y*"] * 50_000, "mapping": {}}), many_fields(900, "x" * 200)),
    "date formats": (
        {"mappings": {"dynamic_date_formats": ["||".join(["yyyy-MM-dd"] * 16)] * 16}},
        {"a": ["x"] * 1_000_000},
    ),
    "source patterns": (
        {"mappings": {"dynamic": False, "_source": {"excludes": ["*a" * 1000 + "x"]}}},
        many_fields(100_000, "a" * 50),
    ),
}
"""The definition of an index, and a document for it."""


@pytest.mark.parametrize("name", DOCUMENTS)
def test_document(node, name):
    definition, document = DOCUMENTS[name]
    node.succeed("PUT", "/books", definition)
    if node.survive("PUT", "/books/_doc/1", document):
        node.survive("GET", "/books/_doc/1")
        node.wait_for_count("books", 1)


def test_stored_document_that_a_later_mapping_multiplies(node):
    node.succeed("PUT", "/books", {"mappings": {"dynamic": False}})
    node.succeed("PUT", "/books/_doc/1?refresh", {"a": WORDS})
    node.succeed("PUT", "/books/_mapping", with_field({"type": "text", "fields": COPIES})["mappings"])
    node.rebuild_indexes()
    node.wait_for_count("books", 1)


def test_many_costly_documents(node):
    node.succeed("PUT", "/books", with_field({"type": "text", "fields": dict([*COPIES.items()][:90])}))
    node.succeed("POST", "/books/_bulk", *[{"index": {}}, {"a": "x" * 20_000}] * 1000)
    node.wait_for_count("books", 1000)


def test_bulk_update_that_returns_large_sources(node):
    node.succeed("PUT", "/books", {"mappings": {"dynamic": False}})
    node.succeed("PUT", "/books/_doc/1", {"a": "x" * 4_000_000})
    node.survive("POST", "/books/_bulk", *[{"update": {"_id": 1}}, {"doc": {}, "_source": True}] * 2000)


def many_analyzers(component):
    analyzers = many_fields(5000, value={"tokenizer": "standard", "filter": ["shared"]})
    return {"settings": {"analysis": {"filter": {"shared": component}, "analyzer": analyzers}}}


DEFINITIONS = {
    "shared stop words": many_analyzers({"type": "stop", "stopwords": [*map(str, range(50_000))]}),
    "shared synonyms": many_analyzers({"type": "synonym", "synonyms": [",".join(map(str, range(300)))]}),
    "growing synonyms": with_analyzer(
        "keyword",
        [{"type": "synonym", "synonyms": [f"a{number}, c{number}" for number in range(40_000)]}],
        [{"type": "mapping", "mappings": ["a => " + "b" * 4000]}],
    ),
    "long paths": {"mappings": {"properties": {"n" * 16_000: {"properties": many_fields(9000, value={})}}}},
    "long setting names": {"settings": {"a" * 500_000: many_fields(30_000, "")}},
    "many patterns": with_templates(
        *({"match_pattern": "regex", "match": rf"\pL{{5}}{number}", "mapping": {}} for number in range(5000))
    ),
    "alias filters": {"aliases": many_fields(900, value={"filter": {"range": {"d": {"gte": "now" + "/d" * 400}}}})},
}


@pytest.mark.parametrize("name", DEFINITIONS)
def test_definition(node, name):
    if node.survive("PUT", "/books", DEFINITIONS[name]):
        node.survive("PUT", "/books/_doc/1?refresh", {"a": "a1"})


def test_templates_with_many_patterns(node):
    node.succeed("PUT", "/_index_template/long", {"index_patterns": ["b" + "*" * 20_000] * 40})
    node.survive("PUT", "/_index_template/many", {"index_patterns": ["a*"] * 100_000})


def test_change_of_many_wide_indexes(node):
    for number in range(40):
        node.succeed("PUT", f"/logs-{number}")
    node.survive("PUT", "/logs-*/_mapping", {"_meta": {"a": [{}] * 300_000}})
    node.survive("GET", "/logs-*/_mapping?pretty")


def test_analysis_of_a_text(node):
    node.survive("POST", "/_analyze", {"text": "ab" * 40_000, "tokenizer": "keyword", "filter": [ALL_GRAMS] * 3})
