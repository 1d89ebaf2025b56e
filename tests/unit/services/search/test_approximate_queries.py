"""A deletion rejects the queries for which OpenSearch 3.5 has other matches, or fails. A search accepts them."""

import pytest

from services.search.errors import SearchError
from services.search.mapping.analysis import FORMAT_SETTING
from services.search.mapping.mapping import Mapping
from services.search.query.request import compile_search

TEXT, KEYWORD, LONG, DATE = ({"type": each} for each in ("text", "keyword", "long", "date"))
WILDCARD = {"type": "wildcard"}

OMITS_WORDS = {"type": "word_delimiter", "generate_word_parts": False}


def analyzed(*filters, **definition):
    """Returns a text field, with the definition of its analyzer in place of a name."""
    return TEXT | {"analyzer": definition or {"tokenizer": "standard", "filter": [*filters]}}


def plan(field, query, *, is_strict=True, is_first_format=False, **analyzers):
    if isinstance(field.get("analyzer"), dict):
        field, analyzers["own"] = field | {"analyzer": "own"}, field["analyzer"]
    settings = {"analysis": {"analyzer": analyzers}} | ({} if is_first_format else {FORMAT_SETTING: "2"})
    mapping = Mapping(settings, {"properties": {"v": field, "t": TEXT}})
    query = {"query_string": {"query": query}} if isinstance(query, str) else query
    return compile_search("a", mapping, {"query": query}, 0, is_strict=is_strict).query


def assert_rejected(field, query, **options):
    plan(field, query, is_strict=False, **options)
    with pytest.raises(SearchError) as raised:
        plan(field, query, **options)
    assert raised.value.status == 400


