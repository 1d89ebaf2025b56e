"""Analysis components. The expected terms and positions are those of OpenSearch 3.5, unless a test says otherwise."""

import random
import time
from types import SimpleNamespace

import pytest

pytest.importorskip("tantivy")

from services.search.errors import SearchError
from services.search.mapping.analysis import FORMAT, FORMAT_SETTING, Analysis
from services.search.mapping.analyze_api import analyze
from services.search.mapping.mapping import Mapping
from services.search.mapping.patterns import Pattern, evict_compiled_patterns
from services.search.mapping.settings import merge_settings

FIRST_FORMAT = {"number_of_shards": "1"}


def chain(*filters, tokenizer="standard", **others):
    return {"tokenizer": tokenizer, "filter": list(filters), **others}


def terms(body, text, settings=None):
    tokens = analyze(Mapping(settings or {}, {}), {**body, "text": text})["tokens"]
    return "|".join(f"{each['token']}@{each['position']}" for each in tokens)


CASES = [
    (
        chain({"type": "shingle", "token_separator": ""}),
        "dish washer soap",
        "dish@0|dishwasher@0|washer@1|washersoap@1|soap@2",
    ),
    (chain("stop", "shingle"), "salt and pepper", "salt@0|salt _@0|_ pepper@1|pepper@2"),
    (chain({"type": "shingle", "output_unigrams": False, "output_unigrams_if_no_shingles": True}), "one", "one@0"),
    (chain({"type": "synonym", "synonyms": ["fast,quick"]}, "shingle"), "quick", "quick@0|quick fast@0|fast@1"),
    (
        chain(char_filter=[{"type": "mapping", "mappings": ["&=>\\u0020and\\u0020", "&& => x"]}]),
        "R&D a&&b",
        "R@0|and@1|D@2|axb@3",
    ),
    (
        chain(char_filter=[{"type": "pattern_replace", "pattern": r"(\d)-(\d)", "replacement": "$1_$2"}]),
        "é 1-2",
        "é@0|1_2@1",
    ),
    (
        chain(tokenizer="uax_url_email"),
        "(https://a.com/@b?q=1 j.d@x.org, 👍🏽",
        "https://a.com/@b?q=1@0|j.d@x.org@1|👍🏽@2",
    ),
    (chain("cjk_width", "decimal_digit"), "\uff21\uff11 ｶﾞｷﾞ ٣٤", "A1@0|ガギ@1|34@2"),
    ({"analyzer": "cjk"}, "東京都 the 行", "東京@0|京都@1|行@3"),
    ({"analyzer": "english"}, "John's generously possibly technology", "john@0|gener@1|possibl@2|technolog@3"),
    ({"analyzer": "pattern"}, "Foo_1-bar", "foo_1@0|bar@1"),
    ({"analyzer": "fingerprint"}, "b Á b", "a b@0"),
    (chain("kstem"), "cities hoped boxes", "city@0|hope@1|box@2"),
    (chain({"type": "stemmer", "name": "minimal_english"}), "queries bus shoes", "query@0|bus@1|shoes@2"),
    (chain("keyword_repeat", "porter_stem", "remove_duplicates"), "dogs run", "dogs@0|dog@0|run@1"),
    (
        chain({"type": "stemmer_override", "rules": ["mice, rats => pests"]}, "porter_stem"),
        "mice cats",
        "pests@0|cat@1",
    ),
    (chain({"type": "keyword_marker", "keywords": ["dogs"]}, "porter_stem"), "dogs cats", "dogs@0|cat@1"),
    (chain("unique", {"type": "limit", "max_token_count": 2}), "a a b c", "a@0|b@1"),
    (chain({"type": "elision", "articles": ["l"]}), "l'eau d'or", "eau@0|d'or@1"),
    (chain({"type": "asciifolding", "preserve_original": True}), "café a", "cafe@0|café@0|a@1"),
    (chain("german_normalization"), "müller mueller quelle", "muller@0|muller@1|quelle@2"),
    (chain({"type": "pattern_capture", "patterns": [r"(\d+)"]}), "a1b22", "a1b22@0|1@0|22@0"),
    (chain(tokenizer={"type": "pattern", "pattern": r"[\s\p{Punct}]+"}), "é,b; c", "é@0|b@1|c@2"),
    (chain(tokenizer={"type": "path_hierarchy", "delimiter": ".", "reverse": True}), "a.b", "a.b@0|b@1"),
    (chain(tokenizer={"type": "char_group", "tokenize_on_chars": ["digit", "-"]}), "a-b1c d", "a@0|b@1|c d@2"),
    (chain("word_delimiter", tokenizer="whitespace"), "PowerShot5 -- Neil's", "Power@0|Shot@1|5@2|Neil@3"),
    (
        chain(
            {"type": "word_delimiter_graph", "catenate_words": True, "preserve_original": True}, tokenizer="whitespace"
        ),
        "Wi-Fi on",
        "Wi-Fi@0|WiFi@0|Wi@0|Fi@1|on@2",
    ),
]


