"""Marks the terms of a query in the text of a hit."""

import html
from collections.abc import Callable, Iterator
from typing import Any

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


def _matches(query: q.Query, tokens: list[Token], key: str | None) -> Iterator[Token]:
    """Yields the tokens that the query matches in the field `key`, or in any field if `key` is None."""
    for leaf in until_deadline(highlighted_leaves(query)):
        if key not in (None, leaf.field):
            continue
        match leaf:
            case q.Term():
                yield from (token for token in tokens if token.term == leaf.value)
            case q.Terms():
                values = {token.term for token in tokens}.intersection(leaf.values)
                yield from (token for token in tokens if token.term in values)
            case q.Wildcard() | q.Fuzzy() | q.Regexp():
                yield from (token for token in until_deadline(tokens) if leaf.matches(token.term))
            case q.Phrase():
                yield from _phrase_matches(leaf, tokens)


def _phrase_matches(query: q.Phrase, tokens: list[Token]) -> Iterator[Token]:
    by_term: dict[str, dict[int, Token]] = {term: {} for _, term in query.terms}  # Repeated words share their entry.
    for token in tokens:
        if token.term in by_term:
            by_term[token.term][token.position] = token
    words = [(offset, by_term[term]) for offset, term in query.terms]
    if query.prefix:
        offset, prefix = query.terms[-1]
        words[-1] = offset, {token.position: token for token in tokens if token.term.startswith(prefix)}
    shifts = sorted(range(-min(query.slop, 50), min(query.slop, 50) + 1), key=abs)
    first_offset, firsts = words[0]
    for position in until_deadline(firsts):
        places = ((position - first_offset + offset, own) for offset, own in words)
        found = [next((own[at + shift] for shift in shifts if at + shift in own), None) for at, own in places]
        if None not in found:
            yield from filter(None, found)


def _fragments(text: str, spans: list[tuple[int, int]], options: Highlight) -> Iterator[tuple[int, str]]:
    """Yields each fragment with its number of matches. A fragment ends at a space."""
    escape = html.escape if options.escape_html else str
    size = options.fragment_size if options.fragments and options.fragment_size > 0 else len(text)
    at = end = 0
    while at < len(spans):
        start = end
        if spans[at][1] - start > size:
            start = max(end, text.rfind(" ", end, max(end, spans[at][0] - size // 3)) + 1)
        space = text.find(" ", max(start + size, spans[at][1]))
        end = len(text) if space < 0 else space
        pieces = []
        while at < len(spans) and spans[at][0] < end:
            first = max(spans[at][0], start)
            last = spans[at][1]
            if last > first:
                pieces.append(escape(text[start:first]) + options.pre_tag + escape(text[first:last]) + options.post_tag)
                start = last
            at += 1
        end = max(start, end)
        fragment = "".join(pieces) + escape(text[start:end])
        yield len(pieces), fragment.strip() if options.trim or size < len(text) else fragment


def _texts(mapping: Mapping, field: Field, source: Any, scope: str) -> list[str]:
    """Returns the indexed texts of a field. A stored field also has those that `copy_to` adds."""
    if field.is_stored and field.type == "text":
        return field_values(mapping, source, scope, copies=True).get(field.name, [])
    parent = field.name.rpartition(".")[0]
    path = parent if parent in mapping.fields else field.name
    values = values_at({scope: source} if scope else source, path)
    return [text for text in map(as_text, values) if len(text) <= field.ignore_above]


def highlight(
    mapping: Mapping, source: Callable[[bool], Any], scope: str, options: Highlight, size: ResultSize
) -> list[str]:
    """Returns the fragments of one field that have the most matches.

    `source` returns the document at the path `scope`, given whether the field is stored.
    """
    if (field := mapping.fields.get(options.field)) is None:
        return []
    texts = _texts(mapping, field, source(field.is_stored), scope)
    if options.rejects_longer and any(len(text) > options.length_max for text in texts):
        reason = f"The length of [{field.name}] has exceeded [{options.length_max}] - maximum allowed to be analyzed "
        reason += "for highlighting. This maximum can be set by changing [index.highlight.max_analyzed_offset]."
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    fragments: list[tuple[int, str]] = []
    tag_bytes = 0
    for text in until_deadline(texts if options.query != q.NOTHING else []):
        tokens = field.analyzer.tokens(text[: options.length_max]) if field.analyzer else [Token(text, 0, 0, len(text))]
        matches = _matches(options.query, tokens, None if options.any_field else field.key)
        spans = sorted({(token.start, token.end) for token in matches})
        size.require_room(tag_bytes := tag_bytes + len(spans) * (len(options.pre_tag) + len(options.post_tag)))
        fragments += _fragments(text, spans, options)
    if not fragments and texts and options.no_match_size:
        return [(html.escape if options.escape_html else str)(texts[0][: options.no_match_size])]
    best = sorted(range(len(fragments)), key=lambda at: -fragments[at][0])[: options.fragments or None]
    return [fragments[at][1] for at in (best if options.by_score else sorted(best))]
