"""The parts from which token filters are built: functions of one term, and tantivy's native filters."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache, lru_cache
from typing import TypeAlias

import tantivy
from msgspec.structs import replace

from services.search.mapping.tokenizers import TOKEN_LENGTH_DEFAULT, Token, TokenFilter

TermChange: TypeAlias = Callable[[str], str]
"""A function that returns the new form of a term, or an empty string to remove it."""

_CACHED_TERMS_MAX = 60_000
"""The number of results that all filters cache together. An ordinary word takes 300 bytes, and the longest 2,400."""


@lru_cache(_CACHED_TERMS_MAX)
def _apply_cached(change: TermChange, term: str) -> str:
    return change(term)


def cached(change: TermChange) -> TermChange:
    """Returns a function that caches the results of `change`, except for terms that are too long to be words."""

    def apply(term: str) -> str:
        if len(term) > TOKEN_LENGTH_DEFAULT:
            return change(term)
        return _apply_cached(change, term)

    return apply


@cache
def native_filter(name: str, *arguments: str) -> TermChange:
    """Returns one of tantivy's filters as a function of a term."""
    native = getattr(tantivy.Filter, name)(*arguments)
    analyzer = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.raw()).filter(native).build()

    def apply(term: str) -> str:
        return "".join(analyzer.analyze(term))

    return cached(apply)


def changing_terms(change: TermChange, *, skips_keywords: bool = False) -> TokenFilter:
    """Returns a filter that changes each term, and removes it if it becomes empty."""

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            term = token.term
            if not (skips_keywords and token.is_keyword):
                term = change(term)
            if not term:
                continue
            yield token if term == token.term else replace(token, term=term)

    return apply


def keeping_terms(is_kept: Callable[[str], bool]) -> TokenFilter:
    """Returns a filter that removes the terms that fail a test."""

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        return (token for token in tokens if is_kept(token.term))

    return apply


def expanding_terms(variants: Callable[[str], Iterable[str]]) -> TokenFilter:
    """Returns a filter that replaces each term with several at its position."""

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        for token in tokens:
            for term in variants(token.term):
                yield replace(token, term=term)

    return apply
