"""The optimized observed-remove set (OR-Set): a replicated set in which an add wins against a concurrent remove.

Each add tags its element with a new dot, and a remove deletes the dots that it has observed. There are no tombstones:
a dot that a state's vector clock covers but its entries lack has been removed (Bieniusa, Zawirski, Preguiça, Shapiro,
Baquero, Balegas and Duarte, "An Optimized Conflict-free Replicated Set", INRIA RR-8083, 2012).

With r replicas and n present elements, a set takes O(n + r) space if adds of the same element are not concurrent, and
O(n * r) at most, regardless of the number of removes. A membership test is O(1). `add` and `remove` copy the set and
are O(n + r). `merge` is linear in the size of both states.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Self

from structures.crdt.encoding import MalformedState, Reader, Serializable, Writer, check_text
from structures.crdt.vector_clock import Dot, DotCodec, VectorClock


@dataclass(frozen=True, slots=True)
class ORSet(Serializable):
    """An immutable add-wins set of strings. Iteration is in sorted order."""

    TAG = b"ORST"

    context: VectorClock = field(default_factory=VectorClock)
    """The causal context: a vector clock of all observed additions, including those that were later removed."""
    entries: Mapping[str, frozenset[Dot]] = field(default_factory=dict)
    """The dots (IDs of add events) of each present element. No set of dots is empty."""

    def __contains__(self, element: str) -> bool:
        return element in self.entries

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self.entries))

    def __len__(self) -> int:
        return len(self.entries)

    def add(self, replica: str, *elements: str) -> "ORSet":
        """Returns the set after `replica` adds `elements`. An element that is present gets a new dot."""
        check_text(*elements)
        counters = enumerate(elements, self.context.get(replica) + 1)
        added = {element: frozenset([Dot(replica, counter)]) for counter, element in counters}
        return ORSet(self.context.increment(replica, len(elements)), {**self.entries, **added})

    def remove(self, *elements: str) -> "ORSet":
        """Returns a copy of the set without the observed additions of `elements`. Ignores absent elements."""
        removed = frozenset(elements)
        return ORSet(self.context, {element: dots for element, dots in self.entries.items() if element not in removed})

    def merge(self, other: "ORSet") -> "ORSet":
        """Returns the adds of both sets, except those that either set has observed and removed."""
        entries = {}
        for element in {**self.entries, **other.entries}:
            dots = self._surviving_dots(element, other) | other._surviving_dots(element, self)
            if dots:
                entries[element] = dots
        return ORSet(self.context.merge(other.context), entries)

    def _surviving_dots(self, element: str, other: "ORSet") -> frozenset[Dot]:
        """Returns the dots (IDs of add events) of `element` in this set that `other` has not removed."""
        dots = self.entries.get(element, ())
        other_dots = other.entries.get(element, ())
        return frozenset(dot for dot in dots if dot in other_dots or not other.context.covers(dot))

    def write(self, writer: Writer) -> None:
        self.context.write(writer)
        codec = DotCodec(self.context)
        writer.count(len(self))
        for element in self:
            writer.text(element)
            codec.write(writer, self.entries[element])

    @classmethod
    def read(cls, reader: Reader) -> Self:
        context = VectorClock.read(reader)
        codec = DotCodec(context)
        entries = {element: frozenset(codec.read(reader)) for element in reader.sorted_keys(reader.text)}
        if not all(entries.values()):
            raise MalformedState("an element of the OR-Set has no dot")
        dots = [dot for element_dots in entries.values() for dot in element_dots]
        if len(set(dots)) != len(dots):
            raise MalformedState("two elements of the OR-Set have the same dot")
        return cls(context, entries)
