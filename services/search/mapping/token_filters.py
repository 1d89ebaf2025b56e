"""Token filters, which change, remove or add tokens."""

import heapq
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from operator import itemgetter

from msgspec.structs import replace

from services.search.engine.interface import lowercase
from services.search.mapping.char_filters import apply_edits, grown_length_max, parse_rules, pattern_edits
from services.search.mapping.gram_filters import CjkBigrams, Shingles, grams
from services.search.mapping.language_filters import elision_filter, stemmer_filter, stop_filter
from services.search.mapping.limits import FILTERS_MAX
from services.search.mapping.patterns import Pattern, Span
from services.search.mapping.term_filters import (
    TermChange,
    changing_terms,
    expanding_terms,
    keeping_terms,
    native_filter,
)
from services.search.mapping.tokenizers import Token, TokenFilter, gram_lengths
from services.search.mapping.unimplemented import unknown_component
from services.search.mapping.word_delimiter import WordDelimiter
from services.search.options import Options, trim

_WIDTH_VARIANTS = re.compile("[\uff01-\uff5e]{1,4096}|[\u30a1-\u30fd]?[\uff65-\uff9f]{1,4096}[\uff9e\uff9f]?")
"""Fullwidth ASCII, or halfwidth Katakana with the character that its first voice mark can belong to."""
_GERMAN_VARIANTS = re.compile("[ao]e|(?<![aeiouyq])ue|[äöüß]")
_GERMAN_FORMS = {"ae": "a", "oe": "o", "ue": "u", "ä": "a", "ö": "o", "ü": "u", "ß": "ss"}
_SPAN_START = itemgetter(0)


def _fold_ascii(term: str) -> str:
    if term.isascii():
        return term
    return native_filter("ascii_fold")(term)


def _fold_width(term: str) -> str:
    if term.isascii():
        return term
    return _WIDTH_VARIANTS.sub(lambda match: unicodedata.normalize("NFKC", match[0]), term)


def _fold_digits(term: str) -> str:
    if term.isascii():
        return term
    return "".join(str(int(character)) if character.isdecimal() else character for character in term)


def _fold_german(term: str) -> str:
    return _GERMAN_VARIANTS.sub(lambda match: _GERMAN_FORMS[match[0]], term)


def _before_apostrophe(term: str) -> str:
    return term.replace("’", "'").partition("'")[0]


def _ascii_folding(options: Options) -> TokenFilter:
    def folded_and_original(term: str) -> list[str]:
        folded = _fold_ascii(term)
        return [term] if folded == term else [folded, term]

    if options.flag("preserve_original"):
        return expanding_terms(folded_and_original)
    return changing_terms(_fold_ascii)


def _word_test(options: Options, key: str, case_key: str) -> Callable[[str], bool]:
    """Returns a function that tests whether a term is in a list. The flag `case_key` makes it ignore case."""
    if options.flag(case_key):
        lowercase_words = frozenset(word.lower() for word in options.texts(key))
        return lambda term: term.lower() in lowercase_words
    words = frozenset(options.texts(key))
    return lambda term: term in words


def _keep(options: Options) -> TokenFilter:
    return keeping_terms(_word_test(options, "keep_words", "keep_words_case"))


def _length(options: Options) -> TokenFilter:
    shortest = options.integer("min", 0)
    longest = options.integer("max", 2**31 - 1)
    return keeping_terms(lambda term: shortest <= len(term) <= longest)


def _truncate(options: Options) -> TokenFilter:
    length = options.integer("length", 10, lowest=1)
    return changing_terms(lambda term: term[:length], skips_keywords=True)


def _limit(options: Options) -> TokenFilter:
    count = options.integer("max_token_count", 1, lowest=1)
    options.flag("consume_all_tokens")
    return lambda tokens: islice(tokens, count)


def _grams(options: Options, is_edge: bool) -> TokenFilter:
    shortest, longest = gram_lengths(options)
    preserves_original = options.flag("preserve_original")
    return partial(grams, shortest=shortest, longest=longest, is_edge=is_edge, preserves_original=preserves_original)


def _keyword_marker(options: Options) -> TokenFilter:
    is_keyword: Callable[[str], bool]
    if pattern := options.text("keywords_pattern", ""):
        is_keyword = Pattern(pattern).matches
    elif "keywords" in options.unread:
        is_keyword = _word_test(options, "keywords", "ignore_case")
    else:
        raise options.error("requires [keywords] or [keywords_pattern]")

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            yield replace(token, is_keyword=True) if is_keyword(token.term) else token

    return apply


def _keyword_repeat(tokens: Iterable[Token]) -> Iterator[Token]:
    for token in tokens:
        yield replace(token, is_keyword=True)
        yield replace(token, is_keyword=False)


def _stemmer_override(options: Options) -> TokenFilter:
    stems: dict[str, str] = {}
    for words, stem in parse_rules(options, "rules"):
        for word in map(trim, words.split(",")):
            if not stem or not word:
                raise options.error(f"has the invalid rule [{words} => {stem}]")
            stems.setdefault(word, stem)

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            if token.term in stems and not token.is_keyword:
                yield replace(token, term=stems[token.term], is_keyword=True)
            else:
                yield token

    return apply


