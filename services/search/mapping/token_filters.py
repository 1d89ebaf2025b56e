"""Token filters, which change, remove or add tokens."""

import heapq
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache, partial
from itertools import islice
from operator import itemgetter

import tantivy

from services.search.engine.interface import lowercase
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.char_filters import apply_edits, grown_length_max, parse_rules, pattern_edits
from services.search.mapping.gram_filters import cjk_bigrams, grams, shingles
from services.search.mapping.patterns import Pattern, Span
from services.search.mapping.stemmers import inflectional, minimal_english, porter
from services.search.mapping.tokenizers import Token, TokenFilter, gram_lengths
from services.search.mapping.unimplemented import unknown_component
from services.search.mapping.word_delimiter import WordDelimiter
from services.search.options import Options, trim

LANGUAGES = (
    "arabic", "danish", "dutch", "english", "finnish", "french", "german", "greek", "hungarian", "italian",
    "norwegian", "portuguese", "romanian", "russian", "spanish", "swedish", "turkish",
)  # fmt: skip
WITHOUT_STOP_WORDS = ("arabic", "greek", "romanian", "turkish")
"""The `LANGUAGES` for which tantivy has no stop words. Their analyzers remove none."""
_ISO_STOP_WORDS = {
    "_arabic_": "ar", "_armenian_": "hy", "_basque_": "eu", "_bengali_": "bn", "_brazilian_": "pt", "_bulgarian_": "bg",
    "_catalan_": "ca", "_czech_": "cs", "_estonian_": "et", "_galician_": "gl", "_greek_": "el", "_hindi_": "hi",
    "_indonesian_": "id", "_irish_": "ga", "_latvian_": "lv", "_lithuanian_": "lt", "_persian_": "fa",
    "_romanian_": "ro", "_sorani_": "ku", "_thai_": "th", "_turkish_": "tr",
}  # fmt: skip
"""The lists that come from the Stopwords ISO collection, with their language codes."""
_TURKISH_REPAIRS = str.maketrans("ýþţđ", "\u0131şşğ")
"""Some words of the Turkish list were decoded from ISO 8859-9 as ISO 8859-1 or 8859-2."""
CJK_STOP_WORDS = ("_english_", "s", "t", "www")
_ENGLISH_STEMMERS = {
    **dict.fromkeys(("english", "porter"), porter),
    **dict.fromkeys(("light_english", "kstem"), inflectional),
    "minimal_english": minimal_english,
}
_WIDE = re.compile("[\uff01-\uff5e]{1,4096}|[\u30a1-\u30fd]?[\uff65-\uff9f]{1,4096}[\uff9e\uff9f]?")
_GERMAN = re.compile("[ao]e|(?<![aeiouyq])ue|[äöüß]")
_GERMAN_FORMS = {"ä": "a", "ö": "o", "ü": "u", "ß": "ss"}
_ARTICLES = ("l", "m", "t", "qu", "n", "s", "j", "d", "c", "jusqu", "quoiqu", "lorsqu", "puisqu")
CAPTURE_PATTERNS_MAX = 16
STEMMED_LENGTH_MAX = 4096
"""Snowball's stemmers take quadratic time, and hold the GIL."""
_START = itemgetter(0)
_CACHED_LENGTH_MAX = 64
_CACHED_TERMS_MAX = 60_000
"""The number of results that all filters cache together. One takes up to 900 bytes."""


@cache
def _native(name: str, *arguments: str) -> Callable[[str], str]:
    """Returns one of tantivy's filters as a function of a term. It returns an empty string for a removed term."""
    native = getattr(tantivy.Filter, name)(*arguments)
    analyzer = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.raw()).filter(native).build()

    def apply(term: str) -> str:
        return "".join(analyzer.analyze(term))

    return _cached(apply)


def _cached(apply: Callable[[str], str]) -> Callable[[str], str]:
    return lambda term: _apply_cached(apply, term) if len(term) <= _CACHED_LENGTH_MAX else apply(term)


@lru_cache(_CACHED_TERMS_MAX)
def _apply_cached(apply: Callable[[str], str], term: str) -> str:
    return apply(term)


def _mapped(change: Callable[[str], str], *, is_stemmer: bool = False) -> TokenFilter:
    """Returns a filter that changes each term, and removes it if it becomes empty."""

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            if new := token.term if is_stemmer and token.is_keyword else change(token.term):
                yield token if new == token.term else Token(new, *token[1:])

    return apply


def _expanded(variants: Callable[[str], Iterable[str]]) -> TokenFilter:
    """Returns a filter that replaces each term with several at its position."""
    return lambda tokens: (token._replace(term=term) for token in tokens for term in variants(token.term))


def _word_test(options: Options, key: str, case_key: str) -> Callable[[str], bool]:
    """Returns a function that tests whether a term is in a list. The flag `case_key` makes it ignore case."""
    fold: Callable[[str], str] = str.lower if options.flag(case_key) else str
    words = frozenset(map(fold, options.texts(key)))
    return lambda term: fold(term) in words


