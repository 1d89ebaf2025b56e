"""Determines the terms that OpenSearch produces from a text, or that they are unknown.

A deletion compares these terms with the analyzer's own. A component that this module does not list is approximate, so
a new one cannot select documents for a deletion before `matching_suite.py` has compared it.

Stemmers and named stop word lists count as exact, although some differ: rejecting them would prevent every deletion by
text in most languages.
"""

import re
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Any

from services.search.engine.deadline import until_deadline
from services.search.mapping.analysis import NORMALIZERS, Analyzer, Component, limited_tokens
from services.search.mapping.char_filters import filter_text
from services.search.mapping.segmentation import contains, is_costly, segment
from services.search.mapping.synonyms import Synonyms, parse_synonyms
from services.search.mapping.tokenizers import TOKEN_LENGTH_DEFAULT, Token, TokenFilter, chunked
from services.search.mapping.word_delimiter import WordDelimiter
from services.search.options import Options, as_list
from services.search.work_budget import charge_inline, require_thread

_RARE_IN_WORDS = (
    r"[\P{Age=12.1}--\p{Extended_Pictographic}]"
    r"|[\x{2e5}-\x{2eb}\x{55a}\x{55f}\x{58a}\x{600}-\x{605}\x{6dd}\x{70f}\x{8e2}\x{109e}\x{109f}\x{19da}-\x{19df}"
    r"\x{1a7f}\x{1aa0}-\x{1aad}\x{a708}-\x{a716}\x{aa77}-\x{aa79}\x{aade}\x{aadf}\x{fe10}\x{fe14}\x{110bd}\x{110cd}"
    r"\x{1173a}-\x{1173f}\x{16fe2}]"
    r"|(?:^|\P{Extended_Pictographic})\p{Emoji_Modifier}"
)
"""The characters whose word break property differs in Unicode 12.1, which OpenSearch uses, and a lone skin tone."""
_SPACES = "[\x85\xa0\u2007\u202f]"
"""The characters that are whitespace in Python, but not in Java."""
_WIDE = "[\U00010000-\U0010ffff]"
"""The characters that Java counts twice."""
_CONTEXTUAL_CASE = "[İΣ]"
_LINE_ENDS = r"[\r\v\x85\u2028\u2029]|\n\Z"
_COMMON_MARKUP = re.compile(
    r'</?(?:a|b|br|code|div|em|h[1-6]|i|li|ol|p|span|strong|ul)(?: [a-z-]{1,32}="[^"<>]{0,2000}"){0,8} ?/?>'
    r"|&(?:amp|lt|gt|quot);|[<&] "
)
_SIMPLE_PATTERN = re.compile(r"(?:[\w ,;:/-]|\[[\w ,;:/-]{1,64}\])(?:\+|\{\d\})?")
"""The patterns that have the same matches in Lucene's syntax and in Java's."""
_LISTS = ("synonyms", "rules", "mappings", "patterns", "type_table", "tokenize_on_chars")
_PHRASE_COST = 10
"""The work of comparing a character of a synonym rule, relative to analyzing it."""
_AMBIGUOUS_ENTRY = re.compile(r"\A#(?! *=>)|[\n\r\x85\u2028\u2029]")
"""An entry that OpenSearch takes for a comment, unlike Elasticsearch, or of which it reads only one line."""
_COMMENTED_LINES = re.compile(r"(?>#[^\r\n]*+[\r\n]*+)++\s*+\S")
_ENTRY_LISTS = ("keep_words", "keywords", "protected_words", "articles", "rules", "mappings", "type_table")
_ONE_TO_ONE = {
    **dict.fromkeys(
        (
            "apostrophe", "asciifolding", "cjk_width", "decimal_digit", "german_normalization", "lowercase",
            "kstem", "porter_stem", "reverse", "snowball", "uppercase", "pattern_replace",
        ),
        "",
    ),
    "elision": _CONTEXTUAL_CASE + r"|\A[^'’]*+(?:’[^'’]*+['’]|'[^’]*+’)",
    "stemmer": "\uff07",
    "trim": _SPACES,
    "truncate": _WIDE,
}  # fmt: skip
"""The filters that keep every token in OpenSearch, even an empty one, with a pattern for their approximate inputs."""
_FILTERS = {
    **_ONE_TO_ONE,
    **dict.fromkeys(
        (
            "edgeNGram", "edge_ngram", "flatten_graph", "keyword_repeat", "limit", "nGram", "ngram", "pattern_capture",
            "remove_duplicates", "shingle", "stemmer_override", "synonym", "synonym_graph", "unique",
        ),
        "",
    ),
    **dict.fromkeys(("keep", "keyword_marker", "stop"), _CONTEXTUAL_CASE),
    "cjk_bigram": _WIDE + r"|[\u1100-\u11ff\u2e80-\ud7ff\uf900-\uffdc]\W",
    **dict.fromkeys(("fingerprint", "length"), _WIDE),
    **dict.fromkeys(("word_delimiter", "word_delimiter_graph"), "[²³¹¼½¾]|" + _WIDE),
}  # fmt: skip
_TOKENIZERS = {
    **dict.fromkeys(
        (
            "PathHierarchy", "char_group", "edgeNGram", "edge_ngram", "keyword", "letter", "lowercase", "nGram",
            "ngram", "path_hierarchy", "pattern", "simple_pattern", "simple_pattern_split", "standard",
        ),
        "",
    ),
    "whitespace": _SPACES,
    "uax_url_email": r"[@/]|[.:]\S",
}  # fmt: skip
_KNOWN = {
    "char_filter": dict.fromkeys(("html_strip", "mapping", "pattern_replace"), ""),
    "tokenizer": _TOKENIZERS,
    "filter": _FILTERS,
}
_IGNORED_OPTIONS = {"simple": "stopwords", "whitespace": "max_token_length"}
"""The options of built-in analyzers that OpenSearch ignores, in addition to `char_filter`."""
_COMBINING_OPTIONS = ("preserve_original", "catenate_words", "catenate_numbers", "catenate_all")
_LENGTH_LIMITED = ("standard", "uax_url_email", "whitespace", "letter", "lowercase", "char_group")
_CLASS_TESTS: dict[str, Callable[[str], bool]] = {
    "digit": lambda text: any(each.isdigit() and not each.isdecimal() for each in text),
    "whitespace": lambda text: re.search(_SPACES, text) is not None,
    "punctuation": partial(contains, r"[\p{P}--\p{ASCII}]"),
    "symbol": partial(contains, r"[\p{S}--\p{ASCII}]"),
}
"""Tests for the characters that a class of `token_chars` or `tokenize_on_chars` has only in one implementation."""


