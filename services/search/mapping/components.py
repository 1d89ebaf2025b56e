"""Resolves and builds the character filters, tokenizers and token filters that an index's analyzers refer to."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

from services.search.errors import ILLEGAL_ARGUMENT
from services.search.mapping.char_filters import CharFilter, build_char_filter
from services.search.mapping.synonyms import SynonymBuilder
from services.search.mapping.token_filters import build_filter
from services.search.mapping.tokenizers import (
    TOKEN_LENGTH_DEFAULT,
    TokenFilter,
    Tokenizer,
    build_tokenizer,
    gram_lengths,
)
from services.search.options import Options, trim
from services.search.result_size import ResultSize

FunctionT = TypeVar("FunctionT")

_SIMPLE_KINDS = {
    "char_filter": ("html_strip",),
    "tokenizer": ("char_group", "keyword", "letter", "lowercase", "standard", "uax_url_email", "whitespace"),
    "filter": (
        "apostrophe", "cjk_width", "decimal_digit", "elision", "flatten_graph", "german_normalization", "keep", "kstem",
        "length", "limit", "lowercase", "porter_stem", "remove_duplicates", "reverse", "snowball", "stemmer", "stop",
        "trim", "truncate", "unique", "uppercase",
    ),
}  # fmt: skip
"""The types that are simple with any options."""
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
"""The options whose list can be written as one string with commas."""


@dataclass(frozen=True)
class Component(Generic[FunctionT]):
    """A character filter, a tokenizer or a token filter."""

    kind: str
    apply: FunctionT
    is_simple: bool = False
    """Whether it takes linear time, runs no user's pattern, and produces at most one term for each that it reads."""
    produces_prefixes: bool = False
    """Whether it produces edge n-grams that are no longer than a word."""


def _is_simple(section: str, kind: str, definition: dict[str, Any]) -> bool:
    if kind == "asciifolding":
        return "preserve_original" not in definition
    if kind == "keyword_marker":
        return "keywords_pattern" not in definition
    return kind in _SIMPLE_KINDS[section]


def _produces_prefixes(kind: str, definition: dict[str, Any]) -> bool:
    if kind not in ("edge_ngram", "edgeNGram"):
        return False
    _, longest = gram_lengths(Options(kind, definition))
    return longest <= TOKEN_LENGTH_DEFAULT


SIZE_DIFFERENCES = {"max_ngram_diff": 1, "max_shingle_diff": 3}
"""The defaults of the settings that limit the range of sizes of n-grams and shingles."""


class Components:
    """The components of one index. A reference to one is a defined name, a built-in type, or an inline definition."""

    def __init__(
        self, analysis: Options, settings: dict[str, Any], is_first_format: bool, is_third_format: bool
    ) -> None:
        self._definitions = {section: analysis.object(section) for section in ("tokenizer", "filter", "char_filter")}
        self._is_first_format = is_first_format
        self._size_limits = settings
        if is_third_format:
            self._size_limits = SIZE_DIFFERENCES | settings
        self._shared: dict[tuple[str, str], Component[Any]] = {}
        """The defined components by section and name. Each is built once, however many analyzers use it."""

    def options(self, section: str, definition: Any) -> Options:
        """Returns the options of a definition, in which a list of words can be one string with commas."""
        options = Options(section, definition, ILLEGAL_ARGUMENT)
        if self._is_first_format:
            return options
        for key in _WORD_LISTS:
            text = options.unread.get(key)
            if isinstance(text, str) and ("," in text or text != trim(text)):
                words = map(trim, text.split(","))
                options.unread[key] = [word for word in words if word]
        return options

    def kind(self, section: str, reference: Any) -> str:
        """Returns the type of a component without building it."""
        return Options(section, self._definition(section, reference), ILLEGAL_ARGUMENT).text("type")

    def char_filter(self, reference: Any) -> Component[CharFilter]:
        return self._get("char_filter", reference, build_char_filter)

    def tokenizer(self, reference: Any) -> Component[Tokenizer]:
        return self._get("tokenizer", reference, partial(build_tokenizer, is_first_format=self._is_first_format))

    def token_filter(
        self, reference: Any, tokenizer: Tokenizer, preceding: list[TokenFilter], synonyms_size: ResultSize | None
    ) -> Component[TokenFilter]:
        """Returns a token filter. Synonyms depend on the components before them, so analyzers cannot share them."""

        def build_synonyms(kind: str, options: Options) -> TokenFilter:
            builder = SynonymBuilder(tokenizer, preceding, self._is_first_format, synonyms_size)
            return builder.build(options, is_graph=kind == "synonym_graph")

        if self.kind("filter", reference) in ("synonym", "synonym_graph"):
            return self._build("filter", reference, build_synonyms)
        return self._get("filter", reference, partial(build_filter, is_first_format=self._is_first_format))

    def _definition(self, section: str, reference: Any) -> Any:
        if not isinstance(reference, str):
            return reference
        if reference in self._definitions[section]:
            return self._definitions[section][reference]
        if section == "filter" and reference in ("edge_ngram", "edgeNGram") and not self._is_first_format:
            return {"type": reference, "max_gram": 1}  # In OpenSearch, this name differs from the type's defaults.
        return {"type": reference}

    def _get(self, section: str, reference: Any, build: Callable[[str, Options], FunctionT]) -> Component[FunctionT]:
        """Returns the shared instance of a defined component, or a new instance of any other."""
        is_defined = isinstance(reference, str) and reference in self._definitions[section]
        if not is_defined:
            return self._build(section, reference, build)
        if (section, reference) not in self._shared:
            self._shared[section, reference] = self._build(section, reference, build)
        return self._shared[section, reference]

    def _build(self, section: str, reference: Any, build: Callable[[str, Options], FunctionT]) -> Component[FunctionT]:
        definition = self._definition(section, reference)
        options = self.options(section, definition)
        kind = options.text("type")
        if not self._is_first_format:
            self._check_size_difference(kind, Options(section, definition, ILLEGAL_ARGUMENT))
        function = build(kind, options)
        options.finish()
        return Component(kind, function, _is_simple(section, kind, definition), _produces_prefixes(kind, definition))

    def _check_size_difference(self, kind: str, options: Options) -> None:
        """Applies the settings `max_ngram_diff` and `max_shingle_diff`."""
        if kind == "ngram" and "max_ngram_diff" in self._size_limits:
            setting = "max_ngram_diff"
            difference = options.integer("max_gram", 2) - options.integer("min_gram", 1)
        elif kind == "shingle" and "max_shingle_diff" in self._size_limits:
            setting = "max_shingle_diff"
            difference = options.integer("max_shingle_size", 2) - options.integer("min_shingle_size", 2)
            if options.flag("output_unigrams", True):
                difference += 1
        else:
            return
        if difference > float(self._size_limits[setting]):
            raise options.error(f"has a difference of {difference} between its sizes, which exceeds [index.{setting}]")