def _listed_words(names: list[str]) -> list[str]:
    """Returns the words of the named lists that tantivy lacks. Raises SearchError for a list that is not available."""
    if "_serbian_" in names:
        raise SearchError(ILLEGAL_ARGUMENT, "the stop word list [_serbian_] is not supported; list its words instead")
    words = [*CJK_STOP_WORDS] if "_cjk_" in names else []
    if codes := [code for name, code in _ISO_STOP_WORDS.items() if name in names]:
        import stopwordsiso  # The import loads the lists of all languages.

        for code in codes:
            listed = stopwordsiso.stopwords(code)
            words += [each.translate(_TURKISH_REPAIRS) for each in listed] if code == "tr" else listed
    return words


def _stop(options: Options, is_first_format: bool) -> TokenFilter:
    words = options.texts("stopwords") if "stopwords" in options.unread else ["_english_"]
    if not is_first_format:
        words += _listed_words(words)
    named = [_native("stopword", each) for each in LANGUAGES if f"_{each}_" in words and each not in WITHOUT_STOP_WORDS]
    fold: Callable[[str], str] = str.lower if options.flag("ignore_case") else str
    options.choice("remove_trailing", ("true",), "true")
    if len(words) == len(named) == 1 and fold is str:
        return _mapped(named[0])
    stopped = set(map(fold, words))
    return lambda tokens: (
        t for t in tokens if (term := fold(t.term)) not in stopped and (not named or all(keep(term) for keep in named))
    )


def _stemmer(kind: str, options: Options, is_first_format: bool) -> TokenFilter:
    language = options.text("language", options.text("name", "kstem" if kind == "kstem" else "english")).lower()
    if language == "possessive_english":
        return _mapped(lambda term: term[:-2] if term.endswith(("'s", "’s", "'S")) else term)
    is_snowball = (kind, language) == ("snowball", "english") or (
        is_first_format and language in ("english", "porter", "light_english")
    )
    if language in _ENGLISH_STEMMERS and not is_snowball:
        return _mapped(_cached(_ENGLISH_STEMMERS[language]), is_stemmer=True)
    language = "english" if language in ("porter", "porter2") else language.removeprefix("light_")
    if language not in LANGUAGES:
        raise unknown_component("stemmer", language)
    stem = _native("stemmer", language)
    return _mapped(lambda term: stem(term) if len(term) <= STEMMED_LENGTH_MAX else term, is_stemmer=True)


def _elision(options: Options) -> TokenFilter:
    options.unread = ({} if "articles" in options.unread else {"articles_case": True}) | options.unread
    options.unread.setdefault("articles", list(_ARTICLES))
    is_article = _word_test(options, "articles", "articles_case")

    def elide(term: str) -> str:
        article, apostrophe, rest = term.replace("’", "'").partition("'")
        return rest if apostrophe and is_article(article) else term

    return _mapped(elide)


def _fold_ascii(term: str) -> str:
    return term if term.isascii() else _native("ascii_fold")(term)


def _fold_width(term: str) -> str:
    return term if term.isascii() else _WIDE.sub(lambda match: unicodedata.normalize("NFKC", match[0]), term)


def _fold_digits(term: str) -> str:
    return term if term.isascii() else "".join(str(int(each)) if each.isdecimal() else each for each in term)


def _keyword_marker(options: Options) -> TokenFilter:
    if pattern := options.text("keywords_pattern", ""):
        is_keyword: Callable[[str], bool] = Pattern(pattern).matches
    elif "keywords" in options.unread:
        is_keyword = _word_test(options, "keywords", "ignore_case")
    else:
        raise options.error("requires [keywords] or [keywords_pattern]")
    return lambda tokens: (each._replace(is_keyword=True) if is_keyword(each.term) else each for each in tokens)


def _stemmer_override(options: Options) -> TokenFilter:
    stems: dict[str, str] = {}
    for words, stem in parse_rules(options, "rules"):
        for word in words.split(","):
            if not stem or not trim(word):
                raise options.error(f"has the invalid rule [{words} => {stem}]")
            stems.setdefault(trim(word), stem)
    return lambda tokens: (
        each._replace(term=stems[each.term], is_keyword=True) if each.term in stems and not each.is_keyword else each
        for each in tokens
    )


def _unique(per_position: bool, tokens: Iterable[Token]) -> Iterator[Token]:
    """Removes repeated terms. As in OpenSearch, a removed term leaves no gap in the positions."""
    seen: set[str] = set()
    position = previous = -1
    for token in tokens:
        increment = token.position - previous
        previous = token.position
        if per_position and increment:
            seen.clear()
        if token.term not in seen:
            seen.add(token.term)
            yield token._replace(position=(position := position + increment))


