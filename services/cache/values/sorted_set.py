"""The sorted set value type.

An *entry* is a score, encoded so that byte order matches numeric order, followed by the member. A small set is a single
`bytes` in the packed dict format, sorted, with scores as keys and members as values. Above ENTRIES_PACKED_MAX, the
entries are stored in `RankedKeys`, and a packed dict maps members to scores.

In the packed format, 0xFF precedes and follows each entry, 0xFE separates the score from the member, and 0xFD escapes
these three bytes.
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
    # A negative score has all bits inverted, and any other only its sign bit. Adding 0.0 turns -0.0 into 0.0.
    if score < 0:
        return _DOUBLE.pack(score).translate(_INVERTED)
    return _DOUBLE.pack(-(score + 0.0))


def score_of(entry: bytes) -> float:
    """Returns the score from a sorted set entry, which is an encoded score followed by the member."""
    is_non_negative = entry[0] & 0x80
    if is_non_negative:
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
    """The encoded score of each member. It is None exactly while `_entries` is packed."""

    @classmethod
    def from_pairs(cls, members: Iterable[tuple[bytes, float]]) -> Self:
        """Creates a sorted set from distinct members and their scores."""
        sorted_set = cls()
        entries = sorted(encode_score(score) + member for member, score in members)
        if len(entries) <= ENTRIES_PACKED_MAX:
            terminated = [cls._pack_entry(entry) + b"\xff" for entry in entries]
            sorted_set._entries = b"\xff" + b"".join(terminated)
        if len(entries) > ENTRIES_PACKED_MAX or len(sorted_set._entries) > PACKED_BYTES_MAX:
            sorted_set._convert_to_large_encoding(entries)
        return sorted_set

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
        first_entry = self.entries(0, 1)[0]
        return self._scores.size_bytes + len(self) * (ELEMENT_BYTES + len(first_entry))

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
            stop = len(entries) if stop is None else min(stop, len(entries))
            return entries.slice_by_rank(start, stop)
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

    def put(self, member: bytes, score: float) -> tuple[bool, bool]:
        """Sets a member's score. Returns whether the member is new, and whether the set has changed."""
        encoded_score = encode_score(score)
        if self._scores is not None:
            assert isinstance(self._entries, RankedKeys)
            old_score = self._scores.put(member, encoded_score)
            if old_score != encoded_score:
                if old_score is not None:
                    self._entries.remove(old_score + member)
                self._entries.add(encoded_score + member)
            return old_score is None, old_score != encoded_score
        old_score = self._find_packed_score(member)
        if old_score is not None:
            if old_score == encoded_score:
                return False, False
            self.remove(member)
        assert isinstance(self._entries, bytes)
        pieces = self._entries.split(b"\xff")  # The first and the last piece are empty.
        insort(pieces, self._pack_entry(encoded_score + member), 1, len(pieces) - 1)
        self._entries = b"\xff".join(pieces)
        entry_count = len(pieces) - 2
        if entry_count > ENTRIES_PACKED_MAX or len(self._entries) > PACKED_BYTES_MAX:
            self._convert_to_large_encoding(self.entries())
        return old_score is None, True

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
        escaped = member if member.isascii() else escape_delimiters(member)
        separator = entries.find(b"\xfe%b\xff" % escaped)
        if separator < 0:
            return False
        start = entries.rindex(b"\xff", 0, separator)
        end = separator + 1 + len(escaped)
        self._entries = entries[:start] + entries[end:]
        return True

    def remove_rank_range(self, start: int, stop: int) -> None:
        """Removes the members with start <= rank < stop."""
        entries = self._entries
        if isinstance(entries, bytes):
            pieces = entries.split(b"\xff")  # The first piece is empty.
            del pieces[start + 1 : stop + 1]
            self._entries = b"\xff".join(pieces)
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
        escaped = member if member.isascii() else escape_delimiters(member)
        separator = entries.find(b"\xfe%b\xff" % escaped)
        if separator < 0:
            return None
        start = entries.rindex(b"\xff", 0, separator) + 1
        return unescape_delimiters(entries[start:separator])

    def _convert_to_large_encoding(self, entries: list[bytes]) -> None:
        self._entries = RankedKeys(entries)
        self._scores = PackedDict.from_columns(
            list(map(member_of_entry, entries)), [entry[:_SCORE_BYTES] for entry in entries]
        )
