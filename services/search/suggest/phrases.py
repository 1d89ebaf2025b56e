"""The phrase suggester: a noisy channel model whose language model is the shingles of a field.

The index has no total term frequencies. Document frequencies replace them, and a sample gives the size of the field.
"""

from heapq import nlargest
from itertools import groupby
from math import exp, log, log10

from services.search.engine import query as q
from services.search.engine.interface import COUNT_ALL
from services.search.mapping.documents import decode_stored, field_values
from services.search.mapping.fields import MARKS, NODE, Field
from services.search.mapping.mapping import Mapping
from services.search.suggest.messages import Entry, Option, PhraseSuggester
from services.search.suggest.spelling import Dictionary
from structures.json_values import decode_json_value

SAMPLE_DOCUMENTS = 32
SAMPLE_BYTES = 16 << 10
BEAM_WIDTH = 100
"""The number of partial phrases that are extended, for each number of corrected words."""
CANDIDATES_MAX = 32
"""The limit on the replacements of one word from all generators."""


def _estimate_size(dictionary: Dictionary, mapping: Mapping, field: Field) -> float:
    """Estimates the number of terms in all values of a field, with repetitions."""
    query = q.Terms(MARKS, [f"has:{field.key}"]) if field.type == "text" else q.Range(field.key)
    total, first = dictionary.snapshot.top_by(query, NODE, False, SAMPLE_DOCUMENTS, COUNT_ALL)
    if field.type != "text" or field.analyzer is None:
        return total
    counts = []
    size = 0
    for stored in map(decode_stored, dictionary.snapshot.stored(address for _, address in first)):
        source = decode_json_value(stored.document.source)
        texts = field_values(mapping, source, field.scope, copies=True).get(field.name, ())
        counts.append(sum(len(field.analyzer.terms(text)) for text in texts))
        if (size := size + len(stored.document.source)) > SAMPLE_BYTES:
            break
    return total * sum(counts) / max(1, len(counts))


class _LanguageModel:
    """Estimates the probability of a word after the words before it."""

    def __init__(self, dictionary: Dictionary, key: str, size: float, suggester: PhraseSuggester) -> None:
        self._dictionary = dictionary
        self._key = key
        self._size = size
        self._suggester = suggester

    def _count(self, words: tuple[str, ...]) -> int:
        return self._dictionary.frequency(self._key, self._suggester.separator.join(words))

    def probability(self, words: tuple[str, ...]) -> float:
        """Returns the probability of the last of one to three words."""
        alpha = self._suggester.alpha
        distinct = self._dictionary.documents
        if alpha is not None:
            context = self._count(words[:-1]) if len(words) > 1 else self._size
            return (alpha + self._count(words)) / (context + alpha * distinct)
        unigram = (1 + self._count(words[-1:])) / (self._size + distinct)
        if len(words) == 1:
            return unigram
        if not (pairs := self._count(words[-2:])):
            return self._suggester.discount * unigram
        bigram = pairs / max(1, self._count(words[-2:-1]))
        if len(words) == 2:
            return bigram
        return self._count(words) / pairs or self._suggester.discount * bigram


def _replacements(dictionary: Dictionary, suggester: PhraseSuggester, word: str) -> dict[str, float]:
    """Returns the replacements of a word with their similarity. Those of a known word must be much more frequent."""
    found: dict[str, float] = {}
    for rules in suggester.generators:
        own = 0 if rules.suggest_mode == "always" else dictionary.frequency(rules.key, word)
        for option in dictionary.corrections(word, rules, int(own * log(own, 5) + 1.5) if own else 0):
            if option.score > 0:
                found.setdefault(option.text, option.score)
    return dict(nlargest(CANDIDATES_MAX, found.items(), key=lambda item: item[1]))


def _highlight(path: tuple[str, ...], words: list[str], tags: tuple[str, str]) -> str:
    """Returns a phrase with tags around each run of corrected words."""
    runs = groupby(zip(path, words, strict=True), lambda pair: pair[0] != pair[1])
    return " ".join(" ".join(new for new, _ in run).join(tags if differs else ("", "")) for differs, run in runs)


def suggest_phrases(dictionary: Dictionary, mapping: Mapping, suggester: PhraseSuggester) -> Entry:
    """Returns the most probable corrections that are more probable than the text itself, by the given confidence."""
    field = mapping.fields.get(suggester.field)
    words = suggester.words
    if field is None or not words or not (size := _estimate_size(dictionary, mapping, field)):
        return Entry([])
    model = _LanguageModel(dictionary, field.key, size, suggester)
    beams: dict[int, list[tuple[float, tuple[str, ...]]]] = {0: [(0.0, ())]}
    for word in words:
        choices = {word: suggester.real_word_error_likelihood} | _replacements(dictionary, suggester, word)
        extended: dict[int, list[tuple[float, tuple[str, ...]]]] = {}
        for errors, beam in beams.items():
            for choice, likelihood in choices.items():
                if (total := errors + (choice != word)) <= suggester.errors_max:
                    for score, path in beam:
                        longer = (*path, choice)
                        step = log10(likelihood * model.probability(longer[-suggester.gram_size :]))
                        extended.setdefault(total, []).append((score + step, longer))
        beams = {errors: nlargest(BEAM_WIDTH, beam) for errors, beam in extended.items()}
    # OpenSearch adds decimal logarithms and then applies the natural exponential function.
    cutoff = exp(beams[0][0][0]) * suggester.confidence
    options = []
    for score, path in sorted((-score, path) for beam in beams.values() for score, path in beam)[
        : suggester.shard_size
    ]:
        highlighted = _highlight(path, words, suggester.tags) if suggester.tags else ""
        options.append(Option(" ".join(path), exp(-score), highlighted=highlighted))
    return Entry(options, cutoff)