def _fingerprint(separator: str, length_max: int, stream: Iterable[Token]) -> Iterator[Token]:
    tokens = list(stream)
    terms = sorted({token.term for token in tokens})
    if terms and sum(map(len, terms)) + len(separator) * (len(terms) - 1) <= length_max:
        yield Token(separator.join(terms), 0, 0, tokens[-1].end, "fingerprint")


def _pattern_replace(options: Options) -> TokenFilter:
    count = None if options.flag("all", True) else 1
    edits = pattern_edits(options)
    return _mapped(lambda term: apply_edits(term, islice(edits(term), count), grown_length_max(term))[0])


def _group_spans(pattern: Pattern, term: str) -> Iterator[Span]:
    return (span for spans in pattern.find(term) for span in sorted(spans[1:], key=_START) if span[0] < span[1])


def _pattern_capture(options: Options) -> TokenFilter:
    if not 0 < len(sources := options.texts("patterns")) <= CAPTURE_PATTERNS_MAX:
        raise options.error(f"requires 1 to {CAPTURE_PATTERNS_MAX} patterns")
    patterns = list(map(Pattern, sources))
    preserves = options.flag("preserve_original", True)

    def captures(term: str) -> Iterator[str]:
        # The spans are merged lazily, so that the analyzer's limit on tokens also limits their memory.
        found = heapq.merge(*(_group_spans(each, term) for each in patterns), key=_START)
        is_empty = not preserves
        if preserves:
            yield term
        for start, end in found:
            if not preserves or end - start < len(term):
                is_empty = False
                yield term[start:end]
        if is_empty:
            yield term

    return _expanded(captures)


_TERM_CHANGES: dict[str, Callable[[str], str]] = {
    "lowercase": lowercase,
    "uppercase": str.upper,
    "trim": str.strip,
    "reverse": lambda term: term[::-1],
    "cjk_width": _fold_width,
    "decimal_digit": _fold_digits,
    "apostrophe": lambda term: term.replace("’", "'").partition("'")[0],
    "german_normalization": partial(_GERMAN.sub, lambda match: _GERMAN_FORMS.get(match[0], match[0][0])),
}
_BUILDERS: dict[str, Callable[[Options], TokenFilter]] = {
    "elision": _elision,
    "keyword_marker": _keyword_marker,
    "stemmer_override": _stemmer_override,
    "pattern_replace": _pattern_replace,
    "pattern_capture": _pattern_capture,
    "shingle": shingles,
    "cjk_bigram": cjk_bigrams,
    "word_delimiter": lambda options: WordDelimiter(options, False),
    "word_delimiter_graph": lambda options: WordDelimiter(options, True),
    "unique": lambda options: partial(_unique, options.flag("only_on_same_position")),
    "remove_duplicates": lambda options: partial(_unique, True),
    "flatten_graph": lambda options: iter,  # The filters that produce graphs number the positions as in a flat one.
}


def build_filter(kind: str, options: Options, is_first_format: bool) -> TokenFilter:
    """Returns a token filter of any type except synonyms, which depend on the preceding filters."""
    match kind:
        case "lowercase" if "language" in options.unread:
            raise unknown_component("lowercase language", options.text("language").lower())
        case _ if kind in _TERM_CHANGES:
            options.get("preserve_original")  # OpenSearch ignores it, and InvenioRDM's mappings set it.
            return _mapped(_TERM_CHANGES[kind])
        case _ if kind in _BUILDERS:
            return _BUILDERS[kind](options)
        case "asciifolding":
            if options.flag("preserve_original"):
                return _expanded(lambda term: dict.fromkeys((_fold_ascii(term), term)))
            return _mapped(_fold_ascii)
        case "stop":
            return _stop(options, is_first_format)
        case "stemmer" | "snowball" | "porter_stem" | "kstem":
            return _stemmer(kind, options, is_first_format)
        case "ngram" | "edge_ngram" | "nGram" | "edgeNGram":
            return partial(grams, *gram_lengths(options), kind.startswith("edge"), options.flag("preserve_original"))
        case "length":
            shortest = options.integer("min", 0)
            longest = options.integer("max", 2**31 - 1)
            return lambda tokens: (token for token in tokens if shortest <= len(token.term) <= longest)
        case "truncate":
            length = options.integer("length", 10, 1)
            return _mapped(lambda term: term[:length], is_stemmer=True)
        case "limit":
            count = options.integer("max_token_count", 1, 1)
            options.flag("consume_all_tokens")
            return lambda tokens: islice(tokens, count)
        case "keep":
            is_kept = _word_test(options, "keep_words", "keep_words_case")
            return lambda tokens: (token for token in tokens if is_kept(token.term))
        case "keyword_repeat":
            return lambda tokens: (token._replace(is_keyword=each) for token in tokens for each in (True, False))
        case "fingerprint":
            return partial(
                _fingerprint, options.text("separator", " "), options.integer("max_output_size", 255, 0, 1 << 20)
            )
    raise unknown_component("token filter", kind)
