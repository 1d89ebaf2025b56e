"""Built-in and custom analyzers."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf, prod
from typing import Any, NoReturn

from services.search.engine.real.words import separate_words
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis_size import analysis_bytes, check_analysis_size
from services.search.mapping.analysis_work import charge_analysis
from services.search.mapping.char_filters import CharFilter, build_char_filter, filter_text, tokenize_filtered
from services.search.mapping.growth import CHARACTER_SIZE, component_growth, component_work
from services.search.mapping.patterns import PATTERNS_MAX
from services.search.mapping.synonyms import Synonyms, synonyms
from services.search.mapping.token_filters import CJK_STOP_WORDS, LANGUAGES, WITHOUT_STOP_WORDS, build_filter
from services.search.mapping.tokenizers import (
    Token,
    TokenFilter,
    Tokenizer,
    build_tokenizer,
    standard_words,
)
from services.search.mapping.unimplemented import Unimplemented, unknown_component
from services.search.mapping.word_delimiter import WordDelimiter
from services.search.options import Options, as_list, trim

FILTERS_MAX = 32
PATHS_MAX = 128
POSITION_GAP = 100
"""The positions between two values of an array, which keep a phrase from spanning both."""
TERM_CHARACTERS_MAX = 16_000_000
"""The limit on the total length of the terms that one stage of an analyzer produces from one value."""
_CHARGED_CHARACTERS = 1024
"""The work that a stage reports at once, which saves a call for each token."""
_WORD_LISTS = (
    "stopwords",
    "keep_words",
    "keywords",
    "articles",
    "protected_words",
    "stem_exclusion",
    "escaped_tags",
    "filter",
    "char_filter",
)
_BUILT_IN_OPTIONS = ("stopwords_path", "stopwords_case", "stem_exclusion", "stem_exclusion_path", "version")
"""The options of OpenSearch's built-in analyzers, besides those that `_built_in` reads. It ignores all others."""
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
_SIZE_SETTINGS = {
    "ngram": ("max_ngram_diff", "min_gram", "max_gram"),
    "shingle": ("max_shingle_diff", "min_shingle_size", "max_shingle_size"),
}
"""The setting that limits the difference of a component's two sizes, if the index sets it."""
_PRECONFIGURED = {("filter", name): {"max_gram": 1} for name in ("edge_ngram", "edgeNGram")}
"""The options in which a built-in component that is used by name differs from the defaults of its type."""
FORMAT_SETTING = "format_version"
FORMAT = "2"
"""The setting that every new index receives. An index without it keeps the terms of the first format.

The first format uses Snowball's stemmer for `english`, `porter` and `light_english`, puts all tokens of
`path_hierarchy` at one position, ignores the stop word lists that tantivy lacks, and accepts fewer forms of dates.
"""


def is_first_format(settings: dict[str, Any]) -> bool:
    """Returns whether the settings belong to an index without `FORMAT_SETTING`. Empty settings belong to no index."""
    return bool(settings) and FORMAT_SETTING not in settings


def limited_tokens(tokens: Iterable[Token], streams: int = 1) -> Iterator[Token]:
    """Raises SearchError if one of several `streams` exceeds its share of the limit."""
    size = 0
    size_left = TERM_CHARACTERS_MAX // streams
    for token in tokens:
        if (size := size + len(token.term) + 8) > size_left:
            raise SearchError(ILLEGAL_ARGUMENT, "the analyzer produces too many tokens for one value")
        if size > _CHARGED_CHARACTERS:
            charge_analysis(size)
            size_left -= size
            size = 0
        yield token
    charge_analysis(size)


def _filtered(tokens: Iterable[Token], filters: list[TokenFilter]) -> list[Token]:
    for token_filter in filters:
        tokens = token_filter(limited_tokens(tokens))
    return list(limited_tokens(tokens))