def _unique(tokens: Iterable[Token], *, per_position: bool) -> Iterator[Token]:
    """Removes repeated terms. As in OpenSearch, a removed term leaves no gap in the positions."""
    seen: set[str] = set()
    input_position = -1
    output_position = -1
    for token in tokens:
        increment = token.position - input_position
        input_position = token.position
        if per_position and increment:
            seen.clear()
        if token.term not in seen:
            seen.add(token.term)
            output_position += increment
            yield replace(token, position=output_position)


def _fingerprint(options: Options) -> TokenFilter:
    separator = options.text("separator", " ")
    length_max = options.integer("max_output_size", 255, highest=1 << 20)

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        terms = set()
        end = 0
        for token in tokens:
            terms.add(token.term)
            end = token.end
        length = sum(map(len, terms)) + len(separator) * (len(terms) - 1)
        if terms and length <= length_max:
            yield Token(separator.join(sorted(terms)), 0, 0, end, "fingerprint")

    return apply


def _pattern_replace(options: Options) -> TokenFilter:
    count_max = None if options.flag("all", True) else 1
    find_edits = pattern_edits(options)

    def change(term: str) -> str:
        edits = islice(find_edits(term), count_max)
        return apply_edits(term, edits, grown_length_max(term)).text

    return changing_terms(change)


def _group_spans(pattern: Pattern, term: str) -> Iterator[Span]:
    """Yields the groups that are not empty, in the order of their starts."""
    for _, *groups in pattern.find(term):
        for start, end in sorted(groups, key=_SPAN_START):
            if start < end:
                yield start, end


def _pattern_capture(options: Options) -> TokenFilter:
    sources = options.texts("patterns")
    if not 1 <= len(sources) <= FILTERS_MAX:
        raise options.error(f"requires 1 to {FILTERS_MAX} patterns")
    patterns = [Pattern(source) for source in sources]
    preserves_original = options.flag("preserve_original", True)

    def captures(term: str) -> Iterator[str]:
        if preserves_original:
            yield term
        has_output = preserves_original
        # The spans are merged lazily, so that the analyzer's limit on tokens also limits their memory.
        spans_by_pattern = [_group_spans(pattern, term) for pattern in patterns]
        for start, end in heapq.merge(*spans_by_pattern, key=_SPAN_START):
            repeats_original = preserves_original and end - start == len(term)
            if not repeats_original:
                has_output = True
                yield term[start:end]
        if not has_output:
            yield term

    return expanding_terms(captures)


_TERM_CHANGES: dict[str, TermChange] = {
    "apostrophe": _before_apostrophe,
    "cjk_width": _fold_width,
    "decimal_digit": _fold_digits,
    "german_normalization": _fold_german,
    "lowercase": lowercase,
    "reverse": lambda term: term[::-1],
    "trim": str.strip,
    "uppercase": str.upper,
}
"""The filters that have no options and change each term separately."""
_BUILDERS: dict[str, Callable[[Options], TokenFilter]] = {
    "asciifolding": _ascii_folding,
    "cjk_bigram": CjkBigrams,
    "edge_ngram": partial(_grams, is_edge=True),
    "edgeNGram": partial(_grams, is_edge=True),
    "elision": elision_filter,
    "fingerprint": _fingerprint,
    "flatten_graph": lambda _: iter,  # The filters that produce graphs number the positions as in a flat one.
    "keep": _keep,
    "keyword_marker": _keyword_marker,
    "keyword_repeat": lambda _: _keyword_repeat,
    "length": _length,
    "limit": _limit,
    "ngram": partial(_grams, is_edge=False),
    "nGram": partial(_grams, is_edge=False),
    "pattern_capture": _pattern_capture,
    "pattern_replace": _pattern_replace,
    "remove_duplicates": lambda _: partial(_unique, per_position=True),
    "shingle": Shingles,
    "stemmer_override": _stemmer_override,
    "truncate": _truncate,
    "unique": lambda options: partial(_unique, per_position=options.flag("only_on_same_position")),
    "word_delimiter": partial(WordDelimiter, is_graph=False),
    "word_delimiter_graph": partial(WordDelimiter, is_graph=True),
}


def build_filter(kind: str, options: Options, is_first_format: bool) -> TokenFilter:
    """Returns a token filter of any type except synonyms, which depend on the preceding filters."""
    if kind == "lowercase" and "language" in options.unread:
        raise unknown_component("lowercase language", options.text("language").lower())
    if kind in _TERM_CHANGES:
        options.get("preserve_original")  # OpenSearch ignores it, and InvenioRDM's mappings set it.
        return changing_terms(_TERM_CHANGES[kind])
    if kind in _BUILDERS:
        return _BUILDERS[kind](options)
    if kind == "stop":
        return stop_filter(options, is_first_format)
    if kind in ("stemmer", "snowball", "porter_stem", "kstem"):
        return stemmer_filter(kind, options, is_first_format)
    raise unknown_component("token filter", kind)
