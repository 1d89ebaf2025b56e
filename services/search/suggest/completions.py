"""The completion suggester. It reads the keywords with the prefix from the term dictionary, and then few documents.

A keyword consists of the analyzed form of an input, `END_OF_FORM`, and a `Suggestion` in JSON.
"""

from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import Any

import msgspec
from msgspec import Struct

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.engine.interface import COUNT_NONE, Snapshot
from services.search.execution.ranking import Ranked
from services.search.mapping.completion import Suggestion, decode_suggestion
from services.search.mapping.fields import NODE
from services.search.plan import Hit
from services.search.suggest.fuzzy_prefixes import fuzzy_ranges
from services.search.suggest.messages import END_OF_FORM, CompletionSuggester, ContextFilter, Entry, Option

_decode_suggestions = msgspec.json.Decoder(list[Suggestion]).decode


class _Choice(Struct, frozen=True):
    """A document with its best input."""

    text: str
    keyword: str
    document: Ranked


def complete(snapshot: Snapshot, suggester: CompletionSuggester, fetch: Callable[[list[Ranked]], list[Hit]]) -> Entry:
    """Returns the best input of each of the best documents."""
    choices = _choose_documents(snapshot, suggester)
    hits = fetch([choice.document for choice in choices])
    options = []
    for choice, hit in zip(choices, hits, strict=True):
        details: dict[str, Any] = {"text": choice.text}
        if contexts := _matched_contexts(suggester, choice.keyword):
            details["contexts"] = contexts
        # The option is one JSON object with the members of both.
        encoded = msgspec.json.encode(details).removesuffix(b"}") + b"," + hit.json.removeprefix(b"{")
        options.append(Option(choice.text, choice.document.score or 0.0, hit=encoded))
    return Entry(options)


def _choose_documents(snapshot: Snapshot, suggester: CompletionSuggester) -> list[_Choice]:
    choices_by_node: dict[q.Value, _Choice] = {}
    skipped_texts = set()
    for negated_score, text, keyword in _candidates(snapshot, suggester):
        # The dictionary also has the keywords of deleted documents, so there may be no document.
        _, documents = snapshot.top_by(q.Terms(suggester.key, [keyword]), NODE, False, suggester.size, COUNT_NONE)
        for node, address in documents:
            if node in choices_by_node or text in skipped_texts:
                continue
            choices_by_node[node] = _Choice(text, keyword, Ranked([], float(-negated_score), address))
            if len(choices_by_node) == suggester.size:
                return list(choices_by_node.values())
            if suggester.skip_duplicates:
                skipped_texts.add(text)
    return list(choices_by_node.values())


def _candidates(snapshot: Snapshot, suggester: CompletionSuggester) -> list[tuple[float, str, str]]:
    """Returns the negated score, the text and the keyword of each matching input, best first.

    A short prefix can match most inputs, and tuples are the fastest to build and to sort.
    """
    candidates = []
    for keywords, prefix_boost in _matching_keywords(snapshot, suggester):
        encoded = [keyword.rpartition(END_OF_FORM)[2] for keyword in keywords]
        suggestions = _decode_suggestions("[" + ",".join(encoded) + "]")
        for keyword, suggestion in zip(keywords, suggestions, strict=True):
            boost: float = prefix_boost
            if suggester.contexts:
                context_boosts = [accepting.boost for accepting, _ in _accepted(suggester.contexts, suggestion)]
                if not context_boosts:
                    continue
                boost += max(context_boosts)
            # As in Lucene, a weight or a boost of 0 leaves the other as the score.
            weight = suggestion.weight
            score = weight * boost if weight and boost else weight + boost
            candidates.append((-score, suggestion.text, keyword))
    candidates.sort()
    return candidates


def _matching_keywords(snapshot: Snapshot, suggester: CompletionSuggester) -> Iterator[tuple[list[str], int]]:
    """Yields lists of matching keywords, each with its boost: the length of a fuzzy match's common prefix, or 0."""
    fuzziness = suggester.fuzziness
    for prefix in suggester.prefixes:
        if fuzziness is None:
            yield _keywords(snapshot, suggester, prefix), 0
        elif len(prefix) < fuzziness.min_length:
            yield _keywords(snapshot, suggester, prefix), len(prefix)
        elif keywords := _keywords(snapshot, suggester, prefix[: fuzziness.prefix_length]):
            keywords.sort()
            for start, end, variant in fuzzy_ranges(keywords, prefix, fuzziness):
                yield keywords[start:end], _common_prefix_length(variant, prefix)


def _common_prefix_length(first: str, second: str) -> int:
    length = min(len(first), len(second))
    for position in range(length):
        if first[position] != second[position]:
            return position
    return length


def _keywords(snapshot: Snapshot, suggester: CompletionSuggester, prefix: str) -> list[str]:
    """Returns the keywords that have a prefix, and that match the suggester's pattern if it has one."""
    keywords = list(map(itemgetter(0), snapshot.terms(suggester.key, prefix)))
    if suggester.pattern is None:
        return keywords
    matching = []
    for keyword in until_deadline(keywords):
        analyzed_form = keyword.rpartition(END_OF_FORM)[0]
        if suggester.pattern.matches(analyzed_form):
            matching.append(keyword)
    return matching


def _accepted(filters: list[ContextFilter], suggestion: Suggestion) -> Iterator[tuple[ContextFilter, str]]:
    """Yields each filter with each context value of an input that it accepts."""
    for context_filter in until_deadline(filters):
        for value in suggestion.contexts.get(context_filter.name, ()):
            if value == context_filter.value or (context_filter.is_prefix and value.startswith(context_filter.value)):
                yield context_filter, value


def _matched_contexts(suggester: CompletionSuggester, keyword: str) -> dict[str, list[str]]:
    """Returns the accepted values of an input by the name of their context, starting with the highest boost."""
    _, suggestion = decode_suggestion(keyword)
    accepted = sorted(_accepted(suggester.contexts, suggestion), key=lambda match: -match[0].boost)
    if suggester.skip_duplicates:
        accepted = accepted[:1]
    values_by_name: dict[str, set[str]] = {}
    for context_filter, value in accepted:
        values_by_name.setdefault(context_filter.name, set()).add(value)
    return {name: sorted(values) for name, values in values_by_name.items()}