REJECTED = [
    *((KEYWORD, each) for each in ('v:["a\\\\" TO "z"]', "v:[a TO\t*]", "none:a~1.1.1", "_exists_:.")),
    (TEXT, {"multi_match": {"query": "a b", "type": None}}),
    (TEXT, {"match": {"v": {"query": "a", "analyzer": ""}}}),
    (TEXT, {"query_string": {"query": "a", "default_field": ["v"]}}),
    (TEXT, {"simple_query_string": {"query": "a", "fields": 0}}),
    ({"type": "search_as_you_type"}, {"query_string": {"query": "*:(qui)", "default_field": "t"}}),
    (TEXT | {"index_prefixes": {}}, {"query_string": {"query": '"q"', "fields": ["v*"], "quote_field_suffix": ".a"}}),
    (TEXT, {"query_string": {"query": "Err*", "analyzer": "whitespace"}}),
    (TEXT, {"simple_query_string": {"query": "Err~1", "analyzer": "whitespace"}}),
    (KEYWORD, {"match_phrase": {"v": {"query": "X", "analyzer": "standard"}}}),
    (TEXT, {"match": {"v": {"query": "a b", "operator": "and", "minimum_should_match": 1}}}),
    (LONG, "v:42~"),
    (TEXT | {"index_prefixes": {}}, {"multi_match": {"query": "qui", "fields": ["v.*"]}}),
    *(({"type": "search_as_you_type"}, each) for each in ("*:qui", "t:a OR (b)", "v\\*:qui")),
    ({"type": "search_as_you_type"}, 'NOT "qui"'),
    ({"type": "search_as_you_type"}, {"multi_match": {"query": "qui", "type": "cross_fields"}}),
    (TEXT | {"index_prefixes": {}}, {"term": {"v._index_prefix": "qu"}}),
    (TEXT | {"index_phrases": True}, {"term": {"v._index_phrase": "a b"}}),
    (analyzed(type="simple", stopwords=["a"]), "v:b"),
    (analyzed(type="standard", char_filter="html_strip"), "v:a"),
    (analyzed(type="fingerprint"), "v:Fo*"),
    (analyzed({"type": "synonym", "synonyms": "a, b"}), "v:a"),
    (analyzed({"type": "synonym", "synonyms": ["ny, new york"]}), 'v:"ny city"'),
    (analyzed({"type": "word_delimiter", "generate_word_parts": False}), "v:a"),
    (analyzed("uppercase"), "v:straße"),
    (analyzed("keyword_repeat", "porter_stem"), {"match": {"v": {"query": "foxes", "fuzziness": 1}}}),
    (TEXT, "v:😀"),
    (TEXT, {"match": {"v": "soft\xadhyphen"}}),
    (TEXT, {"match_bool_prefix": {"v": "quick "}}),
    (TEXT, {"fuzzy": {"v": {"value": "", "fuzziness": 1}}}),
    (TEXT | {"search_analyzer": "stop"}, 'v:"quick the fox"'),
    (TEXT | {"index_options": "freqs"}, 'v:"a b"'),
    *((TEXT | {"index_prefixes": {}}, each) for each in ("-fox", "v\\*:(a -b)", "_exists_:v\\*")),
    (TEXT | {"index_phrases": True}, {"bool": {"must_not": {"multi_match": {"query": "a b"}}}}),
    (TEXT | {"index_prefixes": {}}, {"query_string": {"query": "aa bb v:cc", "minimum_should_match": 2}}),
    (TEXT, {"match_phrase": {"v": {"query": "a b", "slop": 1}}}),
    (TEXT, {"bool": {"must_not": {"fuzzy": {"_routing": "a" * 70}}}}),
    (DATE, {"bool": {"should": [{"match": {"v": {"query": "x " * 600, "analyzer": "stop", "lenient": True}}}] * 2}}),
    *((KEYWORD, each) for each in ("v:\\<x", "v:>=", "+>=", "v:>\\=x", "v:<\\*", "v:<\\ a", 'v:>\\"a')),
    *((KEYWORD, each) for each in ('v:[A TO "*"]', "v:[A TO \\*]", 'v:[A TO ""]', "_id:[* TO *]", "_index:**")),
    (KEYWORD, {"range": {"_id": {}}}),
    (KEYWORD, {"regexp": {"v": {"value": "a(b|())", "case_insensitive": True}}}),
    (TEXT | {"analyzer": "english", "index_phrases": True}, 'v:"red fox of"'),
    (TEXT | {"index_phrases": True}, {"match_phrase": {"v": {"query": "red fox of", "analyzer": "stop"}}}),
    (LONG, {"query_string": {"query": "*:a", "fields": ["t"]}}),
    (TEXT | {"analyzer": "english"}, {"match_phrase": {"v": {"query": "red fox", "slop": 100}}}),
    (KEYWORD, {"term": {"v": 1e8}}),
    (KEYWORD, {"term": {"v": {"value": "", "case_insensitive": True}}}),
    (KEYWORD, {"match_phrase_prefix": {"v": "a"}}),
    (KEYWORD | {"index": False}, {"wildcard": {"v": {"value": "a*", "case_insensitive": True}}}),
    (WILDCARD, {"range": {"v": {"gt": "a"}}}),
    (WILDCARD, {"fuzzy": {"v": "fox"}}),
    (WILDCARD, {"term": {"v": ""}}),
    (WILDCARD, {"prefix": {"v": "a*"}}),
    (WILDCARD, {"wildcard": {"v": "a\\b"}}),
    (WILDCARD | {"normalizer": "lowercase"}, {"terms": {"v": ["A"]}}),
    ({"type": "completion"}, {"exists": {"field": "v"}}),
    ({"type": "rank_feature"}, {"term": {"v": 1}}),
    ({"type": "geo_point", "fields": {"k": KEYWORD}}, {"term": {"v.k": "1,2"}}),
    ({"type": "ip"}, {"term": {"v": "10.0.0.0/255.0.0.0"}}),
    ({"type": "boolean"}, {"range": {"v": {"gte": ""}}}),
    ({"type": "integer"}, {"range": {"v": {"lt": 2**31}}}),
    ({"type": "unsigned_long"}, {"range": {"v": {"gt": -1}}}),
    ({"type": "date_nanos"}, {"range": {"v": {"gt": "1960-01-01"}}}),
    (LONG, {"term": {"v": "1_0"}}),
    (LONG, {"fuzzy": {"v": "1"}}),
    (LONG, {"match": {"v": {"query": "-1", "analyzer": "standard"}}}),
    (LONG, {"query_string": {"query": "a", "fields": ["t", "v"]}}),
    (LONG, "v:-1"),
    (DATE, {"range": {"v": {"lt": 1705314615000, "time_zone": "+01:00"}}}),
    *((DATE, {"range": {"v": {"lt": "2024-01-15", "time_zone": zone}}}) for zone in ("-0199", "+19:00")),
    (DATE, {"range": {"v": {"lt": "2024-01-15", "format": "YYYY-MM-dd"}}}),
    (DATE, 'v:>="2024-01-15T10:00:00Z"'),
    (DATE | {"format": "YYYY-MM-dd"}, {"range": {"v": {"lt": "now"}}}),
    (DATE | {"format": "date_time"}, {"range": {"v": {"lt": "2024-01-15"}}}),
    ({"properties": {}}, {"nested": {"path": "v", "query": {"match_all": {}}, "ignore_unmapped": True}}),
    (TEXT, {"multi_match": {"query": "a", "fields": "t,v"}}),
    (TEXT, {"simple_query_string": {"query": "a", "fields": "t"}}),
    (TEXT, {"query_string": {"query": "a", "default_field": "t^2"}}),
    (TEXT, {"query_string": {"query": ">dog", "fields": ["t"]}}),
    (TEXT, {"dis_max": {"queries": []}}),
    *((TEXT, each) for each in ("a +|^", "a~b", '"a b"&&c', "a >")),
    *((TEXT, {"exists": {"field": each}}) for each in ("*", "_ignored", "_doc_count")),
    *((TEXT, each) for each in ("_id:1*", "_id:[1 TO 2]", "_exists_:v*", "v*:a", "a*~1", "\\u0061", "a\xa0b")),
]
ACCEPTED = [
    (TEXT, {"bool": {"should": {"term": {"v": "a"}}, "minimum_should_match": None}}),
    *((KEYWORD, each) for each in ("v:<New\\ York", 'v:[a TO "b c"]', 'v:"<html>"', "v:[* TO *]", "*:a")),
    (TEXT | {"analyzer": "english"}, {"match_phrase": {"v": {"query": "quick fox", "slop": 3}}}),
    *((TEXT | {"index_prefixes": {}, "index_phrases": True}, each) for each in ("fox", '"a b"', "t:a AND -v:b")),
    (TEXT, {"match": {"v": "fox" + " ." * 20_000}}),
    (TEXT, {"match": {"v": "東京都。" * 200}}),
    (TEXT, {"fuzzy": {"v": "a" * 65}}),
    (TEXT, {"query_string": {"query": "err* OR fox~1", "analyzer": "whitespace"}}),
    (KEYWORD, {"match_phrase": {"v": {"query": "x", "analyzer": "standard"}}}),
    *((each, {"query_string": {"query": "Quick Fox", "analyzer": "simple"}}) for each in (LONG, DATE)),
    *(
        (field, {"multi_match": {"query": "quick f", "type": kind}})
        for field in (KEYWORD, LONG, DATE)
        for kind in ("phrase_prefix", "bool_prefix")
    ),
    (TEXT, {"match_phrase_prefix": {"unmapped": "a b"}}),
    (TEXT, {"terms": {"unmapped": [1e8]}}),
    (TEXT, {"match": {"v": {"query": "a", "operator": "and", "minimum_should_match": 1}}}),
    (TEXT, {"match": {"v": {"query": "a b", "operator": "and", "minimum_should_match": "75%"}}}),
    *(({"type": "search_as_you_type"}, each) for each in ("*", "*:*", "t:a")),
    (TEXT, {"multi_match": {"query": "fox" + " ." * 6000}}),
    (DATE, {"simple_query_string": {"query": "err*", "analyze_wildcard": True}}),
    (DATE, {"query_string": {"query": "err*", "analyze_wildcard": True}}),
    *((DATE, {"range": {"v": {"gte": "2024-01-15", "time_zone": each}}}) for each in ("US/Eastern", "EST5EDT")),
    (analyzed(OMITS_WORDS), {"exists": {"field": "v"}}),
    (analyzed(OMITS_WORDS), "t:a"),
    (analyzed(type="french"), "v:maisons"),
    (analyzed("kstem"), "running"),
    (analyzed({"type": "stop", "stopwords": "_german_"}), "v:der"),
    (analyzed(type="snowball"), "v:internal"),
    (analyzed(type="english"), 'v:"the running foxes" OR v:CAFÉ* OR v:東京'),
    (analyzed("lowercase", "asciifolding", "edge_ngram"), "v:Müller"),
    (KEYWORD | {"normalizer": "lowercase"}, {"terms": {"v": ["", "É", 1.5]}}),
    (WILDCARD, {"wildcard": {"v": "a*b?"}}),
    (LONG, "fox^2 && a~1 OR v:>=5 OR v:\\-1 OR v:[-5 TO 5]"),
    (DATE, {"range": {"v": {"gte": "2024-01-15T10:30||-1d/d", "lt": "now/d", "time_zone": "Europe/Oslo"}}}),
    (DATE, {"range": {"v": {"gte": 0, "lt": 1705314615000, "format": "epoch_millis"}}}),
]


