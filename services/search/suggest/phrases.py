"""The phrase suggester: a noisy channel model whose language model is the shingles of a field.

The index has no total term frequencies. Document frequencies replace them, and a sample gives the size of the field.
"""

from heapq import nlargest
from itertools import chain, groupby
from math import exp, log, log10
from typing import TypeAlias

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline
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

_Phrase: TypeAlias = tuple[str, ...]
_Beam: TypeAlias = list[tuple[float, _Phrase]]
"""The most probable partial phrases, each after the decimal logarithm of its probability."""


def suggest_phrases(dictionary: Dictionary, mapping: Mapping, suggester: PhraseSuggester) -> Entry:
    """Returns the most probable corrections that are more probable than the text itself, by the given confidence."""
    field = mapping.fields.get(suggester.field)
    if field is None or not suggester.words:
        return Entry([])
    term_count = _estimate_term_count(dictionary, mapping, field)
    if term_count == 0:
        return Entry([])
    model = _LanguageModel(dictionary, field.key, term_count, suggester)
    beams_by_errors: dict[int, _Beam] = {0: [(0.0, ())]}
    for word in suggester.words:
        likelihoods = {word: suggester.real_word_error_likelihood} | _replacements(dictionary, suggester, word)
        beams_by_errors = _extend(beams_by_errors, word, likelihoods, model, suggester)

    # OpenSearch adds decimal logarithms and then applies the natural exponential function.
    [(uncorrected_score, _)] = beams_by_errors[0]
    cutoff = exp(uncorrected_score) * suggester.confidence
    ranked = sorted((-score, phrase) for score, phrase in chain.from_iterable(beams_by_errors.values()))
    options = []
    for negated_score, phrase in ranked[: suggester.shard_size]:
        highlighted = _highlight(phrase, suggester.words, suggester.tags) if suggester.tags else ""
        options.append(Option(" ".join(phrase), exp(-negated_score), highlighted=highlighted))
    return Entry(options, cutoff)


def _estimate_term_count(dictionary: Dictionary, mapping: Mapping, field: Field) -> float:
    """Estimates the number of terms in all values of a field, with repetitions."""
    snapshot = dictionary.snapshot
    has_value = q.Terms(MARKS, [f"has:{field.key}"]) if field.type == "text" else q.Range(field.key)
    document_count, sample = snapshot.top_by(has_value, NODE, False, SAMPLE_DOCUMENTS, COUNT_ALL)
    if field.type != "text" or field.analyzer is None:
        return document_count
    term_counts = []
    sampled_bytes = 0
    for stored in snapshot.stored(address for _, address in sample):
        source = decode_stored(stored).document.source
        values = field_values(mapping, decode_json_value(source), field.scope, copies=True)
        texts = values.get(field.name, ())
        term_counts.append(sum(len(field.analyzer.terms(text)) for text in texts))
        sampled_bytes += len(source)
        if sampled_bytes > SAMPLE_BYTES:
            break
    return document_count * sum(term_counts) / max(1, len(term_counts))


class _LanguageModel:
    """Estimates the probability of a word after the words before it."""

    def __init__(self, dictionary: Dictionary, key: str, term_count: float, suggester: PhraseSuggester) -> None:
        self._dictionary = dictionary
        self._key = key
        self._term_count = term_count
        self._suggester = suggester
        self._vocabulary_size = dictionary.documents
        """The number of documents stands in for the number of distinct terms."""

    def probability(self, words: _Phrase) -> float:
        """Returns the probability of the last of one to three words."""
        alpha = self._suggester.alpha
        if alpha is None:
            return self._stupid_backoff(words)
        context_count = self._count(words[:-1]) if len(words) > 1 else self._term_count
        return (alpha + self._count(words)) / (context_count + alpha * self._vocabulary_size)

    def _stupid_backoff(self, words: _Phrase) -> float:
        """Returns the probability of the longest shingle that occurs, discounted if it has fewer words."""
        discount = self._suggester.discount
        unigram = (1 + self._count(words[-1:])) / (self._term_count + self._vocabulary_size)
        if len(words) == 1:
            return unigram
        pair_count = self._count(words[-2:])
        if pair_count == 0:
            return discount * unigram
        bigram = pair_count / max(1, self._count(words[-2:-1]))
        if len(words) == 2:
            return bigram
        triple_count = self._count(words)
        if triple_count == 0:
            return discount * bigram
        return triple_count / pair_count

    def _count(self, words: _Phrase) -> int:
        return self._dictionary.frequency(self._key, self._suggester.separator.join(words))


def _extend(
    beams_by_errors: dict[int, _Beam],
    word: str,
    likelihoods: dict[str, float],
    model: _LanguageModel,
    suggester: PhraseSuggester,
) -> dict[int, _Beam]:
    """Returns the best phrases that continue with `word` or with one of its replacements in `likelihoods`."""
    extended: dict[int, _Beam] = {}
    for errors, beam in beams_by_errors.items():
        for choice, likelihood in likelihoods.items():
            check_deadline()
            new_errors = errors if choice == word else errors + 1
            if new_errors > suggester.errors_max:
                continue
            new_beam = extended.setdefault(new_errors, [])
            for score, phrase in beam:
                longer = (*phrase, choice)
                probability = likelihood * model.probability(longer[-suggester.gram_size :])
                new_beam.append((score + log10(probability), longer))
    return {errors: nlargest(BEAM_WIDTH, beam) for errors, beam in extended.items()}


def _replacements(dictionary: Dictionary, suggester: PhraseSuggester, word: str) -> dict[str, float]:
    """Returns the replacements of a word with their similarity. Those of a known word must be much more frequent."""
    similarities: dict[str, float] = {}
    for rules in suggester.generators:
        frequency = 0 if rules.suggest_mode == "always" else dictionary.frequency(rules.key, word)
        for option in dictionary.corrections(word, rules, _threshold_frequency(frequency)):
            if option.score > 0:
                similarities.setdefault(option.text, option.score)
    return similarities


def _threshold_frequency(word_frequency: int) -> int:
    """Returns the frequency that a replacement must exceed, by the formula of OpenSearch's direct generator."""
    if word_frequency == 0:
        return 0
    return int(word_frequency * log(word_frequency, 5) + 1.5)


def _highlight(phrase: _Phrase, original: list[str], tags: tuple[str, str]) -> str:
    """Returns a phrase with tags around each run of corrected words."""
    pre_tag, post_tag = tags
    parts = []
    for is_corrected, positions in groupby(range(len(phrase)), lambda position: phrase[position] != original[position]):
        text = " ".join(phrase[position] for position in positions)
        parts.append(pre_tag + text + post_tag if is_corrected else text)
    return " ".join(parts)