class Approximate(Exception):
    """OpenSearch's terms are unknown. The message names the responsible component."""


def _label(component: Component) -> str:
    section = {"filter": "token filter", "char_filter": "character filter"}.get(component.section, component.section)
    return f"the {section} [{component.kind}]"


def _is_approximate(component: Component) -> bool:
    section, kind, options = component
    if kind not in _KNOWN[section] or any(isinstance(options.get(key), str) and "," in options[key] for key in _LISTS):
        return True
    if any(_AMBIGUOUS_ENTRY.search(str(each)) for key in _ENTRY_LISTS for each in as_list(options.get(key))):
        return True
    match kind:
        case "synonym" | "synonym_graph":  # OpenSearch skips all lines of an entry that starts with a comment.
            return any(_COMMENTED_LINES.match(str(each)) for each in as_list(options.get("synonyms")))
        case "word_delimiter" | "word_delimiter_graph":
            return any(str(options.get(f"generate_{each}_parts")).lower() == "false" for each in ("word", "number"))
        case "simple_pattern" | "simple_pattern_split":
            return not _SIMPLE_PATTERN.fullmatch(str(options.get("pattern", "")))
    return r"\v" in _patterns(options)


def require_exact_components(analyzer: Analyzer) -> None:
    """Raises Approximate if a component can differ from OpenSearch's on ordinary text."""
    given = {key for key, value in analyzer.definition.items() if value is not None}
    if (kind := analyzer.definition.get("type") or "custom") != "custom" and (
        ignored := given & {"char_filter", _IGNORED_OPTIONS.get(kind)}
    ):
        raise Approximate(f"the option [{min(ignored)}] of the analyzer [{kind}]")
    for component in analyzer.components:
        if _is_approximate(component):
            raise Approximate(_label(component))
    for at, (component, token_filter) in enumerate(filters := _defined_filters(analyzer)):
        if isinstance(token_filter, Synonyms):
            if token_filter.is_exact is None:
                token_filter.is_exact = _has_exact_phrases(analyzer, filters[:at], component)
            if not token_filter.is_exact:
                raise Approximate(f"a rule of {_label(component)}")


def can_reorder_parts(analyzer: Analyzer) -> bool:
    """Returns whether OpenSearch can index the parts of a word in another order.

    `word_delimiter` sorts them by their offsets if it also keeps or joins the word. The offsets are all equal if an
    earlier component has changed the word's length.
    """
    changes_length = False
    for component in analyzer.components:
        if changes_length and _sorts_parts(component):
            return True
        changes_length |= component.section != "tokenizer" and component.kind not in ("lowercase", "stop")
    return False


