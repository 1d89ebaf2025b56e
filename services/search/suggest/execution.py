"""Runs the suggesters on one shard, and merges the results of several shards."""

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.engine.interface import Snapshot
from services.search.execution.ranking import Ranked
from services.search.mapping.mapping import Mapping
from services.search.plan import Hit
from services.search.result_size import ITEM_BYTES, ResultSize
from services.search.suggest.completions import complete
from services.search.suggest.messages import Entry, Option, PhraseSuggester, Suggester, TermSuggester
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
    for each in suggesters:
        if isinstance(each, TermSuggester):
            results[each.name] = []
            for word, _, _ in each.words:
                options = dictionary.corrections(word, each.spelling)
                size.add(len(options) * (ITEM_BYTES + len(word)))
                results[each.name].append(Entry(options))
        elif isinstance(each, PhraseSuggester):
            results[each.name] = [suggest_phrases(dictionary, mapping, each)]
        else:
            results[each.name] = [complete(snapshot, each, fetch)]
    return results


def merge_suggestions(
    suggesters: list[Suggester], shards: list[dict[str, list[Entry]]], *, typed_keys: bool
) -> dict[str, Any]:
    """Returns the `suggest` object of a response. Pass the results in a fixed order of the shards."""
    response = {}
    for each in suggesters:
        spans = each.words if isinstance(each, TermSuggester) else [(each.text, 0, len(each.text))]
        # Indexes with different analyzers can split the text differently.
        results = [own for shard in shards if len(own := shard.get(each.name, [])) == len(spans)]
        response[f"{each.__struct_config__.tag}#{each.name}" if typed_keys else each.name] = [
            {"text": text, "offset": offset, "length": length, "options": _merge(each, [own[at] for own in results])}
            for at, (text, offset, length) in enumerate(spans)
        ]
    return response


def _merge(suggester: Suggester, entries: list[Entry]) -> list[Any]:
    cutoff = max((entry.cutoff for entry in entries), default=0.0)
    options = [option for entry in entries for option in entry.options if option.score > cutoff]
    options.sort(key=ORDERS["score"])
    if not isinstance(suggester, TermSuggester | PhraseSuggester) and not suggester.skip_duplicates:
        return [msgspec.Raw(option.hit) for option in options[: suggester.size]]
    distinct: dict[str, Option] = {}
    for option in options:
        if (best := distinct.setdefault(option.text, option)) is not option:
            distinct[option.text] = replace(best, frequency=best.frequency + option.frequency)
    order = suggester.spelling.sort if isinstance(suggester, TermSuggester) else "score"
    return [_render(option) for option in sorted(distinct.values(), key=ORDERS[order])[: suggester.size]]


def _render(option: Option) -> Any:
    if option.hit:
        return msgspec.Raw(option.hit)
    optional = {"freq": option.frequency, "highlighted": option.highlighted}
    return {"text": option.text, "score": option.score} | {key: value for key, value in optional.items() if value}