@dataclass(frozen=True)
class Analyzer:
    """A tokenizer and its filters. The index applies the standard analyzer itself, which is much faster."""

    tokenizer: Tokenizer
    filters: list[TokenFilter]
    is_standard: bool = False
    normalizers: tuple[TokenFilter, ...] = ()
    char_normalizers: tuple[CharFilter, ...] = ()
    growth: float = CHARACTER_SIZE
    """A high estimate of the size of the terms for each character of a text."""
    work: float = 1
    """A high estimate of the work of all components, as a multiple of `growth`."""
    missing: str = ""
    """The component that is not implemented, if any. Every use of the analyzer then raises SearchError."""

    def normalize(self, text: str) -> str:
        """Applies only the filters that change single characters, which is how patterns and bounds are analyzed."""
        text = filter_text(self.char_normalizers, text)[0]
        for normalizer in self.normalizers:
            text = next((token.term for token in normalizer([Token(text, 0, 0, len(text))])), "")
        return text

    def tokens(self, text: str) -> list[Token]:
        return _filtered(self.tokenizer(text), self.filters)

    def synonym_groups(self, text: str) -> list[list[list[Token]]]:
        """Returns `Synonyms.alternatives` after all filters if `synonym_graph` adds a phrase, or else an empty list."""
        for at, token_filter in enumerate(self.filters):
            if not (isinstance(token_filter, Synonyms) and token_filter.is_graph):
                continue
            tokens = _filtered(self.tokenizer(text), self.filters[:at])
            if len({token.position for token in tokens}) < len(tokens):  # An earlier filter has added alternatives.
                return []
            groups = token_filter.alternatives(tokens)
            if any(len(group) > 1 and max(map(len, group)) > 1 for group in groups):
                return [[_filtered(phrase, self.filters[at + 1 :]) for phrase in group] for group in groups]
        return []

    def terms(self, text: str) -> list[tuple[str, int]]:
        """Returns each term with its position."""
        if self.is_standard:
            return [(term, position) for position, term in enumerate(separate_words(text).split())]
        return [(token.term, token.position) for token in self.tokens(text)]

    def count_positions(self, text: str) -> int:
        """Returns the number of positions, including those of removed words at the end."""
        if self.is_standard:
            return len(self.terms(text))
        tokens = self.tokens(text)
        end = max((token.end for token in tokens), default=0)
        removed = sum(token.end > token.start >= end for token in limited_tokens(self.tokenizer(text)))
        return max((token.position + 1 for token in tokens), default=0) + removed

    def paths(self, text: str) -> Iterator[list[tuple[str, int]]]:
        """Yields the terms for each choice among the synonyms of several words and the readings of split words."""
        streams = [self.tokenizer(text)]
        for each in self.filters:
            found = (
                each.paths(own) if isinstance(each, Synonyms | WordDelimiter) else [each(own)]
                for own in map(partial(limited_tokens, streams=len(streams)), streams)
            )
            if len(streams := list(islice((path for own in found for path in own), PATHS_MAX + 1))) > PATHS_MAX:
                raise unsupported(f"a query with more than {PATHS_MAX} combinations of synonyms or split words")
        return ([(token.term, token.position) for token in limited_tokens(own, len(streams))] for own in streams)


