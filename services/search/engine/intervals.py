"""Finds the intervals of a text that satisfy a rule.

An `intervals` query uses minimal intervals, as Lucene does: an interval that contains another one is dropped. Span
queries keep them.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, chain, product
from operator import attrgetter
from typing import NamedTuple, TypeAlias

from services.search.engine import memory
from services.search.engine import query as q
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import QueryFailed

Positions: TypeAlias = dict[str, list[int]]
"""The ascending positions of each term of a text."""
INTERVAL_BYTES = 50
"""The memory that is counted for each interval that a rule produces. Not all of them exist at the same time."""
_START = attrgetter("start")


class Interval(NamedTuple):
    """The positions from `start` to `end`, both inclusive. The parts of the interval occupy `covered` positions."""

    start: int
    end: int
    covered: int

    @property
    def gaps(self) -> int:
        return self.end - self.start + 1 - self.covered


def has_phrase(phrase: q.Phrase, positions: Positions) -> bool:
    """Returns whether the terms have distinct occurrences whose shifts differ by at most the slop.

    The shift of an occurrence is its position in the text minus the offset of its term in the phrase.
    """
    occurrences = [positions.get(term, []) for _, term in phrase.terms]
    last_offset, last_term = phrase.terms[-1]
    if phrase.prefix:
        completions = [positions[term] for term in positions if term.startswith(last_term)]
        occurrences[-1] = sorted(chain.from_iterable(completions))
    # Each pass takes the earliest occurrences from `least_shift` on, and moves that bound if they are too far apart.
    least_shift = -last_offset
    while True:
        check_deadline()
        last_used: dict[str, int] = {}
        greatest_shift = least_shift
        for (offset, term), candidates in zip(phrase.terms, occurrences, strict=True):
            first_unused = last_used.get(term, -1) + 1  # A repeated term needs another occurrence.
            earliest = max(least_shift + offset, first_unused)
            index = bisect_left(candidates, earliest)
            if index == len(candidates):
                return False
            last_used[term] = candidates[index]
            greatest_shift = max(greatest_shift, candidates[index] - offset)
        if greatest_shift - least_shift <= phrase.slop:
            return True
        least_shift = greatest_shift - phrase.slop


def shortest_length(rule: q.Rule) -> int:
    """Returns the number of positions of a match without gaps."""
    if isinstance(rule, q.Occurrence):
        return 1 + rule.skipped
    if isinstance(rule, q.Relation):
        return shortest_length(rule.source)
    lengths = map(shortest_length, rule.rules)
    return min(lengths) if isinstance(rule, q.Choice) else sum(lengths)


class IntervalFinder:
    """Applies rules to one text. Raises QueryFailed if their intervals take too much memory."""

    def __init__(self, positions: Positions, *, minimizes: bool) -> None:
        self._positions = positions
        self._minimizes = minimizes
        self._intervals_left = memory.items_max(INTERVAL_BYTES)

    def find(self, rule: q.Rule) -> list[Interval]:
        """Returns the matches of a rule."""
        return self._merged(chain.from_iterable(self._alternatives(rule)))

    def _count(self, intervals: list[Interval]) -> None:
        check_deadline()
        self._intervals_left -= 1 + len(intervals)  # An empty list takes memory too.
        if self._intervals_left < 0:
            raise QueryFailed("a query on positions finds too many intervals in one text; use fewer or rarer terms")

    def _merged(self, intervals: Iterable[Interval]) -> list[Interval]:
        return _minimal(intervals) if self._minimizes else sorted(intervals)

    def _alternatives(self, rule: q.Rule) -> list[list[Interval]]:
        """Returns the matches for each choice. Merging them early would drop a longer one that leaves a smaller gap."""
        if isinstance(rule, q.Occurrence):
            return [self._occurrences(rule)]
        if isinstance(rule, q.Choice):
            return self._choice(rule)
        if isinstance(rule, q.Relation):
            return self._relation(rule)
        combinations = product(*self._part_alternatives(rule))
        return [self._sequence(rule, list(parts)) for parts in combinations]

    def _occurrences(self, rule: q.Occurrence) -> list[Interval]:
        if isinstance(rule.terms, q.Terms):
            terms: Iterable[str] = map(str, rule.terms.values)
        else:
            terms = filter(rule.terms.matches, until_deadline(self._positions))
        ends: set[int] = set()
        for term in terms:
            ends.update(self._positions.get(term, ()))
        extents = [Interval(max(0, end - rule.skipped), end, 0) for end in sorted(ends)]
        intervals = _without_gaps(extents)
        self._count(intervals)
        return intervals

    def _choice(self, rule: q.Choice) -> list[list[Interval]]:
        """Merges only the intervals of a single position, because none of them can contain another."""
        single: list[Interval] = []
        longer = []
        for choice in rule.rules:
            for intervals in self._alternatives(choice):
                single += [interval for interval in intervals if interval.start == interval.end]
                longer.append([interval for interval in intervals if interval.start < interval.end])
        alternatives = [self._merged(single), *longer]
        return [intervals for intervals in alternatives if intervals]

    def _relation(self, rule: q.Relation) -> list[list[Interval]]:
        relation = rule.relation.removeprefix("not_")
        is_negated = relation != rule.relation
        other_alternatives = self._alternatives(rule.other)

        def is_accepted(interval: Interval) -> bool:
            is_related = any(_is_related(relation, interval, others) for others in other_alternatives)
            return is_related != is_negated

        source_alternatives = self._alternatives(rule.source)
        return [list(filter(is_accepted, sources)) for sources in until_deadline(source_alternatives)]

    def _part_alternatives(self, rule: q.Sequence) -> list[list[list[Interval]]]:
        """Returns the alternatives that have matches, for each part of a sequence."""
        # Equal rules must match different intervals. Without an order, they are therefore joined into one part.
        joins_equal_rules = self._minimizes and not rule.is_ordered
        by_part = []
        for number, part in enumerate(until_deadline(rule.rules)):
            if joins_equal_rules and part in rule.rules[:number]:
                continue
            copies = rule.rules.count(part) if joins_equal_rules else 1
            if copies == 1:
                alternatives = [_without_gaps(intervals) for intervals in self._alternatives(part)]
            else:
                matches = _without_gaps(self.find(part))
                alternatives = [_repeated(matches, copies)]
            by_part.append([intervals for intervals in alternatives if intervals])
        return by_part

    def _sequence(self, rule: q.Sequence, parts: list[list[Interval]]) -> list[Interval]:
        intervals = self._merged(_ordered(parts) if rule.is_ordered else _unordered(parts))
        if rule.gaps_max >= 0:
            intervals = [interval for interval in intervals if interval.gaps <= rule.gaps_max]
        self._count(intervals)
        return intervals


def _without_gaps(intervals: list[Interval]) -> list[Interval]:
    """Returns intervals whose own gaps do not count for an enclosing interval."""
    return [Interval(start, end, end - start + 1) for start, end, _ in intervals]


def _minimal(intervals: Iterable[Interval]) -> list[Interval]:
    """Returns the intervals that contain no other one. Both their starts and their ends ascend."""
    minimal: list[Interval] = []
    for interval in sorted(intervals, key=lambda interval: (interval.end, -interval.start)):
        if not minimal or interval.start > minimal[-1].start:
            minimal.append(interval)
    return minimal


def _ordered(parts: list[list[Interval]]) -> Iterator[Interval]:
    """Extends each interval of the first part by the next interval of each further part."""
    for first in parts[0]:
        end = first.end
        covered = first.covered
        for part in parts[1:]:
            index = bisect_left(part, (end + 1,))  # The first interval that starts after `end`.
            if index == len(part):
                break
            end = part[index].end
            covered += part[index].covered
        else:
            yield Interval(first.start, end, covered)


def _unordered(parts: list[list[Interval]]) -> Iterator[Interval]:
    """Yields the extent of one interval of each part, and advances the part that starts first."""
    iterators = [iter(part) for part in parts]
    current = [next(iterator) for iterator in iterators]
    while True:
        first = min(current)
        end = max(interval.end for interval in current)
        covered = sum(interval.covered for interval in current)
        yield Interval(first.start, end, covered)
        index = current.index(first)
        if (following := next(iterators[index], None)) is None:
            return
        current[index] = following


def _repeated(intervals: list[Interval], count: int) -> list[Interval]:
    """Returns the extent of each run of `count` consecutive intervals."""
    covered_before = [0, *accumulate(interval.covered for interval in intervals)]
    runs = []
    for first in range(len(intervals) - count + 1):
        last = first + count - 1
        covered = covered_before[last + 1] - covered_before[first]
        runs.append(Interval(intervals[first].start, intervals[last].end, covered))
    return runs


def _is_related(relation: str, interval: Interval, others: list[Interval]) -> bool:
    """Returns whether an interval has a relation to any of some minimal intervals."""
    if not others:
        return False
    match relation:
        case "containing":
            index = bisect_left(others, (interval.start,))
            return index < len(others) and others[index].end <= interval.end
        case "contained_by":
            return _any_spans(others, latest_start=interval.start, earliest_end=interval.end)
        case "overlapping":
            return _any_spans(others, latest_start=interval.end, earliest_end=interval.start)
        case "before":
            return others[-1].start > interval.end
    return others[0].end < interval.start


def _any_spans(intervals: list[Interval], *, latest_start: int, earliest_end: int) -> bool:
    """Returns whether one of some minimal intervals starts early enough and ends late enough."""
    count = bisect_right(intervals, latest_start, key=_START)
    return count > 0 and intervals[count - 1].end >= earliest_end
