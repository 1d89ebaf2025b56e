"""Finds the terms of a shard that are similar to a word, by the rules of Lucene's `DirectSpellChecker`."""

from collections.abc import Callable
from functools import lru_cache
from math import ceil

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.engine.interface import Snapshot
from services.search.suggest.messages import Option, Spelling

WORD_LENGTH_MAX = 255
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
        self._last_terms: tuple[str, str, list[tuple[str, int]]] = ("", "", [])

    def _frequency(self, key: str, term: str) -> int:
        """Returns the number of documents that contain a term."""
        return self.snapshot.count(q.Term(key, term) if key[0] == "t" else q.Terms(key, [term]))

    def _terms(self, key: str, prefix: str) -> list[tuple[str, int]]:
        if self._last_terms[:2] != (key, prefix):
            self._last_terms = (key, prefix, self.snapshot.terms(key, prefix))
        return self._last_terms[2]

    def corrections(self, word: str, rules: Spelling, frequency_above: int = 0) -> list[Option]:
        """Returns the best terms within the edit distance that more than `frequency_above` documents contain."""
        if not rules.min_word_length <= len(word) <= WORD_LENGTH_MAX:
            return []
        own = self._frequency(rules.key, word)  # Bypasses the cache, so that the snapshot checks the deadline.
        own_max = rules.max_term_freq if rules.max_term_freq >= 1 else ceil(rules.max_term_freq * self.documents)
        if own > own_max or (own and rules.suggest_mode == "missing"):
            return []
        threshold = int(rules.min_doc_freq) if rules.min_doc_freq >= 1 else int(rules.min_doc_freq * self.documents) - 1
        frequency_above = max(frequency_above, threshold, own if rules.suggest_mode == "popular" else 0)
        # Two edits always keep the first character.
        matchers = [q.Fuzzy("", word, edits, edits - 1) for edits in range(1, rules.max_edits + 1)]
        absent = frozenset(word).difference
        edits_max = rules.max_edits
        length = len(word)
        candidates = [
            term
            for term, _ in self._terms(rules.key, word[: rules.prefix_length])
            if abs(len(term) - length) <= edits_max and len(absent(term)) <= edits_max and term and term != word
        ]
        options = []
        for term in until_deadline(candidates):
            if edits := next((each.distance for each in matchers if each.matches(term)), 0):
                score = 1 - edits / min(len(term), length)
                # The dictionary's frequencies include deleted documents, which differ among the replicas.
                if score >= rules.accuracy and (frequency := self.frequency(rules.key, term)) > frequency_above:
                    options.append(Option(term, score, frequency))
        return sorted(options, key=ORDERS[rules.sort])[: rules.size]
