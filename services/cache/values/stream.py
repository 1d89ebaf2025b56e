"""The stream value type: entries in ascending ID order, and their consumer groups.

An ID is a 128-bit integer: a time in milliseconds, followed by a sequence number.
"""

import copy
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Generic, TypeAlias, TypeVar
from zlib import compress, decompress

import msgspec

from services.cache.settings import Settings
from services.cache.values.value import ELEMENT_BYTES, OBJECT_BYTES, CollectionValue
from structures.memoize import memoize

CLAIM_NAMES_BYTES_MAX = 2048
"""The limit on a key and a group's name together, for the commands that deliver or claim entries."""
CONSUMER_NAME_BYTES_MAX = 1024
"""The limit on a new consumer's name, which snapshots, digests and replies repeat for each of its pending entries."""
CONSUMER_NAME_TOO_LONG = f"ERR a consumer name can have at most {CONSUMER_NAME_BYTES_MAX} bytes"
ID_MAX = (1 << 128) - 1
SEQUENCE_BITS = 64
SEQUENCE_MAX = (1 << SEQUENCE_BITS) - 1
BLOCK_ENTRIES_MAX = 100
COMPRESSED_BYTES_MAX = 8 << 10
"""Maximum size of a stream block that is compressed when packed. Larger blocks would take too long."""
PACKED_BYTES_MAX = 256 << 10
"""The maximum size of a stream block that is packed. A larger block has large entries and gains little."""
UNPACK_CACHE_SIZE = 64

Fields: TypeAlias = tuple[bytes, ...]
"""The fields of an entry, each followed by its value."""
ValueT = TypeVar("ValueT")

_COMPRESSED = b"z"
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[list[int], list[int], list[Fields]]).decode


def format_stream_id(entry_id: int) -> bytes:
    """Formats an ID as `milliseconds-sequence`."""
    return b"%d-%d" % (entry_id >> SEQUENCE_BITS, entry_id & SEQUENCE_MAX)


