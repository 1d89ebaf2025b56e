"""Built-in and custom analyzers."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

from services.search.engine.interface import lowercase
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.token_filters import LANGUAGES, Synonyms, TokenFilter, build_filter
from services.search.mapping.tokenizers import Token, Tokenizer, build_tokenizer, native_standard, strip_html
from services.search.options import Options, as_list

FILTERS_MAX = 32
PATHS_MAX = 128
POSITION_GAP = 100
"""The positions between two values of an array, which keep a phrase from spanning both."""
TERM_CHARACTERS_MAX = 16_000_000
"""The limit on the total length of the terms that one stage of an analyzer produces from one value."""
_NORMALIZERS = ("lowercase", "uppercase", "asciifolding", "elision")


def _limited(tokens: Iterable[Token]) -> Iterator[Token]:
    size = 0
    for token in tokens:
        if (size := size + len(token.term) + 8) > TERM_CHARACTERS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, "the analyzer produces too many tokens for one value")
        yield token


@dataclass(frozen=True)
class Analyzer:
    """A tokenizer and its filters. The index applies the standard analyzer itself, which is much faster."""

    tokenizer: Tokenizer
    filters: list[TokenFilter]
    is_standard: bool = False
    normalizers: tuple[TokenFilter, ...] = ()

    def normalize(self, text: str) -> str:
        """Applies only the filters that change single characters, which is how patterns and bounds are analyzed."""
        for normalizer in self.normalizers:
            text = "".join(token.term for token in normalizer([Token(text, 0, 0, len(text))]))
        return text

    def tokens(self, text: str) -> list[Token]:
        tokens = self.tokenizer(text)
        for token_filter in self.filters:
            tokens = token_filter(_limited(tokens))
        return list(_limited(tokens))

    def terms(self, text: str) -> list[tuple[str, int]]:
        """Returns each term with its position."""
        if self.is_standard:
            return [(term, position) for position, term in enumerate(native_standard().analyze(lowercase(text)))]
        return [(token.term, token.position) for token in self.tokens(text)]

    def paths(self, text: str) -> Iterator[list[tuple[str, int]]]:
        """Yields the terms for each choice among the synonyms of several words."""
        streams = [self.tokenizer(text)]
        for each in self.filters:
            found = (each.paths(own) if isinstance(each, Synonyms) else [each(own)] for own in map(_limited, streams))
            if len(streams := list(islice((path for own in found for path in own), PATHS_MAX + 1))) > PATHS_MAX:
                raise unsupported(f"a query with more than {PATHS_MAX} combinations of synonyms")
        return ([(token.term, token.position) for token in _limited(own)] for own in streams)


class Analysis:
    """The analyzers of an index, built from its `analysis` settings. The constructor validates them."""

    def __init__(self, settings: Any) -> None:
        options = Options("analysis", settings, ILLEGAL_ARGUMENT)
        sections = ("analyzer", "normalizer", "tokenizer", "filter", "char_filter")
        self._defined = {section: options.object(section) for section in sections}
        options.finish()
        self._analyzers = {name: self.build(each) for name, each in self._defined["analyzer"].items()}
        self._normalizers = {
            name: self.build({**Options(name, each).unread, "tokenizer": "keyword"})
            for name, each in ({"lowercase": {"filter": "lowercase"}} | self._defined["normalizer"]).items()
        }

    def analyzer(self, name: str) -> Analyzer:
        if name not in self._analyzers:
            self._analyzers[name] = self.build({"type": "standard" if name == "default" else name})
        return self._analyzers[name]

    def default_search_analyzer(self) -> Analyzer:
        return self.analyzer("default_search" if "default_search" in self._analyzers else "default")

    def normalizer(self, name: str) -> Analyzer:
        if name not in self._normalizers:
            raise SearchError(ILLEGAL_ARGUMENT, f"normalizer [{name}] is not defined")
        return self._normalizers[name]

    def build(self, definition: Any) -> Analyzer:
        """Returns the analyzer for a definition, whose components are names or inline definitions."""
        options = Options("analyzer", definition, ILLEGAL_ARGUMENT)
        if (kind := options.text("type", "custom")) == "custom":
            tokenizer, filters = options.required("tokenizer"), as_list(options.get("filter"))
        else:
            tokenizer, filters = _built_in(kind, options)
        char_filters = [self._component("char_filter", each)[0] for each in as_list(options.get("char_filter"))]
        if unknown := set(char_filters) - {"html_strip"}:
            raise unsupported(f"the character filter [{min(unknown)}]")
        options.finish()
        if len(filters) > FILTERS_MAX:
            raise unsupported(f"an analyzer with more than {FILTERS_MAX} filters")
        kind, own = self._component("tokenizer", tokenizer)
        split = build_tokenizer(kind, own)
        own.finish()
        kinds, chain = [kind], list[TokenFilter]()
        for each in filters:
            kind, own = self._component("filter", each)
            chain.append(build_filter(kind, own, split, chain))
            own.finish()
            kinds.append(kind)
        normalizers = tuple(each for kind, each in zip(kinds[1:], chain, strict=True) if kind in _NORMALIZERS)
        is_standard = kinds == ["standard", "lowercase"] and not char_filters
        return Analyzer(partial(strip_html, split) if char_filters else split, chain, is_standard, normalizers)

    def _component(self, section: str, reference: Any) -> tuple[str, Options]:
        if isinstance(reference, str):
            reference = self._defined[section].get(reference, {"type": reference})
        options = Options(section, reference, ILLEGAL_ARGUMENT)
        return options.text("type"), options


def _built_in(kind: str, options: Options) -> tuple[Any, list[Any]]:
    """Returns the tokenizer and the filters of a built-in analyzer."""

    def stop(default: str | None) -> list[Any]:
        words = options.get("stopwords", default)
        return [] if words is None else [{"type": "stop", "stopwords": words}]

    if kind in ("keyword", "whitespace"):
        return {"type": kind}, []
    lower = {"type": "lowercase"}
    if kind in ("standard", "simple", "stop"):
        tokenizer = {"type": "standard" if kind == "standard" else "letter"}
        return tokenizer, [lower, *stop("_english_" if kind == "stop" else None)]
    language = options.text("language", "english").lower() if kind == "snowball" else kind
    if language not in LANGUAGES:
        raise unsupported(f"the analyzer [{kind}]")
    first = {"english": [{"type": "stemmer", "name": "possessive_english"}], "french": [{"type": "elision"}]}
    stemmer = {"type": "stemmer", "name": language}
    return {"type": "standard"}, [*first.get(language, []), lower, *stop(f"_{language}_"), stemmer]
