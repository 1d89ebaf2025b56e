"""The completion suggester. It reads the keywords with the prefix from the term dictionary, and then few documents."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import takewhile
from operator import eq, itemgetter

import msgspec

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import COUNT_NONE, Snapshot
from services.search.execution.ranking import Ranked
from services.search.mapping.completion import Suggestion, decode_suggestion
from services.search.mapping.fields import NODE
from services.search.plan import Hit
from services.search.suggest.messages import CompletionSuggester, ContextFilter, Entry, Fuzziness, Option

_LAST_CHARACTER = "\U0010ffff"
_decode_all = msgspec.json.Decoder(list[Suggestion]).decode


def fuzzy_ranges(keywords: list[str], prefix: str, rules: Fuzziness) -> Iterator[tuple[int, int, str]]:
    """Yields each range of the sorted keywords that starts with a variant of `prefix`, and that variant.

    All keywords must have the exact part of the prefix. They are traversed as a trie, with one row of the edit
    distance matrix for each character. A row ends with the first column that must exceed the allowed edits.
    """
    exact = prefix[: rules.prefix_length]
    rest = prefix[rules.prefix_length :]
    first_row = [*range(min(len(rest), rules.edits + 1) + 1)]
    pending = [(0, len(keywords), exact, first_row, first_row)]
    while pending:
        check_deadline()
        start, end, path, before, row = pending.pop()
        if row[-1] <= rules.edits:
            yield start, end, path
            continue
        while start < end:
            character = keywords[start][len(path)]
            stop = end
            if character != _LAST_CHARACTER:
                stop = bisect_left(keywords, path + chr(ord(character) + 1), start, end)
            swapped = character + path[-1] if rules.transpositions and len(path) > len(exact) else None
            following = [row[0] + 1]
            for at, own in enumerate(rest[: len(row) - 1]):
                cost = min(row[at] + (own != character), row[at + 1] + 1, following[at] + 1)
                following.append(min(cost, before[at - 1] + 1) if at and rest[at - 1 : at + 1] == swapped else cost)
            if len(row) <= len(rest):
                following.append(rules.edits + 1)
            if character != "\0" and min(following) <= rules.edits:  # A NUL ends the analyzed form.
                pending.append((start, stop, path + character, row, following))
            start = stop


def _matches(snapshot: Snapshot, suggester: CompletionSuggester) -> Iterator[tuple[list[str], int]]:
    """Yields lists of matching keywords, each with its boost: the length of a fuzzy match's common prefix, or 0."""
    rules = suggester.fuzziness
    for prefix in suggester.prefixes:
        is_fuzzy = rules is not None and len(prefix) >= rules.min_length
        terms = snapshot.terms(suggester.key, prefix[: rules.prefix_length] if rules and is_fuzzy else prefix)
        keywords = list(map(itemgetter(0), terms))
        if suggester.pattern is not None:
            keywords = [
                each for each in until_deadline(keywords) if suggester.pattern.matches(each.rpartition("\0")[0])
            ]
        if rules is None or not is_fuzzy:
            yield keywords, len(prefix) if rules else 0
        elif keywords:
            keywords.sort()
            for start, end, variant in fuzzy_ranges(keywords, prefix, rules):
                yield keywords[start:end], sum(takewhile(bool, map(eq, variant, prefix)))


def _accepted(filters: list[ContextFilter], suggestion: Suggestion) -> Iterator[tuple[str, str, float]]:
    """Yields the name, the value and the boost of each context of an input that a filter accepts."""
    for each in until_deadline(filters):
        for value in suggestion.contexts.get(each.name, ()):
            if value.startswith(each.value) if each.is_prefix else value == each.value:
                yield each.name, value, each.boost


def _candidates(snapshot: Snapshot, suggester: CompletionSuggester) -> list[tuple[float, str, str]]:
    """Returns the negated score, the text and the keyword of each matching input, best first."""
    found = []
    for keywords, boost in _matches(snapshot, suggester):
        suggestions = _decode_all("[" + ",".join([each.rpartition("\0")[2] for each in keywords]) + "]")
        for keyword, suggestion in zip(keywords, suggestions, strict=True):
            factor: float = boost
            if suggester.contexts:
                if not (boosts := [each for _, _, each in _accepted(suggester.contexts, suggestion)]):
                    continue
                factor += max(boosts)
            found.append((-(suggestion.weight * factor or suggestion.weight or factor), suggestion.text, keyword))
    found.sort()
    return found


def complete(snapshot: Snapshot, suggester: CompletionSuggester, fetch: Callable[[list[Ranked]], list[Hit]]) -> Entry:
    """Returns the best input of each of the best documents."""
    chosen: dict[q.Value, tuple[str, str, Ranked]] = {}
    texts = set()
    for negated, text, keyword in _candidates(snapshot, suggester):
        if len(chosen) == suggester.size:
            break
        # The dictionary also has the keywords of deleted documents.
        for node, address in snapshot.top_by(
            q.Terms(suggester.key, [keyword]), NODE, False, suggester.size, COUNT_NONE
        )[1]:
            if node not in chosen and text not in texts and len(chosen) < suggester.size:
                chosen[node] = (text, keyword, Ranked([], float(-negated), address))
                if suggester.skip_duplicates:
                    texts.add(text)
    options = []
    for (text, keyword, match), hit in zip(chosen.values(), fetch([each[2] for each in chosen.values()]), strict=True):
        contexts: dict[str, set[str]] = {}
        accepted = sorted(_accepted(suggester.contexts, decode_suggestion(keyword)[1]), key=lambda each: -each[2])
        for name, value, _ in accepted[: 1 if suggester.skip_duplicates else None]:
            contexts.setdefault(name, set()).add(value)
        head = {"text": text} | (
            {"contexts": {name: sorted(own) for name, own in contexts.items()}} if contexts else {}
        )
        options.append(Option(text, match.score or 0.0, hit=msgspec.json.encode(head)[:-1] + b"," + hit.json[1:]))
    return Entry(options)