class StreamIdMap(Generic[ValueT]):
    """A map ordered by ID, stored in blocks for fast access at both ends and in the middle."""

    __slots__ = ("_blocks", "_count", "_counts", "_firsts", "_packs")

    def __init__(self, *, packs: bool = False) -> None:
        """Creates an empty map. If `packs` is true, full blocks are packed, and all values must be `Fields`."""
        self._packs = packs
        self._blocks: list[Any] = []
        """The blocks of entries. Each is a pair of an ID list and a value list, or the packed form of that pair."""
        self._firsts: list[int] = []
        """A lower bound on each block's IDs, greater than all IDs of the previous block."""
        self._counts: list[int] = []
        """The number of stream IDs in each block, which is at least 1."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __eq__(self, other: object) -> bool:
        return isinstance(other, StreamIdMap) and list(self.items()) == list(other.items())

    __hash__ = None  # type: ignore[assignment]

    @property
    def block_count(self) -> int:
        return len(self._blocks)

    @property
    def packed_bytes(self) -> int:
        """The approximate total size in bytes of the blocks if the first block is serialized, otherwise 0."""
        if not self._blocks or type(self._blocks[0]) is not bytes:
            return 0
        return len(self._blocks) * len(self._blocks[0])

    @property
    def first_id(self) -> int:
        """The lowest ID, or 0 if the map is empty."""
        if not self._blocks:
            return 0
        ids, _ = self._read_block(0)
        return ids[0]

    @property
    def last_id(self) -> int:
        """The highest ID, or 0 if the map is empty."""
        if not self._blocks:
            return 0
        ids, _ = self._read_block(-1)
        return ids[-1]

    def _read_block(self, number: int) -> tuple[list[int], list[ValueT]]:
        """Returns a block's IDs and values, which callers must not modify."""
        block: Any = self._blocks[number]
        return _unpack_block(block) if type(block) is bytes else block

    def _unpack_for_write(self, number: int) -> tuple[list[int], list[ValueT]]:
        block: Any = self._blocks[number]
        if type(block) is bytes:
            ids, values = _unpack_block(block)
            block = self._blocks[number] = ids[:], values[:]  # The result of `_unpack_block` is cached and shared.
        return block  # type: ignore[no-any-return]

    def put(self, entry_id: int, value: ValueT, block_max: int = BLOCK_ENTRIES_MAX) -> None:
        """Stores `value` under `entry_id`. An append starts a new block after `block_max` entries."""
        if self._blocks:
            ids, values = self._unpack_for_write(-1)
            if entry_id <= ids[-1]:
                self._insert(entry_id, value, block_max)
                return
            if len(ids) < block_max:
                ids.append(entry_id)
                values.append(value)
                self._count += 1
                self._counts[-1] += 1
                return
            if self._packs:
                self._blocks[-1] = _pack_block(ids, values)
        self._blocks.append(([entry_id], [value]))
        self._firsts.append(entry_id)
        self._counts.append(1)
        self._count += 1

    def _insert(self, entry_id: int, value: ValueT, block_max: int) -> None:
        """Stores a value under an ID that is not greater than the highest one."""
        number, index, exists = self._find(entry_id)
        ids, values = self._unpack_for_write(number)
        if exists:
            values[index] = value
            return
        ids.insert(index, entry_id)
        values.insert(index, value)
        self._count += 1
        self._counts[number] += 1
        self._firsts[number] = min(self._firsts[number], entry_id)
        if len(ids) > 2 * block_max:
            span = slice(number, number + 1)
            self._blocks[span] = (ids[:block_max], values[:block_max]), (ids[block_max:], values[block_max:])
            self._firsts[span] = self._firsts[number], ids[block_max]
            self._counts[span] = block_max, len(ids) - block_max

    def get(self, entry_id: int) -> ValueT | None:
        number, index, exists = self._find(entry_id)
        if not exists:
            return None
        _, values = self._read_block(number)
        return values[index]

    def remove(self, entry_id: int) -> ValueT | None:
        number, index, exists = self._find(entry_id)
        if not exists:
            return None
        ids, values = self._unpack_for_write(number)
        del ids[index]
        value = values.pop(index)
        self._count -= 1
        self._counts[number] -= 1
        if not ids:
            self._drop_blocks(slice(number, number + 1))
        return value

    def _drop_blocks(self, blocks: slice) -> None:
        del self._blocks[blocks], self._firsts[blocks], self._counts[blocks]

    def _find(self, entry_id: int) -> tuple[int, int, bool]:
        """Returns the block number and index where an ID is or would be, and whether it exists."""
        if not self._blocks:
            return 0, 0, False
        number = max(bisect_right(self._firsts, entry_id) - 1, 0)
        ids, _ = self._read_block(number)
        index = bisect_left(ids, entry_id)
        exists = index < len(ids) and ids[index] == entry_id
        return number, index, exists

    def items(self, low: int = 0, high: int = ID_MAX, *, from_end: bool = False) -> Iterator[tuple[int, ValueT]]:
        """Yields the IDs and values in an inclusive range. The map must not change during iteration."""
        first = max(bisect_right(self._firsts, low) - 1, 0)
        stop = bisect_right(self._firsts, high)
        block_numbers = range(stop - 1, first - 1, -1) if from_end else range(first, stop)
        for number in block_numbers:
            ids, values = self._read_block(number)
            part = slice(bisect_left(ids, low), bisect_right(ids, high))
            ids = ids[part]
            values = values[part]
            if from_end:
                ids.reverse()
                values.reverse()
            yield from zip(ids, values, strict=True)

    def count_before(self, entry_id: int) -> int:
        number, index, _ = self._find(entry_id)
        return sum(self._counts[:number]) + index

    def drop_first(self, count: int, *, only_blocks: bool = False, limit: int = 0) -> int:
        """Removes the first `count` values, or only complete blocks with `only_blocks`, and returns their number.

        A nonzero `limit` caps the number of values removed in complete blocks.
        """
        block_count = dropped = 0
        for size in self._counts:
            if dropped + size > count or (limit and dropped + size > limit):
                break
            block_count += 1
            dropped += size
        self._drop_blocks(slice(block_count))
        if not only_blocks and dropped < count:
            for column in self._unpack_for_write(0):
                del column[: count - dropped]
            self._counts[0] -= count - dropped
            dropped = count
        self._count -= dropped
        return dropped

    def copy(self) -> "StreamIdMap[ValueT]":
        """Returns a copy that shares no mutable block."""
        copied = StreamIdMap[ValueT](packs=self._packs)
        for block in self._blocks:
            if type(block) is bytes:
                copied._blocks.append(block)
            else:
                ids, values = block
                copied._blocks.append((ids[:], values[:]))
        copied._firsts = self._firsts[:]
        copied._counts = self._counts[:]
        copied._count = self._count
        return copied


def _pack_block(ids: list[int], values: list[Any]) -> "bytes | tuple[list[int], list[Any]]":
    """Serializes a block of stream entries, compressed if small. Returns a very large block unchanged."""
    times = [entry_id >> SEQUENCE_BITS for entry_id in ids]
    sequences = [entry_id & SEQUENCE_MAX for entry_id in ids]
    data = _encode((times, sequences, values))
    if len(data) > PACKED_BYTES_MAX:
        return ids, values
    return _COMPRESSED + compress(data, 1) if len(data) <= COMPRESSED_BYTES_MAX else data


def _weigh_block(block: bytes) -> int:
    """Estimates the bytes of an unpacked block. Fields of two bytes take the most, 12 times their packed size."""
    return 12 * max(len(block), COMPRESSED_BYTES_MAX)


@memoize(UNPACK_CACHE_SIZE, bytes_max=64 << 20, weigh=_weigh_block)
def _unpack_block(block: bytes) -> tuple[list[int], list[Any]]:
    data = decompress(block[1:]) if block.startswith(_COMPRESSED) else block
    times, numbers, values = _decode(data)
    return [time << SEQUENCE_BITS | number for time, number in zip(times, numbers, strict=True)], values


@dataclass(slots=True)
class PendingEntry:
    """An entry that was delivered, and that its consumer has not acknowledged."""

    consumer: bytes
    delivered_ms: int
    deliveries: int


