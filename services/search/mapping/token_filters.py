"""Token filters, which change, remove or add tokens."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from itertools import product
from typing import TypeAlias

import tantivy

from services.search.engine.interface import lowercase
from services.search.errors import unsupported
from services.search.mapping.tokenizers import Token, Tokenizer, gram_lengths, gram_spans
from services.search.options import Options

TokenFilter: TypeAlias = Callable[[Iterable[Token]], Iterable[Token]]
_Replacement: TypeAlias = tuple[Token, Token, list[tuple[str, ...]]]
"""The first and last token that a synonym rule matches, and the phrases that replace them."""

LANGUAGES = (
    "arabic", "danish", "dutch", "english", "finnish", "french", "german", "greek", "hungarian", "italian",
    "norwegian", "portuguese", "romanian", "russian", "spanish", "swedish", "turkish",
)  # fmt: skip
_WITHOUT_STOP_WORDS = ("arabic", "greek", "romanian", "turkish")
_ARTICLES = ("l", "m", "t", "qu", "n", "s", "j", "d", "c", "jusqu", "quoiqu", "lorsqu", "puisqu")
_CACHED_LENGTH_MAX = 64
_CACHED_TERMS_MAX = 60_000
"""The number of results that all native filters cache together. One takes up to 900 bytes."""
SYNONYMS_MAX = 100_000


@cache
def _native(name: str, *arguments: str) -> Callable[[str], str]:
    """Returns one of tantivy's filters as a function of a term. It returns an empty string for a removed term."""
    native = getattr(tantivy.Filter, name)(*arguments)
    analyzer = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.raw()).filter(native).build()

    def apply(term: str) -> str:
        return "".join(analyzer.analyze(term))

    return lambda term: _apply_cached(apply, term) if len(term) <= _CACHED_LENGTH_MAX else apply(term)


@lru_cache(_CACHED_TERMS_MAX)
def _apply_cached(apply: Callable[[str], str], term: str) -> str:
    return apply(term)


def _mapped(change: Callable[[str], str]) -> TokenFilter:
    return lambda tokens: (Token(new, at, start, end) for term, at, start, end in tokens if (new := change(term)))


def _stop(options: Options) -> TokenFilter:
    words = options.texts("stopwords") if "stopwords" in options.unread else ["_english_"]
    named = [
        _native("stopword", each) for each in LANGUAGES if f"_{each}_" in words and each not in _WITHOUT_STOP_WORDS
    ]
    fold: Callable[[str], str] = str.lower if options.flag("ignore_case") else str
    if len(words) == len(named) == 1 and fold is str:
        return _mapped(named[0])
    stopped = set(map(fold, words))
    return lambda tokens: (
        t for t in tokens if (term := fold(t.term)) not in stopped and (not named or all(keep(term) for keep in named))
    )


def _stemmer(language: str) -> TokenFilter:
    if language == "possessive_english":
        return _mapped(lambda term: term[:-2] if term.endswith(("'s", "’s", "'S")) else term)
    language = "english" if language in ("porter", "porter2") else language.removeprefix("light_")
    if language not in LANGUAGES:
        raise unsupported(f"the stemmer [{language}]")
    return _mapped(_native("stemmer", language))


def _grams(options: Options, edge: bool) -> TokenFilter:
    shortest, longest = gram_lengths(options)
    preserve = options.flag("preserve_original")

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            for start, end in gram_spans(len(token.term), shortest, longest, edge):
                yield Token(token.term[start:end], *token[1:])
            if preserve and not shortest <= len(token.term) <= longest:
                yield token

    return apply