class Analysis:
    """The analyzers of an index, built from the `analysis` section of its settings. The constructor validates them."""

    def __init__(self, section: Any, settings: dict[str, Any] | None = None, *, is_new: bool = False) -> None:
        """`is_new` applies the limits on memory, from which the stored analyzers of release 0.4 are exempt."""
        self._settings = settings or {}
        self.has_missing_component = False
        """Whether one of the analyzers so far needs a component that is not implemented."""
        self._is_first_format = settings is None or is_first_format(settings)
        options = Options("analysis", section, ILLEGAL_ARGUMENT)
        sections = ("analyzer", "normalizer", "tokenizer", "filter", "char_filter")
        self._defined = {name: options.object(name) for name in sections}
        options.finish()
        self.estimated_bytes = analysis_bytes(section) if section else 0
        self._is_limited = is_new or not self._is_first_format
        if self._is_limited:
            check_analysis_size(self.estimated_bytes)
        self._patterns_left: float = PATTERNS_MAX
        self._analyzers = {name: self.build(each) for name, each in self._defined["analyzer"].items()}
        self._normalizers = {
            name: self.build({**Options(name, each).unread, "tokenizer": "keyword"})
            for name, each in ({"lowercase": {"filter": "lowercase"}} | self._defined["normalizer"]).items()
        }
        self._patterns_left = inf  # `_analyze` builds further analyzers, each within `FILTERS_MAX`.
        self._is_limited = True

    def analyzer(self, name: str) -> Analyzer:
        if name not in self._analyzers:
            self._analyzers[name] = self.build({"type": "standard" if name == "default" else name})
        return self._analyzers[name]

    def default_search_analyzer(self, index_analyzer: str = "") -> Analyzer:
        """Returns the search analyzer of a field that names none. The first format prefers the field's analyzer."""
        if "default_search" in self._analyzers and not (index_analyzer and self._is_first_format):
            return self.analyzer("default_search")
        return self.analyzer(index_analyzer or "default")

    def normalizer(self, name: str) -> Analyzer:
        if name not in self._normalizers:
            raise SearchError(ILLEGAL_ARGUMENT, f"normalizer [{name}] is not defined")
        return self._normalizers[name]

    def build(self, definition: Any) -> Analyzer:
        """Returns the analyzer for a definition, whose components are names or inline definitions."""
        try:
            return self._build(definition)
        except Unimplemented as error:
            self.has_missing_component = True
            reject = partial(_reject, error.component)
            return Analyzer(reject, [], normalizers=(reject,), missing=error.component)

    def _build(self, definition: Any) -> Analyzer:
        options = self._options("analyzer", definition)
        if (kind := options.text("type", "custom")) == "custom":
            tokenizer = options.required("tokenizer")
            filters = as_list(options.get("filter"))
        else:
            tokenizer, filters = _built_in(kind, options)
        references = as_list(options.get("char_filter"))
        options.choice("position_increment_gap", (str(POSITION_GAP),), str(POSITION_GAP))
        unsupported_keys = ("offset_gap", "alias") if kind == "custom" else _BUILT_IN_OPTIONS
        options.unread = {key: None for key in unsupported_keys if key in options.unread}  # OpenSearch ignores others.
        options.finish()
        if len(filters) > FILTERS_MAX or (len(references) > FILTERS_MAX and not self._is_first_format):
            raise unsupported(f"an analyzer with more than {FILTERS_MAX} filters")
        components = [self._component("char_filter", each) for each in references]
        definitions = [(kind, dict(own.unread)) for kind, own in components]
        # The first format applies `html_strip` once, without options, and not to synonym rules.
        is_first_html = self._is_first_format and {kind for kind, _ in components} == {"html_strip"}
        char_filters: list[tuple[str, CharFilter]] = []
        for kind, own in [("html_strip", Options("char_filter", {}))] if is_first_html else components:
            char_filters.append((kind, build_char_filter(kind, own)))
            own.finish()
        kind, own = self._component("tokenizer", tokenizer)
        definitions.append((kind, dict(own.unread)))
        split = plain = build_tokenizer(kind, own, self._is_first_format)
        own.finish()
        if char_filters:
            split = partial(tokenize_filtered, [each for _, each in char_filters], split)
        kinds = []
        chain = list[TokenFilter]()
        for each in filters:
            kind, own = self._component("filter", each)
            definitions.append((kind, dict(own.unread)))
            if kind in ("synonym", "synonym_graph"):
                rules = partial(synonyms, is_first_format=self._is_first_format, is_limited=self._is_limited)
                chain.append(rules(own, plain if is_first_html else split, chain[:], is_graph=kind != "synonym"))
            else:
                chain.append(build_filter(kind, own, self._is_first_format))
            own.finish()
            kinds.append(kind)
        synonyms_growth = prod(each.growth for each in chain if isinstance(each, Synonyms))
        return Analyzer(
            split,
            chain,
            split is standard_words and kinds == ["lowercase"],
            tuple(each for kind, each in zip(kinds, chain, strict=True) if kind in NORMALIZERS),
            tuple(each for kind, each in char_filters if kind != "html_strip"),
            prod((component_growth(*each) for each in definitions), start=float(CHARACTER_SIZE * synonyms_growth)),
            sum(component_work(own) for _, own in definitions),
        )

    def _options(self, section: str, definition: Any) -> Options:
        """Returns the options of a definition, in which a list of words can be one string with commas."""
        options = Options(section, definition, ILLEGAL_ARGUMENT)
        if not self._is_first_format:
            for key in _WORD_LISTS:
                if isinstance(text := options.unread.get(key), str) and ("," in text or text != trim(text)):
                    options.unread[key] = [*filter(None, map(trim, text.split(",")))]
        return options

    def _component(self, section: str, reference: Any) -> tuple[str, Options]:
        if isinstance(reference, str):
            defaults = {} if self._is_first_format else _PRECONFIGURED.get((section, reference), {})
            reference = self._defined[section].get(reference, {"type": reference, **defaults})
        options = self._options(section, reference)
        kind = options.text("type")
        # A tokenizer's pattern such as `,` or `\W+` is not counted: it is cheap, and stored indexes can have many.
        pattern = str(options.unread.get("pattern", ""))
        if (section != "tokenizer" and "pattern" in kind) or len(pattern) > 3 or "keywords_pattern" in options.unread:
            self._patterns_left -= max(1, len(as_list(options.unread.get("patterns"))))
            if self._patterns_left < 0:
                raise unsupported(f"an index whose analyzers use more than {PATTERNS_MAX} regular expressions")
        if (setting := _SIZE_SETTINGS.get(kind)) and setting[0] in self._settings and not self._is_first_format:
            name, lowest, highest = setting
            sizes = Options(section, options.unread, ILLEGAL_ARGUMENT)
            size = sizes.integer(highest, 2) - sizes.integer(lowest, 1 if kind == "ngram" else 2)
            size += kind == "shingle" and sizes.flag("output_unigrams", True)
            if size > float(self._settings[name]):
                raise options.error(f"has a difference of {size} between its sizes, which exceeds [index.{name}]")
        return kind, options