@dataclass(slots=True)
class Consumer:
    """A consumer in a stream's consumer group. Replicas update its timestamps less often than the primary."""

    seen_ms: int = field(default=0, compare=False)
    """The time in milliseconds of the consumer's last attempted read or claim."""
    active_ms: int = field(default=-1, compare=False)
    """The time of the consumer's last successful read or claim, or -1 if there was none."""
    pending: StreamIdMap[PendingEntry] = field(default_factory=StreamIdMap)


@dataclass(slots=True)
class ConsumerGroup:
    """Consumers that share the entries of a stream: each entry goes to one of them."""

    last_id: int
    """The ID of the last entry delivered to the group."""
    entries_read: int | None = None
    """The number of entries ever added to the stream up to and including `last_id`, or None if unknown."""
    pending: StreamIdMap[PendingEntry] = field(default_factory=StreamIdMap)
    consumers: dict[bytes, Consumer] = field(default_factory=dict)

    def assign(self, entry_id: int, pending: PendingEntry) -> None:
        """Adds an entry to a consumer's pending entries, replacing any previous assignment."""
        if entry_id <= self.pending.last_id:
            self.acknowledge(entry_id)
        self.pending.put(entry_id, pending)
        self.consumers[pending.consumer].pending.put(entry_id, pending)

    def acknowledge(self, entry_id: int) -> bool:
        """Removes an entry from the pending entries, and returns whether it was pending."""
        pending = self.pending.remove(entry_id)
        if pending is not None:
            self.consumers[pending.consumer].pending.remove(entry_id)
        return pending is not None


class Stream(CollectionValue, gc=False, eq=True):
    """An append-only log of entries. Unlike other types, an empty stream is not deleted."""

    type_name = "stream"
    entries: StreamIdMap[Fields] = msgspec.field(default_factory=lambda: StreamIdMap(packs=True))
    last_id: int = 0
    """The highest ID ever added."""
    deleted_id: int = 0
    """The highest ID deleted by XDEL."""
    added: int = 0
    groups: dict[bytes, ConsumerGroup] = msgspec.field(default_factory=dict)

    def __len__(self) -> int:
        return len(self.entries)

    def encoding(self, settings: Settings) -> str:
        return "stream"

    @property
    def estimated_bytes(self) -> int:
        size = self.entries.packed_bytes
        _, first_fields = next(self.entries.items(), (0, ()))
        if not size:
            entry_bytes = ELEMENT_BYTES + sum(ELEMENT_BYTES + len(word) for word in first_fields)
            size = len(self) * entry_bytes
        return OBJECT_BYTES + size

    def copy(self) -> "Stream":
        groups = copy.deepcopy(self.groups)
        return Stream(self.entries.copy(), self.last_id, self.deleted_id, self.added, groups)

    def add(self, entry_id: int, fields: Fields, block_max: int = BLOCK_ENTRIES_MAX) -> None:
        """Appends an entry to the stream. `entry_id` must be greater than the last entry's ID."""
        self.entries.put(entry_id, fields, block_max)
        self.last_id = entry_id
        self.added += 1

    def delete(self, entry_id: int) -> bool:
        """Deletes an entry and returns whether it existed."""
        if self.entries.remove(entry_id) is None:
            return False
        self.deleted_id = max(self.deleted_id, entry_id)
        return True

    def is_entry_needed_by_group(self, entry_id: int) -> bool:
        """Returns whether a consumer group has yet to read or to acknowledge an entry."""
        return any(
            entry_id > group.last_id or group.pending.get(entry_id) is not None for group in self.groups.values()
        )

    def count_entries_added_through(self, entry_id: int) -> int | None:
        """Returns how many entries were ever added with an ID up to `entry_id`, or None if the count is unknown."""
        # As in Redis, the count is known only at the stream's ends, where no deleted entry can distort it.
        is_within_emptied_stream = not self.entries and entry_id <= self.last_id
        if not self.added or is_within_emptied_stream or entry_id == self.last_id:
            return self.added
        first_id = self.entries.first_id
        if entry_id > self.last_id or entry_id > first_id or self.deleted_id >= first_id:
            return None
        trimmed = self.added - len(self.entries)
        return trimmed + 1 if entry_id == first_id else trimmed

    def has_tombstones_from(self, entry_id: int) -> bool:
        """Returns whether XDEL may have deleted an entry at or after an ID."""
        return bool(self.entries) and self.deleted_id >= max(self.entries.first_id, entry_id, 1)

    def advance_consumer_group(self, group: ConsumerGroup, entry_id: int) -> None:
        if group.entries_read is not None and not self.has_tombstones_from(entry_id):
            group.entries_read += 1
        elif self.added:
            group.entries_read = self.count_entries_added_through(entry_id)
        group.last_id = entry_id

    def lag(self, group: ConsumerGroup) -> int | None:
        """Returns the number of entries that a group has not read, or None if it is unknown."""
        read = group.entries_read
        if not self.added:
            return 0
        if read is None or self.has_tombstones_from(group.last_id):
            read = self.count_entries_added_through(group.last_id)
        return None if read is None else self.added - read