@pytest.mark.parametrize(("body", "text", "expected"), CASES)
def test_terms_and_positions(body, text, expected):
    assert terms(body, text) == expected


def test_offsets_refer_to_the_original_text_in_utf16():
    body = chain(tokenizer="whitespace", char_filter=[{"type": "mapping", "mappings": ["ß => ss"]}], text="😀 maß x")
    offsets = [(each["start_offset"], each["end_offset"]) for each in analyze(Mapping({}, {}), body)["tokens"]]
    assert offsets == [(0, 2), (3, 6), (7, 8)]


def test_query_reads_a_split_word_by_its_parts_or_whole():
    definition = chain({"type": "word_delimiter_graph", "catenate_words": True}, tokenizer="whitespace")
    paths = Mapping({}, {}).analysis.build(definition).paths("wi-fi on")
    assert list(paths) == [[("wi", 0), ("fi", 1), ("on", 2)], [("wifi", 0), ("on", 1)]]


def test_index_of_the_first_format_keeps_its_terms():
    assert terms({"analyzer": "english"}, "generously", FIRST_FORMAT) == "generous@0"
    assert terms(chain(tokenizer="path_hierarchy"), "/a/b", FIRST_FORMAT) == "/a@0|/a/b@0"
    assert FORMAT_SETTING not in merge_settings(FIRST_FORMAT, {"refresh_interval": "2s"})
    assert merge_settings({}, {})[FORMAT_SETTING] == str(FORMAT)


@pytest.mark.parametrize(
    ("name", "word"), [("_czech_", "ale"), ("_turkish_", "ama"), ("_turkish_", "art\u0131k"), ("_cjk_", "the")]
)
def test_further_stop_word_lists_apply_except_in_the_first_format(name, word):
    body = chain({"type": "stop", "stopwords": name})
    assert terms(body, f"{word} orrery") == "orrery@1"
    assert terms(body, word, FIRST_FORMAT) == f"{word}@0"


@pytest.mark.parametrize("pattern", ["(?<=a)b", r"(a)\1", "[a-z&&[^b]]", "(", r"\C", "(a)" * 33, r"\pL{200}"])
def test_unsupported_pattern_is_rejected(pattern):
    with pytest.raises(SearchError):
        Pattern(pattern)


def test_pattern_does_not_backtrack():
    started_s = time.process_time()
    assert not list(Pattern("(a+)+b").find("a" * 100_000))
    assert time.process_time() - started_s < 1


@pytest.mark.parametrize("text", ["a" * 20_000, ("a" + "c" * 9000) * 100], ids=["dense", "sparse"])
def test_pattern_reads_a_bounded_multiple_of_the_text(monkeypatch, text):
    pattern = Pattern("a.*b|a")
    sizes = []
    compiled = pattern._compiled

    def search(data, start, end=None):
        sizes.append((end or len(data)) - start)
        return compiled.search(data, start, end)

    monkeypatch.setattr(Pattern, "_compiled", SimpleNamespace(search=search))
    assert sum(1 for _ in pattern.find(text)) == text.count("a")
    assert sum(sizes) < 2000 * text.count("a") + 12 * len(text)


def test_long_match_is_whole_after_many_short_ones():
    *_, last = Pattern(r"\w+").find("a " * 2000 + "b" * 50_000 + " " * 100_000)
    assert last == [(4000, 54_000)]


def test_captures_are_produced_lazily():
    capture = {"type": "pattern_capture", "patterns": ["(" * 32 + "a" + ")" * 32] * 16, "preserve_original": False}
    started_s = time.process_time()
    assert terms(chain(capture, "limit", tokenizer="keyword"), "a" * 5000) == "a@0"
    assert time.process_time() - started_s < 1


def test_limits_of_definitions_and_replacements():
    with pytest.raises(SearchError, match="max_ngram_diff"):
        terms(chain({"type": "ngram", "max_gram": 4}), "a", merge_settings({}, {"max_ngram_diff": 2}))
    with pytest.raises(SearchError, match="too many characters"):
        terms(chain(char_filter=[{"type": "pattern_replace", "pattern": ".+", "replacement": "$0" * 99}] * 9), "a")


def test_random_chains_produce_ordered_tokens_within_the_text():
    rng = random.Random(1)
    analysis = Mapping({}, {}).analysis
    bodies = [body for body, _, _ in CASES if "tokenizer" in body]
    pieces = [*"aB1-'s &.@/é東ｶﾞ😀\n", " the ", "quick", "https://", "1-2", "ing"]
    for _ in range(300):
        filters = [each for body in rng.sample(bodies, 3) for each in body["filter"]]
        char_filters = [each for body in rng.sample(bodies, 6) for each in body.get("char_filter", ())]
        analyzer = analysis.build(chain(*filters, tokenizer=rng.choice(bodies)["tokenizer"], char_filter=char_filters))
        tokens = analyzer.tokens(text := "".join(rng.choices(pieces, k=rng.randrange(16))))
        positions = [0, *(each.position for each in tokens)]
        assert positions == sorted(positions), (filters, text)
        assert all(each.term and 0 <= each.start <= len(text) and 0 <= each.end <= len(text) for each in tokens)