@pytest.mark.parametrize(("field", "query"), REJECTED, ids=lambda each: ascii(each)[:80])
def test_a_deletion_rejects_an_approximate_query(field, query):
    assert_rejected(field, query)


@pytest.mark.parametrize(("field", "query"), ACCEPTED, ids=lambda each: ascii(each)[:80])
def test_a_deletion_accepts_an_exact_query(field, query):
    assert plan(field, query) == plan(field, query, is_strict=False)


def test_an_analyzer_that_only_opensearch_applies_must_produce_the_same_terms():
    keyword = {"type": "keyword"}
    assert_rejected(TEXT, 'v:"a b"', default_search_quoted=keyword)
    assert_rejected(TEXT | {"analyzer": "simple"}, "v:A", default_search=keyword, is_first_format=True)
    plan(TEXT | {"analyzer": "simple"}, "v:a", default_search=keyword, is_first_format=True)


def test_the_first_format_must_produce_the_stems_of_opensearch():
    assert_rejected(analyzed(type="english"), "v:generously", is_first_format=True)
    plan(analyzed(type="english"), "v:running", is_first_format=True)


def test_the_analyzed_text_of_all_fields_is_limited(monkeypatch):
    monkeypatch.setattr("services.search.query.leaves.ANALYZED_CHARACTERS_MAX", 10)
    plan(TEXT, {"multi_match": {"query": "." * 5}}, is_strict=False)
    with pytest.raises(SearchError, match="analyzes more than 10 characters"):
        plan(TEXT, {"multi_match": {"query": "." * 6}}, is_strict=False)