def _sorts_parts(component: Component) -> bool:
    _, kind, options = component
    return kind == "word_delimiter" and any(str(options.get(key)).lower() == "true" for key in _COMBINING_OPTIONS)


def require_same_synonyms(old: Analyzer, current: Analyzer) -> None:
    """Raises Approximate unless an analyzer of the first format has the synonym rules of its current form."""
    for own, other in zip(
        *([f for f in each.filters if isinstance(f, Synonyms)] for each in (old, current)), strict=True
    ):
        if own.is_exact is None:
            require_thread()
            own.is_exact = own.effective_rules() == other.effective_rules()
        if not own.is_exact:
            raise Approximate("synonym rules that the first index format reads differently")


def _defined_filters(analyzer: Analyzer) -> list[tuple[Component, TokenFilter]]:
    return [*zip(analyzer.components[len(analyzer.char_filters) + 1 :], analyzer.filters, strict=False)]


def _has_exact_phrases(analyzer: Analyzer, preceding: list[tuple[Component, TokenFilter]], synonyms: Component) -> bool:
    """Returns whether the components before a synonym filter analyze its rules as they do in OpenSearch."""
    if any(component.kind == "synonym_graph" for component, _ in preceding):  # OpenSearch skips only `synonym`.
        return False
    filters = [each for each in preceding if not isinstance(each[1], Synonyms)]
    options = Options("synonyms", synonyms.options)
    rules = parse_synonyms(options, options.texts("synonyms"))
    for phrase in until_deadline(phrase for sides in rules for side in sides for phrase in side if phrase):
        charge_inline(len(phrase) * _PHRASE_COST)
        own = analyzer.tokenizer(phrase)
        for _, token_filter in filters:
            own = limited_tokens(token_filter(own))
        try:
            if [each[:2] for each in _reference_tokens(analyzer, filters, phrase)] != [each[:2] for each in own]:
                return False
        except Approximate:
            return False
    return True


def _patterns(options: dict[str, Any]) -> str:
    keys = ("pattern", "patterns", "keywords_pattern", "flags")
    return " ".join(str(each) for key in keys for each in as_list(options.get(key)))


def _is_approximate_input(component: Component, text: str) -> bool:
    section, kind, options = component
    if (pattern := _KNOWN[section][kind]) and re.search(pattern, text):
        return True
    if (source := _patterns(options)) or options.get("pattern") == "":
        if re.search(r"[*?]|\{0|\\[bB]|\|\)|^$", source) and re.search(_WIDE, text):  # An empty match splits it.
            return True
        if re.search(r"[.$^]|\\[sSZ]", source) and re.search(_LINE_ENDS, text):
            return True
        if re.search(r"(?i)\(\?[a-z]{0,8}i|CASE_INS|\\b|\\p\{Is", source) and not text.isascii():
            return True
    match kind:
        case "html_strip":
            return re.search("[<&]", _COMMON_MARKUP.sub("", text)) is not None
        case "stop":  # OpenSearch applies `ignore_case` only to listed words.
            is_named = "_english_" in as_list(options.get("stopwords", "_english_"))
            return not text or (is_named and str(options.get("ignore_case")).lower() == "true" and text != text.lower())
        case "uppercase":
            return len(text.upper()) != len(text) or "ƛ" in text or "ɤ" in text
        case "standard" | "uax_url_email":
            return not text.isascii() and contains(_RARE_IN_WORDS, text)
    classes = as_list(options.get("token_chars") or options.get("tokenize_on_chars"))
    return not text.isascii() and any(test(text) for name, test in _CLASS_TESTS.items() if name in classes)


def _check(component: Component, texts: Iterable[str]) -> None:
    if any(_is_approximate_input(component, text) for text in texts):
        raise Approximate(_label(component))


def check_pattern_text(analyzer: Analyzer, text: str) -> None:
    """Raises Approximate if a component that applies to a pattern or a bound can change it differently."""
    for component in analyzer.components:
        if component.kind in NORMALIZERS or (component.section == "char_filter" and component.kind != "html_strip"):
            _check(component, [text])
    if not text.isalnum() and any(each.kind == "truncate" for each in analyzer.components):  # It can cut an operator.
        raise Approximate("a pattern for the token filter [truncate]")
    if text != text.strip() and any(each.kind == "trim" for each in analyzer.components):
        raise Approximate("a pattern with outer spaces for the token filter [trim]")