def test_the_flag_for_unicode_classes_is_rejected():
    assert Pattern(r"[(?U]").matches("U")
    assert Pattern(r"[\p{IsAlphabetic}\p{IsDigit}]+").matches("कामปีⅣ٣")
    assert Pattern(r"\P{IsAlphabetic}+").matches("1 \u0301\U000e0041")
    for pattern in (r"(?U)\w+", r"(?iU:a+)"):
        with pytest.raises(SearchError, match=r"flag \[U\]"):
            Pattern(pattern)


def test_preceding_filters_cannot_multiply_a_synonym_rule():
    synonym = {"type": "synonym", "synonyms": ["a, b"]}
    growing = {"type": "pattern_replace", "pattern": ".+", "replacement": "$0" * 30}
    analysis = Mapping({}, {}).analysis
    assert [len(analysis.build(chain(*[growing] * count, synonym)).terms("a")) for count in (2, 3)] == [2, 1]
    started_s = time.process_time()
    analysis.build(chain(*["keyword_repeat"] * 20, "unique", synonym))
    assert time.process_time() - started_s < 1


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        (["cat, kitten\r\ndog, puppy\n"], ["cat", "kitten"]),
        ("dog => puppy\ncat => kitten", ["kitten"]),
        (["#cat => dog", "# cat, pet"], ["cat"]),
        (["cat => a\\,b, \\=>"], ["a,b", "=>"]),
        (["cat", "cat => dog"], ["dog"]),
        (["cat\x01 => a\xa0, ,"], ["a\xa0"]),
    ],
)
def test_synonym_rules_have_lines_comments_and_escapes(rules, expected):
    analyzer = Mapping({}, {}).analysis.build(chain({"type": "synonym", "synonyms": rules}, tokenizer="keyword"))
    assert sorted(term for term, _ in analyzer.terms("cat")) == sorted(expected)


@pytest.mark.parametrize(
    ("preceding", "rule", "expected"),
    [
        ("stop", "the who, cat", {"cat"}),
        ("stop", "cat => the dog", {"cat"}),
        ({"type": "synonym", "synonyms": ["dog => puppy"]}, "cat => dog", {"dog"}),
        ("elision", "l’chat, cat\nl’chien, dog", {"cat", "chat"}),
    ],
)
def test_synonym_rules_are_analyzed_as_in_opensearch(preceding, rule, expected):
    analyzer = Mapping({}, {}).analysis.build(
        chain(preceding, {"type": "synonym", "synonyms": [rule], "lenient": True})
    )
    assert {term for term, _ in analyzer.terms("cat")} == expected


@pytest.mark.parametrize("rule", ["#cat => dog", "a, b\ncat, dog"])
def test_the_first_format_reads_an_entry_as_one_synonym_rule(rule):
    analyzers = {"own": chain({"type": "synonym", "synonyms": [rule]})}
    mapping = Mapping({**FIRST_FORMAT, "analysis": {"analyzer": analyzers}}, {})
    analyzer = mapping.analysis.analyzer("own")
    assert "dog" in dict(analyzer.terms("a cat"))


def test_a_replacement_can_refer_to_a_group_of_two_digits():
    replace = {"type": "pattern_replace", "pattern": "(.)" * 10, "replacement": "$10-$11-$100"}
    assert Analysis({}).build({"tokenizer": "keyword", "filter": [replace]}).terms("abcdefghij") == [("j-a1-j0", 0)]


def test_a_pattern_is_compiled_again_after_an_eviction():
    pattern = Pattern("a+")
    evict_compiled_patterns()
    assert pattern.matches("aa")


def test_patterns_are_truncated():
    analyzer = Mapping({}, {}).analysis.build(chain({"type": "truncate", "length": 3}, "uppercase"))
    assert analyzer.normalize("street") == "STR"


@pytest.mark.parametrize("option", [{"tokenizer": "keyword"}, {"filter": ["reverse"]}, {" stopwords": "_english_"}])
def test_a_built_in_analyzer_ignores_an_option_that_it_does_not_have(option):
    settings = {"analysis": {"analyzer": {"url": {"type": "standard", **option}}}}
    assert terms({"analyzer": "url"}, "A bc", settings) == "a@0|bc@1"


def test_a_built_in_analyzer_rejects_an_option_that_would_change_its_terms():
    with pytest.raises(SearchError, match="stopwords_path"):
        Mapping({}, {}).analysis.build({"type": "standard", "stopwords_path": "words.txt"})


def test_the_snowball_analyzer_takes_its_language_from_the_option_name():
    settings = {"analysis": {"analyzer": {"german": {"type": "snowball", "name": "German"}}}}
    assert terms({"analyzer": "german"}, "running Katzen", settings) == "running@0|katz@1"