class Synonyms:
    """A filter that replaces words with their synonyms. The words of a replacement take consecutive positions."""

    def __init__(self, rules: dict[tuple[str, ...], list[tuple[str, ...]]]) -> None:
        self._rules = rules
        self._longest = max(map(len, rules), default=1)

    def __call__(self, stream: Iterable[Token]) -> Iterator[Token]:
        return self._replace(self._find(list(stream)))

    def paths(self, stream: Iterable[Token]) -> Iterator[Iterable[Token]]:
        """Yields one stream for each choice among the synonyms of several words."""
        choices = (
            [(first, last, own) for own in ([[each] for each in targets] if max(map(len, targets)) > 1 else [targets])]
            for first, last, targets in self._find(list(stream))
        )
        return map(self._replace, product(*choices))

    def _find(self, tokens: list[Token]) -> Iterator[_Replacement]:
        at, rules = 0, self._rules
        while at < len(tokens):
            window = tuple(token.term for token in tokens[at : at + self._longest])
            source = next((window[:n] for n in range(len(window), 0, -1) if window[:n] in rules), window[:1])
            yield tokens[at], tokens[at + len(source) - 1], rules.get(source) or [source]
            at += len(source)

    def _replace(self, replacements: Iterable[_Replacement]) -> Iterator[Token]:
        shift = 0
        for first, last, targets in replacements:
            for offset, term in sorted({pair for target in targets for pair in enumerate(target)}):
                yield Token(term, first.position + shift + offset, first.start, last.end)
            shift += max(map(len, targets)) - 1 - (last.position - first.position)


def _synonyms(options: Options, tokenizer: Tokenizer, preceding: list[TokenFilter]) -> TokenFilter:
    """Returns a filter for rules in Solr's format."""

    def phrases(text: str) -> list[tuple[str, ...]]:
        found = []
        for phrase in text.split(","):
            tokens = tokenizer(phrase.strip())
            for token_filter in preceding:
                tokens = token_filter(tokens)
            found.append(tuple(token.term for token, _ in zip(tokens, range(16), strict=False)))
        return [phrase for phrase in found if phrase]

    expand, size = options.flag("expand", True), 0
    options.get("lenient"), options.get("updateable")
    rules: dict[tuple[str, ...], list[tuple[str, ...]]] = {}
    for rule in options.texts("synonyms"):
        left, arrow, right = rule.partition("=>")
        sources = phrases(left)
        targets = phrases(right) if arrow else sources if expand else sources[:1]
        if (size := size + len(sources) * len(targets)) > SYNONYMS_MAX:
            raise unsupported(f"a filter with more than {SYNONYMS_MAX} pairs of synonyms")
        for source in sources:
            rules.setdefault(source, []).extend(targets)
    return Synonyms(rules)


def _elide(term: str) -> str:
    article, apostrophe, rest = term.replace("’", "'").partition("'")
    return rest if apostrophe and article.lower() in _ARTICLES else term


def build_filter(kind: str, options: Options, tokenizer: Tokenizer, preceding: list[TokenFilter]) -> TokenFilter:
    """Returns the token filter of the given type. Synonym rules are analyzed with `tokenizer` and `preceding`."""
    simple: dict[str, Callable[[str], str]] = {
        "lowercase": lowercase,
        "uppercase": str.upper,
        "trim": str.strip,
        "reverse": lambda term: term[::-1],
        "elision": _elide,
    }
    match kind:
        case _ if kind in simple:
            return _mapped(simple[kind])
        case "asciifolding":
            return _mapped(lambda term: term if term.isascii() else _native("ascii_fold")(term))
        case "stop":
            return _stop(options)
        case "stemmer" | "snowball" | "porter_stem":
            return _stemmer(options.text("language", options.text("name", "english")).lower())
        case "ngram" | "edge_ngram":
            return _grams(options, kind == "edge_ngram")
        case "synonym" | "synonym_graph":
            return _synonyms(options, tokenizer, list(preceding))
        case "length":
            shortest, longest = options.integer("min", 0), options.integer("max", 2**31 - 1)
            return lambda tokens: (token for token in tokens if shortest <= len(token.term) <= longest)
        case "truncate":
            length = options.integer("length", 10, 1)
            return _mapped(lambda term: term[:length])
    raise unsupported(f"the token filter [{kind}]")