def _reject(component: str, _: object) -> NoReturn:
    raise unsupported(component)


def _built_in(kind: str, options: Options) -> tuple[Any, list[Any]]:
    """Returns the tokenizer and the filters of a built-in analyzer."""

    def stop(default: Any) -> list[Any]:
        words = options.get("stopwords", default)
        return [] if words is None else [{"type": "stop", "stopwords": words}]

    def component(name: str, *keys: str) -> dict[str, Any]:
        return {"type": name} | {key: options.get(key) for key in keys}

    lower = {"type": "lowercase"}
    standard = {"type": "standard"}
    match kind:
        case "keyword":
            return component(kind), []
        case "whitespace":
            return component(kind, "max_token_length"), []
        case "standard":
            return component(kind, "max_token_length"), [lower, *stop(None)]
        case "simple" | "stop":
            return component("letter"), [lower, *stop("_english_" if kind == "stop" else None)]
        case "pattern":
            return component(kind, "pattern", "flags"), [*[lower] * options.flag("lowercase", True), *stop(None)]
        case "fingerprint":
            last = component(kind, "separator", "max_output_size")
            return standard, [lower, component("asciifolding"), *stop(None), last]
        case "cjk":
            default = [{"type": "stop", "stopwords": [*CJK_STOP_WORDS]}]
            return standard, [component("cjk_width"), lower, component("cjk_bigram"), *(stop(None) or default)]
    language = options.text("language", options.text("name", "english")).lower() if kind == "snowball" else kind
    if language not in LANGUAGES:
        raise unknown_component("analyzer", kind)
    first = {"english": [{"type": "stemmer", "name": "possessive_english"}], "french": [{"type": "elision"}]}
    stopped = stop(None if language in WITHOUT_STOP_WORDS else f"_{language}_")
    excluded = [{"type": "keyword_marker", "keywords": words}] if (words := options.texts("stem_exclusion")) else []
    stemmer = {"type": "snowball" if kind == "snowball" else "stemmer", "name": language}
    return standard, [*first.get(language, []), lower, *stopped, *excluded, stemmer]
