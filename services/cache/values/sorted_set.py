"""The sorted set value type.

An *entry* is a score, encoded so that byte order matches numeric order, followed by the member. A small set is a single
`bytes` in the packed dict format, sorted, with scores as keys and members as values. Above ENTRIES_PACKED_MAX, the
entries are stored in `RankedKeys`, and a packed dict maps members to scores.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from functools import lru_cache
from struct import Struct
from typing import Self

from services.cache.settings import Settings
from services.cache.values.value import ELEMENT_BYTES, OBJECT_BYTES, CollectionValue
from structures.packed_dict import PackedDict, escape_delimiters, unescape_delimiters
from structures.ranked_keys import RankedKeys

ENTRIES_PACKED_MAX = 128
PACKED_BYTES_MAX = 8192

UNPACK_CACHE_SIZE = 256

_SCORE_BYTES = 8
_DOUBLE = Struct(">d")
_INVERTED = bytes(range(255, -1, -1))


def encode_score(score: float) -> bytes:
    """Encodes a score as eight order-preserving bytes. Negative zero is normalized."""
    # The sign bit is inverted, so it is set only for non-negative scores.
    return _DOUBLE.pack(score).translate(_INVERTED) if score < 0 else _DOUBLE.pack(-(score + 0.0))


def score_of(entry: bytes) -> float:
    """Returns the score from a sorted set entry, which is an encoded score followed by the member."""
    if entry[0] & 0x80:
        score: float = -_DOUBLE.unpack_from(entry)[0]
    else:
        score = _DOUBLE.unpack(entry[:_SCORE_BYTES].translate(_INVERTED))[0]
    return score


def member_of_entry(entry: bytes) -> bytes:
    """Returns the member from a sorted set entry, which is an encoded score followed by the member."""
    return entry[_SCORE_BYTES:]


@lru_cache(UNPACK_CACHE_SIZE)
def _unpack_entries(packed: bytes) -> list[bytes]:
    """Unpacks the entries of a small set. Callers must not modify the result."""
    entries = packed.replace(b"\xfe", b"").split(b"\xff")[1:-1]
    return list(map(unescape_delimiters, entries)) if b"\xfd" in packed else entries


class SortedSet(CollectionValue, gc=False, eq=False):
    """A sorted set. Rank 0 has the lowest score, and equal scores are ordered by the members' bytes."""

    type_name = "zset"
    _entries: bytes | RankedKeys = b"\xff"
    _scores: PackedDict | None = None

    @classmethod
    def from_pairs(cls, members: Iterable[tuple[bytes, float]]) -> Self:
        """Creates a sorted set from distinct members and their scores."""
        made = cls()
        entries = sorted(encode_score(score) + member for member, score in members)
        if len(entries) <= ENTRIES_PACKED_MAX:
            made._entries = b"".join([b"\xff", *(cls._pack_entry(entry) + b"\xff" for entry in entries)])
        if len(entries) > ENTRIES_PACKED_MAX or len(made._entries) > PACKED_BYTES_MAX:
            made._convert_to_large_encoding(entries)
        return made

    def __len__(self) -> int:
        entries = self._entries
        return entries.count(b"\xfe") if isinstance(entries, bytes) else len(entries)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SortedSet) and self.entries() == other.entries()

    __hash__ = None  # type: ignore[assignment]

    def encoding(self, settings: Settings) -> str:
        if len(self) <= settings.get_int("zset-max-listpack-entries"):
            limit = settings.get_int("zset-max-listpack-value") + _SCORE_BYTES
            if all(len(entry) <= limit for entry in self.entries()):
                return "listpack"
        return "skiplist"

    @property
    def estimated_bytes(self) -> int:
        if self._scores is None:
            return OBJECT_BYTES + len(self._entries)
        return self._scores.size_bytes + len(self) * (ELEMENT_BYTES + len(self.entries(0, 1)[0]))

    def copy(self) -> "SortedSet":
        if self._scores is None:
            return SortedSet(self._entries)
        assert isinstance(self._entries, RankedKeys)
        return SortedSet(self._entries.copy(), self._scores.copy())

    # ---- reading

    def entry(self, member: bytes) -> bytes | None:
        """Returns the member prefixed with its encoded score, or None if it is absent."""
        score = self._find_packed_score(member) if self._scores is None else self._scores.get(member)
        return None if score is None else score + member

    def score(self, member: bytes) -> float | None:
        entry = self.entry(member)
        return None if entry is None else score_of(entry)

    def rank(self, entry: bytes) -> int:
        """Returns the number of entries that sort before `entry`."""
        entries = self._entries
        return bisect_left(_unpack_entries(entries), entry) if isinstance(entries, bytes) else entries.rank(entry)

    def entries(self, start: int = 0, stop: int | None = None) -> list[bytes]:
        """Returns the members with start <= rank < stop, each prefixed with its encoded score."""
        entries = self._entries
        if isinstance(entries, RankedKeys):
            return entries.slice_by_rank(start, len(entries) if stop is None else min(stop, len(entries)))
        return _unpack_entries(entries)[start:stop]

    def random_item(self, below: Callable[[int], int]) -> tuple[bytes, float]:
        """Returns a random member and its score. `below(n)` must return a random integer in [0, n)."""
        if self._scores is not None:
            member, score = self._scores.random_item(below)
            return member, score_of(score)
        entries = self.entries()
        entry = entries[below(len(entries))]
        return member_of_entry(entry), score_of(entry)

    def members_and_values(self) -> tuple[list[bytes], list[float]]:
        """Returns all members and their scores as parallel lists."""
        entries = self.entries()
        return list(map(member_of_entry, entries)), list(map(score_of, entries))

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes], list[float]]:
        """Returns the next cursor (0 at the end), and a batch of members and their scores, as in ZSCAN."""
        if self._scores is None:
            return 0, *self.members_and_values()
        cursor, members, scores = self._scores.scan(cursor, count)
        return cursor, members, list(map(score_of, scores))

    # ---- changing

    def put(self, member: bytes, score: float) -> float | None:
        """Sets a member's score and returns the previous score, if any."""
        packed = encode_score(score)
        if self._scores is not None:
            assert isinstance(self._entries, RankedKeys)
            before = self._scores.put(member, packed)
            if before != packed:
                if before is not None:
                    self._entries.remove(before + member)
                self._entries.add(packed + member)
            return None if before is None else score_of(before)
        before = self._find_packed_score(member)
        if before is not None:
            if before == packed:
                return score
            self.remove(member)
        assert isinstance(self._entries, bytes)
        entries = self._entries.split(b"\xff")
        insort(entries, self._pack_entry(packed + member), 1, len(entries) - 1)
        self._entries = b"\xff".join(entries)
        if len(entries) - 2 > ENTRIES_PACKED_MAX or len(self._entries) > PACKED_BYTES_MAX:
            self._convert_to_large_encoding(self.entries())
        return None if before is None else score_of(before)

    def update(self, members: Iterable[bytes], scores: Iterable[float]) -> None:
        """Sets the score of each member. Only the last score of a repeated member is stored."""
        for member, score in dict(zip(members, scores, strict=True)).items():
            self.put(member, score)

    def remove(self, member: bytes) -> bool:
        if self._scores is not None:
            score = self._scores.pop(member)
            if score is not None:
                assert isinstance(self._entries, RankedKeys)
                self._entries.remove(score + member)
            return score is not None
        entries = self._entries
        assert isinstance(entries, bytes)
        member = member if member.isascii() else escape_delimiters(member)
        middle = entries.find(b"\xfe%b\xff" % member)
        if middle < 0:
            return False
        self._entries = entries[: entries.rindex(b"\xff", 0, middle)] + entries[middle + 1 + len(member) :]
        return True

    def remove_rank_range(self, start: int, stop: int) -> None:
        """Removes the members with start <= rank < stop."""
        entries = self._entries
        if isinstance(entries, bytes):
            argv = entries.split(b"\xff")
            del argv[start + 1 : stop + 1]
            self._entries = b"\xff".join(argv)
            return
        assert self._scores is not None
        for entry in entries.slice_by_rank(start, stop):
            self._scores.pop(member_of_entry(entry))
        entries.remove_by_rank(start, stop)

    # ---- Internals

    @staticmethod
    def _pack_entry(entry: bytes) -> bytes:
        return escape_delimiters(entry[:_SCORE_BYTES]) + b"\xfe" + escape_delimiters(entry[_SCORE_BYTES:])

    def _find_packed_score(self, member: bytes) -> bytes | None:
        entries = self._entries
        assert isinstance(entries, bytes)
        middle = entries.find(b"\xfe%b\xff" % (member if member.isascii() else escape_delimiters(member)))
        return None if middle < 0 else unescape_delimiters(entries[entries.rindex(b"\xff", 0, middle) + 1 : middle])

    def _convert_to_large_encoding(self, entries: list[bytes]) -> None:
        self._entries = RankedKeys(entries)
        self._scores = PackedDict.from_columns(
            list(map(member_of_entry, entries)), [entry[:_SCORE_BYTES] for entry in entries]
        )
