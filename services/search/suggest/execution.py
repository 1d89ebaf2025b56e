"""Runs the suggesters on one shard, and merges the results of several shards."""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.engine.deadline import until_deadline
from services.search.engine.interface import Snapshot
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping
from services.search.plan import Hit
from services.search.result_size import ITEM_BYTES, ResultSize
from services.search.suggest.completions import complete
from services.search.suggest.messages import (
    CompletionSuggester,
    Entry,
    Option,
    PhraseSuggester,
    Suggester,
    TermSuggester,
)
from services.search.suggest.phrases import suggest_phrases
from services.search.suggest.spelling import ORDERS, Dictionary


def run_suggesters(
    snapshot: Snapshot,
    mapping: Mapping,
    suggesters: list[Suggester],
    fetch: Callable[[list[Ranked]], list[Hit]],
    size: ResultSize,
) -> dict[str, list[Entry]]:
    """Returns the entries of each suggester. `fetch` encodes the documents of completions."""
    dictionary = Dictionary(snapshot)
    results: dict[str, list[Entry]] = {}
    for suggester in until_deadline(suggesters):
        if isinstance(suggester, TermSuggester):
            entries = []
            for word, _, _ in suggester.words:
                entry = Entry(dictionary.corrections(word, suggester.spelling))
                size.add(_entry_bytes(entry))
                entries.append(entry)
        else:
            if isinstance(suggester, PhraseSuggester):
                entry = suggest_phrases(dictionary, mapping, suggester)
            else:
                entry = complete(snapshot, suggester, fetch)
            size.add(_entry_bytes(entry))
            entries = [entry]
        results[suggester.name] = entries
    return results


def _entry_bytes(entry: Entry) -> int:
    """Returns the size of an entry without the documents of completions, which `fetch` counts."""
    return ITEM_BYTES + sum(ITEM_BYTES + len(option.text) + len(option.highlighted) for option in entry.options)


def merge_suggestions(
    suggesters: list[Suggester], shards: list[dict[str, list[Entry]]], *, typed_keys: bool
) -> dict[str, Any]:
    """Returns the `suggest` object of a response. Pass the results in a fixed order of the shards."""
    response = {}
    for suggester in suggesters:
        key = suggester.name
        if typed_keys:
            key = f"{suggester.__struct_config__.tag}#{key}"
        response[key] = _merge_entries(suggester, [shard.get(suggester.name, []) for shard in shards])
    return response


def _merge_entries(suggester: Suggester, entries_by_shard: list[list[Entry]]) -> list[dict[str, Any]]:
    """Returns one entry for each word of a term suggester, or for the whole text of another suggester."""
    spans = _spans(suggester)
    # Indexes with different analyzers can split the text differently.
    comparable = [entries for entries in entries_by_shard if len(entries) == len(spans)]
    merged = []
    for number, (text, offset, length) in enumerate(spans):
        options = _merge_options(suggester, [entries[number] for entries in comparable])
        merged.append({"text": text, "offset": offset, "length": length, "options": options})
    return merged


def _spans(suggester: Suggester) -> list[tuple[str, int, int]]:
    """Returns the text, the offset and the length of each entry."""
    if isinstance(suggester, TermSuggester):
        return suggester.words
    return [(suggester.text, 0, len(suggester.text))]


def _merge_options(suggester: Suggester, entries: list[Entry]) -> list[Any]:
    cutoff = max((entry.cutoff for entry in entries), default=0.0)
    options: list[Option] = []
    for entry in entries:
        options.extend(option for option in entry.options if option.score > cutoff)
    options.sort(key=ORDERS["score"])
    keeps_duplicates = isinstance(suggester, CompletionSuggester) and not suggester.skip_duplicates
    if not keeps_duplicates:
        order = suggester.spelling.sort if isinstance(suggester, TermSuggester) else "score"
        options = sorted(_distinct(options), key=ORDERS[order])
    return [_render(option) for option in options[: suggester.size]]


def _distinct(options: list[Option]) -> list[Option]:
    """Returns the first option with each text. Its frequency is the sum for all shards."""
    options_by_text: dict[str, Option] = {}
    for option in options:
        if (first := options_by_text.get(option.text)) is None:
            options_by_text[option.text] = option
        else:
            options_by_text[option.text] = replace(first, frequency=first.frequency + option.frequency)
    return list(options_by_text.values())


def _render(option: Option) -> Any:
    if option.hit:
        return msgspec.Raw(option.hit)
    rendered: dict[str, Any] = {"text": option.text, "score": option.score}
    if option.frequency:
        rendered["freq"] = option.frequency
    if option.highlighted:
        rendered["highlighted"] = option.highlighted
    return rendered
