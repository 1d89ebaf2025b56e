"""Analyzers, and their construction from the `analysis` section of an index's settings."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from typing import Any, NoReturn

from services.search.engine.deadline import check_deadline
from services.search.engine.real.words import separate_words
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analyzer_output import count_output
from services.search.mapping.built_in_analyzers import UNSUPPORTED_OPTIONS, built_in_components
from services.search.mapping.char_filters import CharFilter, filter_text, tokenize_filtered
from services.search.mapping.components import Component, Components
from services.search.mapping.limits import FILTERS_MAX, ITEM_SIZE, new_expanded_size
from services.search.mapping.synonyms import Synonyms
from services.search.mapping.tokenizers import Token, TokenFilter, Tokenizer, standard_words
from services.search.mapping.unimplemented import Unimplemented
from services.search.mapping.word_delimiter import WordDelimiter
from services.search.options import Options, as_list
from services.search.result_size import ResultSize

PATHS_MAX = 128
"""The combinations of synonyms and split words in one text of a query."""
TERM_CHARACTERS_MAX = 16_000_000
"""The limit on the size of the terms that one component of an analyzer produces from one value."""
POSITION_GAP = 100
"""The positions between two values of an array, which keep a phrase from spanning both."""
NORMALIZERS = (
    "lowercase",
    "uppercase",
    "asciifolding",
    "elision",
    "cjk_width",
    "decimal_digit",
    "german_normalization",
    "truncate",
)
"""The token filters that also apply to patterns and to the bounds of ranges."""
FORMAT_SETTING = "format_version"
FORMAT = 3
"""The setting that every new index receives. An index without it keeps the terms of the first format.

The first format uses Snowball's stemmer for `english`, `porter` and `light_english`, puts all tokens of
`path_hierarchy` at one position, ignores the stop word lists that tantivy lacks, and accepts fewer forms of dates.
`is_third_format` describes the next change.
"""
PREFIXED_LENGTH_MAX = 16_384
"""The length of a text whose prefixes are always within `TERM_CHARACTERS_MAX`.

