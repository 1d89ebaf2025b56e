"""Finds the terms of a shard that are similar to a word, by the rules of Lucene's `DirectSpellChecker`."""

from collections.abc import Callable
from functools import lru_cache
from math import ceil

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.engine.interface import Snapshot
from services.search.suggest.messages import Option, Spelling

CACHED_FREQUENCIES_MAX = 65_536
ORDERS: dict[str, Callable[[Option], tuple[float, float, str]]] = {
    "score": lambda option: (-option.score, -option.frequency, option.text),
    "frequency": lambda option: (-option.frequency, -option.score, option.text),
}


class Dictionary:
    """The terms of one snapshot, with caches for one request."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.documents = snapshot.count(q.All())
        self.frequency = lru_cache(CACHED_FREQUENCIES_MAX)(self._frequency)
        self._cached_key_and_prefix = ("", "")
        self._cached_terms: list[tuple[str, int]] = []

    def corrections(self, word: str, rules: Spelling, frequency_above: int = 0) -> list[Option]:
        """Returns the best terms within the edit distance that more than `frequency_above` documents contain."""
        if len(word) < rules.min_word_length:
            return []
        word_frequency = self._frequency(rules.key, word)  # Bypasses the cache, so that the deadline is checked.
        if self._is_spelled_correctly(word_frequency, rules):
            return []
        frequency_above = max(frequency_above, self._frequency_threshold(word_frequency, rules))
        # A term with two edits must keep the first character.
        matchers = [q.Fuzzy("", word, edits, prefix_length=edits - 1) for edits in range(1, rules.max_edits + 1)]
        options = []
        for term in until_deadline(self._candidates(word, rules)):
            edits = next((matcher.distance for matcher in matchers if matcher.matches(term)), None)
            if edits is None:
                continue
            score = 1 - edits / min(len(term), len(word))
            if score < rules.accuracy:
                continue
            # The frequencies in the list of terms include deleted documents, which differ among the replicas.
            frequency = self.frequency(rules.key, term)
            if frequency > frequency_above:
                options.append(Option(term, score, frequency))
        options.sort(key=ORDERS[rules.sort])
        return options[: rules.size]

    def _frequency(self, key: str, term: str) -> int:
        """Returns the number of documents that contain a term."""
        query = q.Term(key, term) if field_kinds.is_text(key) else q.Terms(key, [term])
        return self.snapshot.count(query)

    def _is_spelled_correctly(self, word_frequency: int, rules: Spelling) -> bool:
        if word_frequency > 0 and rules.suggest_mode == "missing":
            return True
        if rules.max_term_freq >= 1:
            return word_frequency > rules.max_term_freq
        return word_frequency > ceil(rules.max_term_freq * self.documents)  # The option is a fraction.

    def _frequency_threshold(self, word_frequency: int, rules: Spelling) -> int:
        """Returns the frequency that a correction must exceed."""
        threshold = int(rules.min_doc_freq)
        if rules.min_doc_freq < 1:  # The option is a fraction.
            threshold = int(rules.min_doc_freq * self.documents) - 1
        if rules.suggest_mode == "popular":
            return max(threshold, word_frequency)
        return threshold

    def _candidates(self, word: str, rules: Spelling) -> list[str]:
        """Returns the other terms with the word's prefix, except those that two cheap tests show to be too distant."""
        edits = rules.max_edits
        word_length = len(word)
        characters = frozenset(word)
        candidates = []
        for term, _ in self._terms(rules.key, word[: rules.prefix_length]):
            if abs(len(term) - word_length) > edits or len(characters.difference(term)) > edits:
                continue
            if term and term != word:
                candidates.append(term)
        return candidates

    def _terms(self, key: str, prefix: str) -> list[tuple[str, int]]:
        """Returns the terms with a prefix. The words of a text often share it, so the last list is cached."""
        if self._cached_key_and_prefix != (key, prefix):
            self._cached_terms = self.snapshot.terms(key, prefix)
            self._cached_key_and_prefix = (key, prefix)
        return self._cached_terms
