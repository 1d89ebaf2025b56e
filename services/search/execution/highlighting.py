"""Marks the terms of a query in the text of a hit."""

import html
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.documents import field_values, values_at
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.tokenizers import Token
from services.search.options import as_text
from services.search.plan import Highlight
from services.search.query.highlights import highlighted_leaves
from services.search.result_size import ResultSize

_SLOP_WINDOW = 50
"""The positions on each side of its expected place in which a word of a phrase with `slop` is sought."""


class _Fragment(NamedTuple):
    text: str
    matches: int


def highlight(
    mapping: Mapping, source: Callable[[bool], Any], scope: str, options: Highlight, size: ResultSize
) -> list[str]:
    """Returns the fragments of one field that have the most matches.

    `source` returns the document at the path `scope`, given whether the field is stored.
    """
    field = mapping.fields.get(options.field)
    if field is None:
        return []
    texts = _texts(mapping, field, source(field.is_stored), scope)
    if options.rejects_longer and any(len(text) > options.length_max for text in texts):
        reason = f"The length of [{field.name}] has exceeded [{options.length_max}] - maximum allowed to be analyzed "
        reason += "for highlighting. This maximum can be set by changing [index.highlight.max_analyzed_offset]."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    fragments: list[_Fragment] = []
    if options.query != q.NOTHING:
        tag_bytes = 0
        for text in until_deadline(texts):
            spans = _matching_spans(field, text, options)
            tag_bytes += len(spans) * (len(options.pre_tag) + len(options.post_tag))
            size.require_room(tag_bytes)
            fragments += _fragments(text, spans, options)
    if not fragments and texts and options.no_match_size:
        beginning = texts[0][: options.no_match_size]
        return [html.escape(beginning) if options.escape_html else beginning]
    return _best_fragments(fragments, options)


def _texts(mapping: Mapping, field: Field, source: Any, scope: str) -> list[str]:
    """Returns the indexed texts of a field. A stored field also has those that `copy_to` adds."""
    if field.is_stored and field.type == "text":
        return field_values(mapping, source, scope, copies=True).get(field.name, [])
    parent, _, _ = field.name.rpartition(".")
    is_multi_field = parent in mapping.fields
    path = parent if is_multi_field else field.name
    root = {scope: source} if scope else source
    texts = map(as_text, values_at(root, path))
    return [text for text in texts if len(text) <= field.ignore_above]


def _matching_spans(field: Field, text: str, options: Highlight) -> list[tuple[int, int]]:
    """Returns the start and the end of each match in a text, in ascending order."""
    analyzer = field.analyzer
    tokens = analyzer.tokens(text[: options.length_max]) if analyzer else [Token(text, 0, 0, len(text))]
    spans: set[tuple[int, int]] = set()
    for leaf in until_deadline(highlighted_leaves(options.query)):
        if options.any_field or leaf.field == field.key:
            spans.update((token.start, token.end) for token in _matching_tokens(leaf, tokens))
    return sorted(spans)


def _matching_tokens(leaf: q.Query, tokens: list[Token]) -> Iterator[Token]:
    match leaf:
        case q.Term():
            yield from (token for token in tokens if token.term == leaf.value)
        case q.Terms():
            terms = {token.term for token in tokens}.intersection(leaf.values)
            yield from (token for token in tokens if token.term in terms)
        case q.Wildcard() | q.Fuzzy() | q.Regexp():
            yield from (token for token in until_deadline(tokens) if leaf.matches(token.term))
        case q.Phrase():
            yield from _phrase_tokens(leaf, tokens)


def _phrase_tokens(phrase: q.Phrase, tokens: list[Token]) -> Iterator[Token]:
    """Yields the tokens of each occurrence of a phrase."""
    by_term: dict[str, dict[int, Token]] = {term: {} for _, term in phrase.terms}  # Repeated words share their entry.
    for token in tokens:
        if token.term in by_term:
            by_term[token.term][token.position] = token
    # Each word has its offset in the phrase, and its tokens by their position in the text.
    words = [(offset, by_term[term]) for offset, term in phrase.terms]
    if phrase.prefix:
        offset, prefix = phrase.terms[-1]
        completions = {token.position: token for token in tokens if token.term.startswith(prefix)}
        words[-1] = (offset, completions)
    slop = min(phrase.slop, _SLOP_WINDOW)
    shifts = sorted(range(-slop, slop + 1), key=abs)
    first_offset, first_tokens = words[0]
    for position in until_deadline(first_tokens):
        yield from _occurrence(words, position - first_offset, shifts)


def _occurrence(words: list[tuple[int, dict[int, Token]]], start: int, shifts: list[int]) -> list[Token]:
    """Returns the nearest token for each word of a phrase that begins at `start`, or none if a word is missing."""
    occurrence = []
    for offset, by_position in words:
        for shift in shifts:
            token = by_position.get(start + offset + shift)
            if token is not None:
                occurrence.append(token)
                break
        else:
            return []
    return occurrence


def _fragments(text: str, spans: list[tuple[int, int]], options: Highlight) -> Iterator[_Fragment]:
    """Yields the fragments that contain the spans. A fragment ends at a space, and fragments do not overlap."""
    escape = html.escape if options.escape_html else str
    is_split = options.fragments > 0 and options.fragment_size > 0
    size = options.fragment_size if is_split else len(text)
    is_trimmed = options.trim or size < len(text)
    next_span = 0
    previous_end = 0
    while next_span < len(spans):
        start, end = _fragment_bounds(text, spans[next_span], previous_end, size)
        pieces = []
        copied = start  # The text before this position is in `pieces` or in an earlier fragment.
        while next_span < len(spans) and spans[next_span][0] < end:
            span_start, span_end = spans[next_span]
            next_span += 1
            span_start = max(span_start, copied)  # Spans can overlap.
            if span_end > span_start:
                marked = options.pre_tag + escape(text[span_start:span_end]) + options.post_tag
                pieces.append(escape(text[copied:span_start]) + marked)
                copied = span_end
        previous_end = max(copied, end)
        fragment = "".join(pieces) + escape(text[copied:previous_end])
        yield _Fragment(fragment.strip() if is_trimmed else fragment, matches=len(pieces))


def _fragment_bounds(text: str, first_span: tuple[int, int], previous_end: int, size: int) -> tuple[int, int]:
    """Returns the start and the end of a fragment of about `size` characters that contains `first_span`."""
    span_start, span_end = first_span
    start = previous_end
    if span_end - start > size:
        # The fragment starts with a word, about a third of its size before the match.
        latest_start = max(previous_end, span_start - size // 3)
        start = max(previous_end, text.rfind(" ", previous_end, latest_start) + 1)
    end = text.find(" ", max(start + size, span_end))
    if end < 0:
        end = len(text)
    return start, end


def _best_fragments(fragments: list[_Fragment], options: Highlight) -> list[str]:
    """Returns the fragments with the most matches, ordered by that number or as in the text."""
    numbers = sorted(range(len(fragments)), key=lambda number: -fragments[number].matches)
    if options.fragments:
        numbers = numbers[: options.fragments]
    if not options.by_score:
        numbers.sort()
    return [fragments[number].text for number in numbers]
