"""Finds the intervals of a text that satisfy a rule.

An `intervals` query uses minimal intervals, as Lucene does: an interval that contains another one is dropped. Span
queries keep them.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate, product
from typing import NamedTuple

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline, until_deadline
from services.search.engine.interface import QueryFailed

STEPS_MAX = 10_000_000
"""The limit on the terms and intervals that one query examines in one shard."""


class Interval(NamedTuple):
    """The positions from `start` to `end`, both inclusive. The parts of the interval occupy `covered` positions."""

    start: int
    end: int
    covered: int

    @property
    def gaps(self) -> int:
        return self.end - self.start + 1 - self.covered


def _solid(intervals: list[Interval]) -> list[Interval]:
    """Returns intervals whose own gaps do not count for an enclosing interval."""
    return [Interval(start, end, end - start + 1) for start, end, _ in intervals]


def _minimal(intervals: Iterable[Interval]) -> list[Interval]:
    """Returns the intervals that contain no other one. Both their starts and their ends ascend."""
    found: list[Interval] = []
    for each in sorted(intervals, key=lambda each: (each.end, -each.start)):
        if not found or each.start > found[-1].start:
            found.append(each)
    return found


def _ordered(parts: list[list[Interval]]) -> Iterator[Interval]:
    """Extends each interval of the first part by the next interval of each further part."""
    for start, end, covered in parts[0]:
        for part in parts[1:]:
            if (at := bisect_left(part, (end + 1,))) == len(part):
                break
            end, covered = part[at].end, covered + part[at].covered  # noqa: PLW2901
        else:
            yield Interval(start, end, covered)


def _unordered(parts: list[list[Interval]]) -> Iterator[Interval]:
    """Yields the extent of one interval of each part, and advances the part that starts first."""
    rests = [iter(part) for part in parts]
    current = [next(rest) for rest in rests]
    while True:
        first = min(current)
        yield Interval(first.start, max(each.end for each in current), sum(each.covered for each in current))
        if (following := next(rests[at := current.index(first)], None)) is None:
            return
        current[at] = following


def _repeated(part: list[Interval], count: int) -> list[Interval]:
    covered = [0, *accumulate(each.covered for each in part)]
    return [
        Interval(part[at].start, last.end, covered[at + count] - covered[at])
        for at, last in enumerate(part[count - 1 :])
    ]


def _is_related(relation: str, interval: Interval, others: list[Interval]) -> bool:
    """Returns whether an interval has a relation to any of some minimal intervals."""
    start, end, _ = interval
    match relation:
        case "containing":
            return (at := bisect_left(others, (start,))) < len(others) and others[at].end <= end
        case "contained_by" | "overlapping":
            before, after = (start, end) if relation == "contained_by" else (end, start)
            return (at := bisect_right(others, before, key=lambda each: each.start)) > 0 and others[at - 1].end >= after
    return bool(others) and (others[-1].start > end if relation == "before" else others[0].end < start)


def shortest_length(rule: q.Rule) -> int:
    """Returns the number of positions of a match without gaps."""
    if isinstance(rule, q.Occurrence):
        return 1 + rule.skipped
    if isinstance(rule, q.Relation):
        return shortest_length(rule.source)
    return (min if isinstance(rule, q.Choice) else sum)(map(shortest_length, rule.rules))


class IntervalFinder:
    """Applies rules to the texts of one query. Raises QueryFailed after `STEPS_MAX` steps."""

    def __init__(self, *, minimizes: bool) -> None:
        self._minimizes = minimizes
        self._steps = 0

    def _charge(self, steps: int) -> None:
        check_deadline()
        self._steps += steps + 1
        if self._steps > STEPS_MAX:
            raise QueryFailed("a query on positions examines too many intervals; use fewer or rarer terms")

    def _merged(self, intervals: Iterable[Interval]) -> list[Interval]:
        return _minimal(intervals) if self._minimizes else sorted(intervals)

    def find(self, rule: q.Rule, positions: dict[str, list[int]]) -> list[Interval]:
        """Returns the matches of a rule, given the positions of each term."""
        return self._merged(each for own in self._alternatives(rule, positions) for each in own)

    def has_phrase(self, phrase: q.Phrase, positions: dict[str, list[int]]) -> bool:
        """Returns whether the terms have distinct occurrences whose shifts differ by at most the slop."""
        words = [(offset, term, positions.get(term, [])) for offset, term in phrase.terms]
        if phrase.prefix:
            offset, prefix = phrase.terms[-1]
            words[-1] = (
                offset,
                prefix,
                sorted(at for term in positions if term.startswith(prefix) for at in positions[term]),
            )
        least = -words[-1][0]
        while True:
            self._charge(len(words))
            used = dict[str, int]()
            greatest = least
            for offset, term, own in words:
                if (at := bisect_left(own, max(least + offset, used.get(term, -1) + 1))) == len(own):
                    return False
                used[term] = own[at]
                greatest = max(greatest, own[at] - offset)
            if greatest - least <= phrase.slop:
                return True
            least = greatest - phrase.slop

    def _alternatives(self, rule: q.Rule, positions: dict[str, list[int]]) -> list[list[Interval]]:
        """Returns the matches for each choice. Merging them early would drop a longer one that leaves a smaller gap."""
        if isinstance(rule, q.Occurrence):
            own_terms = until_deadline(positions)
            terms = rule.terms.values if isinstance(rule.terms, q.Terms) else filter(rule.terms.matches, own_terms)
            found = sorted({at for term in terms for at in positions.get(str(term), ())})
            self._charge(len(found) + len(rule.terms.values if isinstance(rule.terms, q.Terms) else positions))
            return [_solid([Interval(max(0, at - rule.skipped), at, 0) for at in found])]
        if isinstance(rule, q.Choice):
            found_by_choice = [own for each in rule.rules for own in self._alternatives(each, positions)]
            single = [each for own in found_by_choice for each in own if each.start == each.end]
            longer = ([each for each in own if each.start < each.end] for own in found_by_choice)
            return [own for own in (self._merged(single), *longer) if own]
        if isinstance(rule, q.Relation):
            relation = rule.relation.removeprefix("not_")
            others = self._alternatives(rule.other, positions)
            sources = self._alternatives(rule.source, positions)
            self._charge(len(others) * sum(map(len, sources)))
            return [
                [
                    each
                    for each in own
                    if any(_is_related(relation, each, o) for o in others) == (relation == rule.relation)
                ]
                for own in sources
            ]
        rules = rule.rules
        if self._minimizes and not rule.is_ordered:  # Equal rules must match different intervals.
            rules = [each for at, each in enumerate(rules) if each not in rules[:at]]
            self._charge(len(rules) ** 2)
        choices = []
        for each in rules:
            count = 1 if rules is rule.rules else rule.rules.count(each)
            own = self._alternatives(each, positions) if count == 1 else [self.find(each, positions)]
            choices.append([part for part in (_repeated(_solid(part), count) for part in own) if part])
        return [self._sequence(rule, list(parts)) for parts in product(*choices)]

    def _sequence(self, rule: q.Sequence, parts: list[list[Interval]]) -> list[Interval]:
        self._charge(len(parts) * sum(map(len, parts)))
        found = self._merged((_ordered if rule.is_ordered else _unordered)(parts))
        return [each for each in found if rule.gaps_max < 0 or each.gaps <= rule.gaps_max]
