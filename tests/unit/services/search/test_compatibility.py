"""The definitions that are allowed while a node of release 0.4 runs. tests/upgrade runs that release."""

import pytest

pytest.importorskip("tantivy")

from services.search.catalog.compatibility import require_compatible, require_compatible_change
from services.search.catalog.definitions import build_from_templates, build_index, matching_templates
from services.search.catalog.model import Catalog
from services.search.errors import SearchError
from services.search.mapping.analysis import is_first_format
from services.search.mapping.documents import validate_document
from services.search.mapping.mapping import Mapping


def field(**definition):
    return {"mappings": {"properties": {"o": {"type": "nested", "properties": {"f": definition}}}}}


def analysis(section, definition, *, is_used=True):
    analyzer = {"tokenizer": "standard"} | ({section: "own"} if is_used else {})
    return {"settings": {"analysis": {section: {"own": definition}, "analyzer": {"a": analyzer}}}}


def check(body):
    index = build_index("a", [body], is_first_format=True)
    require_compatible(index.settings, index.mappings)


@pytest.mark.parametrize(
    "body",
    [
        field(type="date", format="strict_date||dd.MM.uuuu['T'HH:mmXXX]"),
        field(type="text", analyzer="french", fields={"raw": {"type": "keyword", "normalizer": "lowercase"}}),
        analysis("tokenizer", {"type": "pattern", "pattern": "\\|"}),
        analysis("filter", {"type": "shingle"}, is_used=False),
        analysis("char_filter", {"type": "html_strip", "escaped_tags": ["b"]}),
    ],
)
def test_definition_of_the_release_is_allowed(body):
    check(body)


@pytest.mark.parametrize(
    "body",
    [
        field(type="keyword", fields={"raw": {"type": "wildcard"}}),
        field(type="text", analyzer="cjk"),
        field(type="text", boost=1),
        field(type="date", format="dd MMM yyyy"),
        field(type="date", format="week_date"),
        analysis("tokenizer", {"type": "pattern", "pattern": "a+"}),
        analysis("tokenizer", {"type": "standard", "max_token_length": 5}),
        analysis("filter", {"type": "stemmer", "name": "minimal_english"}),
        analysis("char_filter", {"type": "mapping", "mappings": ["a=>b"]}),
        {"settings": {"blocks.write": True}},
        {"mappings": {"_source": {"enabled": False}}},
        {"mappings": {"dynamic_templates": [{"a": {"match_pattern": "regex", "match": "a", "mapping": {}}}]}},
    ],
)
def test_newer_definition_is_rejected(body):
    with pytest.raises(SearchError, match="once all search nodes are upgraded"):
        check(body)


def test_only_a_stored_template_selects_the_first_format():
    body = analysis("filter", {"type": "stop", "stopwords": "_serbian_"})
    catalog = Catalog(templates={"_index_template/a": {"index_patterns": ["a"], "priority": 0, "template": body}})
    assert is_first_format(
        build_from_templates(matching_templates(catalog, "a"), "a", {}, is_first_format=False).settings
    )
    assert not is_first_format(
        build_from_templates(matching_templates(catalog, "b"), "b", {}, is_first_format=False).settings
    )
    with pytest.raises(SearchError, match="_serbian_"):
        build_from_templates(matching_templates(catalog, "b"), "b", body, is_first_format=False)


@pytest.mark.parametrize("date", [b"2020-1-5", b"2020-01-05T00:00:00UTC"])
def test_first_format_rejects_dates_that_the_release_would_skip(date):
    def validate(is_first):
        index = build_index("a", [field(type="date", format="date_optional_time")], is_first_format=is_first)
        validate_document(Mapping(index.settings, index.mappings), b'{"o": {"f": "%s"}}' % date)

    validate(False)
    with pytest.raises(SearchError, match="failed to parse"):
        validate(True)


def test_stored_index_opens_with_any_max_ngram_diff():
    settings = analysis("filter", {"type": "ngram"})["settings"] | {"max_ngram_diff": "any"}
    assert Mapping(settings, {}).analysis.analyzer("a").terms("ab") == [("a", 0), ("ab", 0), ("b", 0)]


@pytest.mark.parametrize("is_template", [False, True])
def test_newer_query_in_an_alias_filter_is_rejected(is_template):
    def change(kind):
        body = {"aliases": {"b": {"filter": {"bool": {"must_not": [{kind: {"code": "a"}}]}}}}}
        index = build_index("a", [body], is_first_format=True)
        entries = ({}, {"_template/a": body}) if is_template else ({"a": index}, {})
        require_compatible_change(Catalog(), *entries)

    change("prefix")
    with pytest.raises(SearchError, match="once all search nodes are upgraded"):
        change("regexp")
