"""An index of glob patterns that finds those matching a channel without trying each one."""

import re
from collections.abc import Callable
from itertools import count

from services.cache.algorithms.glob import matcher

LITERAL_BYTES_MAX = 64
"""Maximum number of bytes that are indexed from each literal part of a pattern."""
_SPECIAL = re.compile(rb"[*?\[\]\\]")

_Patterns = dict[bytes, tuple[int, Callable[[bytes], object]]]
"""A map from each glob pattern to its subscription sequence number and its compiled matcher."""


class PatternIndex:
    """An index of Pub/Sub glob patterns by literal prefix and suffix, then by longest literal between wildcards.

    A search costs a few lookups for each combination of these three lengths in use, plus one match for each pattern
    whose literals occur in the channel.
    """

    def __init__(self) -> None:
        self._by_lengths: dict[tuple[int, int, int], dict[bytes, dict[bytes, _Patterns]]] = {}
        self._positions = count()

    def add(self, pattern: bytes) -> None:
        """Adds a pattern that is not in the index."""
        lengths, affixes, infix = _literal_parts(pattern)
        patterns = self._by_lengths.setdefault(lengths, {}).setdefault(affixes, {}).setdefault(infix, {})
        patterns[pattern] = next(self._positions), matcher(pattern)

    def remove(self, pattern: bytes) -> None:
        """Removes a pattern that is in the index."""
        lengths, affixes, infix = _literal_parts(pattern)
        by_affixes = self._by_lengths[lengths]
        by_infix = by_affixes[affixes]
        del by_infix[infix][pattern]
        if not by_infix[infix]:
            del by_infix[infix]
        if not by_infix:
            del by_affixes[affixes]
        if not by_affixes:
            del self._by_lengths[lengths]

    def matching(self, channel: bytes) -> list[bytes]:
        """Returns the patterns that match a channel, in the order in which they were added."""
        found: list[tuple[int, bytes]] = []
        size = len(channel)
        for (prefix_bytes, suffix_bytes, infix_bytes), by_affixes in self._by_lengths.items():
            by_infix = by_affixes.get(channel[:prefix_bytes] + channel[size - suffix_bytes :])
            if by_infix is None:
                continue
            if len(by_infix) <= size:
                infixes = {infix for infix in by_infix if infix in channel}
            else:
                infixes = by_infix.keys() & {channel[at : at + infix_bytes] for at in range(size - infix_bytes + 1)}
            for infix in infixes:
                found += [
                    (position, pattern) for pattern, (position, matches) in by_infix[infix].items() if matches(channel)
                ]
        return [pattern for _, pattern in sorted(found)]


def _literal_parts(pattern: bytes) -> tuple[tuple[int, int, int], bytes, bytes]:
    """Returns a glob's literal parts: (prefix, suffix, infix) lengths, prefix + suffix, and longest infix."""
    first, *others = _SPECIAL.split(pattern)
    if b"[" in pattern:  # The later parts may be inside a character class.
        others = []
    prefix = first[:LITERAL_BYTES_MAX]
    suffix = others[-1][-LITERAL_BYTES_MAX:] if others else b""
    infix = max(others[:-1], key=len, default=b"")[:LITERAL_BYTES_MAX]
    return (len(prefix), len(suffix), len(infix)), prefix + suffix, infix