def test_the_checked_text_is_limited(monkeypatch):
    monkeypatch.setattr("services.search.query.exactness.CHECKED_CHARACTERS_MAX", 10)
    assert_rejected(TEXT, {"match": {"v": "a" * 11}})


def test_a_long_run_of_connectors_is_not_segmented():
    with pytest.raises(SearchError, match="consecutive underscores"):
        plan(TEXT, {"match": {"v": "_\u0e31" * 300}})
    plan(TEXT, {"match": {"v": "é " * 300}})


def test_the_error_names_the_cause_and_the_next_step():
    with pytest.raises(SearchError, match=r"\[v\] with the token filter \[word_delimiter\] .* an \[ids\] query"):
        plan(analyzed(OMITS_WORDS), "a")


@pytest.mark.parametrize("text", ["v:()", "t:a AND v:( )", "NOT ()", "t:a OR (())"])
def test_an_empty_group_is_a_syntax_error(text):
    with pytest.raises(SearchError, match="expected a term"):
        plan(KEYWORD, text, is_strict=False)


def test_a_comparison_includes_escaped_characters():
    assert plan(KEYWORD, r"v:<New\ York\(NY\)") == plan(KEYWORD, 'v:{* TO "New York(NY)"}')


def test_a_phrase_is_rejected_if_opensearch_can_reorder_the_parts_of_a_word():
    keeps_word = {"type": "word_delimiter", "preserve_original": True}
    assert_rejected(analyzed("asciifolding", keeps_word), 'v:"grosse rote"')
    plan(analyzed("asciifolding", keeps_word), "v:grosse")
    own = {"tokenizer": "whitespace", "filter": ["asciifolding", keeps_word]}
    assert_rejected(analyzed(**own), {"match": {"v": {"query": "große-rote-tür", "operator": "and"}}})
    assert_rejected(TEXT | {"search_analyzer": "own", "analyzer": "standard"}, 'v:"große-rote-tür"', own=own)
    plan(analyzed("lowercase", keeps_word, "asciifolding"), 'v:"grosse rote"')


def test_exists_is_rejected_for_a_stored_field_whose_path_is_too_long_for_a_mark():
    name = "\U0001d41a" * 16_383
    mapping = Mapping({}, {"properties": {name: TEXT}})
    with pytest.raises(SearchError, match="65000 bytes"):
        compile_search("a", mapping, {"query": {"bool": {"must_not": {"exists": {"field": name}}}}}, 0)