Folding can make it four times as long, and the prefixes of 255 characters have a size of 136 for each character.
"""
_COUNTING_INTERVAL = 1024
"""The output that a component reports at once, which saves a call for each token."""
_SIMPLE_SIZE_PER_CHARACTER = 4 * ITEM_SIZE
"""A bound on the output of a simple analyzer: one term for each character, which folding can make a few longer."""


def is_first_format(settings: dict[str, Any]) -> bool:
    """Returns whether the settings belong to an index without `FORMAT_SETTING`. Empty settings belong to no index."""
    return bool(settings) and FORMAT_SETTING not in settings


def is_third_format(settings: dict[str, Any]) -> bool:
    """Returns whether the settings belong to no index of the first two formats.

    Those have another routing function, normalize the numbers in string fields, and ignore `refresh_interval`, the
    default limits on n-grams, and the mapping parameters `boost`, `norms`, `index_options` and `doc_values`.
    """
    return not settings or int(settings.get(FORMAT_SETTING, 1)) >= 3


def _limited(tokens: Iterable[Token], streams: int = 1) -> Iterator[Token]:
    """Counts the output of a component. Raises SearchError if one of several `streams` exceeds its share."""
    size_left = TERM_CHARACTERS_MAX // streams
    uncounted = 0
    for token in tokens:
        uncounted += len(token.term) + ITEM_SIZE
        if uncounted > size_left:
            raise SearchError(ILLEGAL_ARGUMENT, "the analyzer produces too many tokens for one value")
        if uncounted > _COUNTING_INTERVAL:
            count_output(uncounted)
            size_left -= uncounted
            uncounted = 0
        yield token
    count_output(uncounted)


def _filtered(tokens: Iterable[Token], filters: list[Component[TokenFilter]]) -> Iterable[Token]:
    """Applies filters to the output of a tokenizer. A simple filter needs no limit, because its input has one."""
    tokens = _limited(tokens)
    for token_filter in filters:
        tokens = token_filter.apply(tokens)
        if not token_filter.is_simple:
            tokens = _limited(tokens)
    return tokens


def _filtered_paths(tokens: Iterable[Token], token_filter: TokenFilter) -> Iterable[Iterable[Token]]:
    if isinstance(token_filter, Synonyms | WordDelimiter):
        return token_filter.paths(tokens)
    return [token_filter(tokens)]


def _positioned_terms(tokens: Iterable[Token]) -> list[tuple[str, int]]:
    return [(token.term, token.position) for token in tokens]


def _has_alternative_phrase(group: list[list[Token]]) -> bool:
    return len(group) > 1 and any(len(phrase) > 1 for phrase in group)


@dataclass(frozen=True)
class Analyzer:
    """A tokenizer, which includes the character filters, and its token filters."""

    tokenizer: Tokenizer
    filters: list[Component[TokenFilter]]
    is_standard: bool = False
    """Whether this is the standard analyzer. The index applies that one itself, which is much faster."""
    is_simple: bool = False
    """Whether all components are simple. See `Component.is_simple`."""
    adds_only_prefixes: bool = False
    """Whether one component produces the prefixes of words, as for autocompletion, and all others are simple."""
    normalizers: tuple[TokenFilter, ...] = ()
    char_normalizers: tuple[CharFilter, ...] = ()
    missing: str = ""
    """The component that is not implemented, if any. Every use of the analyzer then raises SearchError."""

    def always_accepts(self, length: int) -> bool:
        """Returns whether any texts of this total length are within all limits, so that they need no validation."""
        if self.is_simple:
            return length * _SIMPLE_SIZE_PER_CHARACTER <= TERM_CHARACTERS_MAX
        return self.adds_only_prefixes and length <= PREFIXED_LENGTH_MAX

    def normalize(self, text: str) -> str:
        """Applies only the filters that change single characters, which is how patterns and bounds are analyzed."""
        for edited in filter_text(self.char_normalizers, text):
            text = edited.text
        for normalizer in self.normalizers:
            tokens = list(normalizer([Token(text, 0, 0, len(text))]))
            text = tokens[0].term if tokens else ""
        return text

    def tokens(self, text: str) -> list[Token]:
        return list(_filtered(self.tokenizer(text), self.filters))

    def terms(self, text: str) -> list[tuple[str, int]]:
        """Returns each term with its position."""
        if self.is_standard:
            return [(term, position) for position, term in enumerate(separate_words(text).split())]
        return _positioned_terms(_filtered(self.tokenizer(text), self.filters))

    def terms_size(self, text: str) -> int:
        """Returns the size of the terms of a text, without keeping them in memory."""
        size = 0
        for token in _filtered(self.tokenizer(text), self.filters):
            size += len(token.term) + ITEM_SIZE
        return size

    def count_positions(self, text: str) -> int:
        """Returns the number of positions, including those of removed words at the end."""
        if self.is_standard:
            return len(self.terms(text))
        tokens = self.tokens(text)
        count = max((token.position + 1 for token in tokens), default=0)
        last_end = max((token.end for token in tokens), default=0)
        for word in _limited(self.tokenizer(text)):
            if word.start >= last_end and word.end > word.start:
                count += 1
        return count

    def synonym_groups(self, text: str) -> list[list[list[Token]]]:
        """Returns `Synonyms.alternatives` after all filters if `synonym_graph` adds a phrase, or else an empty list."""
        for index, token_filter in enumerate(self.filters):
            synonyms = token_filter.apply
            if not isinstance(synonyms, Synonyms) or not synonyms.is_graph:
                continue
            tokens = list(_filtered(self.tokenizer(text), self.filters[:index]))
            positions = {token.position for token in tokens}
            if len(positions) < len(tokens):  # An earlier filter has added alternatives.
                return []
            groups = synonyms.alternatives(tokens)
            if any(map(_has_alternative_phrase, groups)):
                following = self.filters[index + 1 :]
                for group in groups:
                    group[:] = [list(_filtered(phrase, following)) for phrase in group]
                return groups
        return []

    def paths(self, text: str) -> Iterator[list[tuple[str, int]]]:
        """Yields the terms for each choice among the synonyms of several words and the readings of split words."""
        streams = [self.tokenizer(text)]
        for token_filter in self.filters:
            inputs = [_limited(stream, len(streams)) for stream in streams]
            outputs = chain.from_iterable(_filtered_paths(stream, token_filter.apply) for stream in inputs)
            streams = list(islice(outputs, PATHS_MAX + 1))
            if len(streams) > PATHS_MAX:
                raise unsupported(f"a query with more than {PATHS_MAX} combinations of synonyms or split words")
        return (_positioned_terms(_limited(stream, len(streams))) for stream in streams)


class Analysis:
    """The analyzers of an index, built from the `analysis` section of its settings. The constructor validates them."""

    def __init__(self, section: Any, settings: dict[str, Any] | None = None, *, is_new: bool = False) -> None:
        """`is_new` applies the limit on synonyms, from which the stored analyzers of the first format are exempt."""
        self._is_first_format = settings is None or is_first_format(settings)
        options = Options("analysis", section, ILLEGAL_ARGUMENT)
        analyzers = options.object("analyzer")
        normalizers = {"lowercase": {"filter": "lowercase"}} | options.object("normalizer")
        self._components = Components(options, settings or {}, self._is_first_format, is_third_format(settings or {}))
        options.finish()

        is_exempt = self._is_first_format and not is_new
        synonyms_size = None if is_exempt else new_expanded_size("analyzed synonyms")
        self._analyzers = {name: self._build(definition, synonyms_size) for name, definition in analyzers.items()}
        self._normalizers: dict[str, Analyzer] = {}
        for name, definition in normalizers.items():
            as_analyzer = Options(name, definition).unread | {"tokenizer": "keyword"}
            self._normalizers[name] = self._build(as_analyzer, synonyms_size)

    def analyzer(self, name: str) -> Analyzer:
        """Returns a defined or built-in analyzer. Raises SearchError if there is none."""
        if name not in self._analyzers:
            kind = "standard" if name == "default" else name
            self._analyzers[name] = self.build({"type": kind})
        return self._analyzers[name]

    def default_search_analyzer(self, index_analyzer: str = "") -> Analyzer:
        """Returns the search analyzer of a field that names none. The first format prefers the field's analyzer."""
        if index_analyzer and self._is_first_format:
            return self.analyzer(index_analyzer)
        if "default_search" in self._analyzers:
            return self.analyzer("default_search")
        return self.analyzer(index_analyzer or "default")

    def normalizer(self, name: str) -> Analyzer:
        if name not in self._normalizers:
            raise SearchError(ILLEGAL_ARGUMENT, f"normalizer [{name}] is not defined")
        return self._normalizers[name]

    def build(self, definition: Any) -> Analyzer:
        """Returns the analyzer for a definition, whose components are names or inline definitions."""
        return self._build(definition, new_expanded_size("analyzed synonyms"))

    def _build(self, definition: Any, synonyms_size: ResultSize | None) -> Analyzer:
        check_deadline()
        try:
            return self._assemble(self._parse(definition), synonyms_size)
        except Unimplemented as error:
            reject = partial(_reject, error.component)
            return Analyzer(reject, [], normalizers=(reject,), missing=error.component)

    def _parse(self, definition: Any) -> "_References":
        options = self._components.options("analyzer", definition)
        kind = options.text("type", "custom")
        unsupported_keys: tuple[str, ...]
        if kind == "custom":
            tokenizer = options.required("tokenizer")
            filters = as_list(options.get("filter"))
            unsupported_keys = ("offset_gap", "alias")
        else:
            tokenizer, filters = built_in_components(kind, options)
            unsupported_keys = UNSUPPORTED_OPTIONS
        char_filters = as_list(options.get("char_filter"))
        options.choice("position_increment_gap", (str(POSITION_GAP),), str(POSITION_GAP))
        # OpenSearch ignores the options that it does not know.
        options.unread = {key: None for key in unsupported_keys if key in options.unread}
        options.finish()
        has_too_many_char_filters = len(char_filters) > FILTERS_MAX and not self._is_first_format
        if len(filters) > FILTERS_MAX or has_too_many_char_filters:
            raise unsupported(f"an analyzer with more than {FILTERS_MAX} filters")
        return _References(char_filters, tokenizer, filters)

    def _assemble(self, references: "_References", synonyms_size: ResultSize | None) -> Analyzer:
        components = self._components
        # The first format applies `html_strip` once, without options, and not to synonym rules.
        char_filter_kinds = {components.kind("char_filter", reference) for reference in references.char_filters}
        is_first_format_html = self._is_first_format and char_filter_kinds == {"html_strip"}
        if is_first_format_html:
            char_filters = [components.char_filter({"type": "html_strip"})]
        else:
            char_filters = [components.char_filter(reference) for reference in references.char_filters]

        tokenizer = components.tokenizer(references.tokenizer)
        tokenize = tokenizer.apply
        if char_filters:
            tokenize = partial(tokenize_filtered, [char_filter.apply for char_filter in char_filters], tokenize)
        tokenize_rule = tokenizer.apply if is_first_format_html else tokenize

        filters: list[Component[TokenFilter]] = []
        for reference in references.filters:
            preceding = [token_filter.apply for token_filter in filters]
            filters.append(components.token_filter(reference, tokenize_rule, preceding, synonyms_size))

        filter_kinds = [token_filter.kind for token_filter in filters]
        all_components: list[Component[Any]] = [*char_filters, tokenizer, *filters]
        expanding = [component for component in all_components if not component.is_simple]
        return Analyzer(
            tokenize,
            filters,
            is_standard=tokenize is standard_words and filter_kinds == ["lowercase"],
            is_simple=not expanding,
            adds_only_prefixes=len(expanding) == 1 and expanding[0].produces_prefixes,
            normalizers=tuple(component.apply for component in filters if component.kind in NORMALIZERS),
            char_normalizers=tuple(component.apply for component in char_filters if component.kind != "html_strip"),
        )


@dataclass(frozen=True, slots=True)
class _References:
    """The components of an analyzer, each of which is a name or an inline definition."""

    char_filters: list[Any]
    tokenizer: Any
    filters: list[Any]


def _reject(component: str, _: object) -> NoReturn:
    raise unsupported(component)