def _tokenize(component: Component, tokenizer: Callable[[str], Iterable[Token]], text: str) -> list[Token]:
    _check(component, [text])
    if component.kind not in _LENGTH_LIMITED:
        return list(tokenizer(text))
    length_max = int(float(component.options.get("max_token_length") or TOKEN_LENGTH_DEFAULT))
    is_segmented = component.kind in ("standard", "uax_url_email")
    if is_segmented and is_costly(text):
        raise Approximate("hundreds of consecutive underscores or combining marks")
    tokens = list(segment(text) if is_segmented else tokenizer(text))
    for token in tokens:
        # After the limit, segmentation starts again, which only a word of letters and digits does not notice.
        if len(token.term.encode("utf-16-le")) // 2 > len(token.term) >= length_max // 2 or (
            is_segmented and len(token.term) > length_max and not (token.term.isascii() and token.term.isalnum())
        ):
            raise Approximate(_label(component))
    return list(chunked(lambda _: tokens, length_max, text))


def _has_other_positions(component: Component, token_filter: TokenFilter, tokens: list[Token]) -> bool:
    """Returns whether a filter that assigns new positions can assign other ones than in OpenSearch."""
    is_sequence = all(token.position == at for at, token in enumerate(tokens))
    if isinstance(token_filter, Synonyms):
        if len({token.position for token in tokens}) < len(tokens) and token_filter.has_match(tokens):
            return True
        return token_filter.has_phrase(tokens) and not (component.kind == "synonym_graph" and is_sequence)
    if component.kind == "cjk_bigram":
        return len({token.position for token in tokens}) < len(tokens)
    return isinstance(token_filter, WordDelimiter) and not is_sequence and list(token_filter(tokens)) != tokens


def _splits_a_word(token_filter: TokenFilter, tokens: list[Token]) -> bool:
    return any([*islice(token_filter([token]), 1, 2)] for token in tokens)


def reference_terms(analyzer: Analyzer, text: str, is_phrase: bool = False) -> list[tuple[str, int]]:
    """Returns OpenSearch's terms and positions for an analyzer of the current format. Raises Approximate."""
    if analyzer.is_standard and text.isascii() and "_" not in text and len(text) <= TOKEN_LENGTH_DEFAULT:
        return analyzer.terms(text)
    require_exact_components(analyzer)
    tokens = _reference_tokens(analyzer, _defined_filters(analyzer), text, is_phrase)
    for token_filter in analyzer.filters[analyzer.filter_count :]:  # Those of a `search_as_you_type` subfield.
        tokens = list(token_filter(tokens))
    return [(token.term, token.position) for token in tokens]


def _reference_tokens(
    analyzer: Analyzer, filters: list[tuple[Component, TokenFilter]], text: str, is_phrase: bool = False
) -> list[Token]:
    components = iter(analyzer.components)
    for char_filter in analyzer.char_filters:
        _check(next(components), [text])
        text = filter_text([char_filter], text)[0]
    tokens = _tokenize(next(components), analyzer.plain_tokenizer or analyzer.tokenizer, text)
    has_lost_end = is_graph = False
    for component, token_filter in filters:
        _check(component, {token.term for token in tokens})
        if component.kind == "shingle" and has_lost_end:  # OpenSearch adds fillers for the removed words.
            raise Approximate(_label(component))
        if _has_other_positions(component, token_filter, tokens):
            raise Approximate(_label(component))
        if _sorts_parts(component) and can_reorder_parts(analyzer) and _splits_a_word(token_filter, tokens):
            raise Approximate(f"a word that {_label(component)} splits after a possible change of its length")
        before = tokens
        if component.kind in _ONE_TO_ONE:
            tokens = [new for token in tokens for new in [*token_filter([token])] or [token._replace(term="")]]
        else:
            last_position = tokens[-1].position if tokens else 0
            tokens = list(limited_tokens(token_filter(tokens)))
            has_lost_end |= bool(tokens) and tokens[-1].position < last_position
        # Removing or adding a token of a graph changes its paths, which OpenSearch then reads differently.
        if is_graph and [each.position for each in tokens] != [each.position for each in before]:
            raise Approximate(f"{_label(component)} after a filter with several paths")
        if isinstance(token_filter, Synonyms | WordDelimiter) and [*islice(token_filter.paths(before), 1, 2)]:
            is_graph = True
            if is_phrase and isinstance(token_filter, WordDelimiter):
                raise Approximate(f"a phrase that {_label(component)} reads in several ways")
    return tokens
