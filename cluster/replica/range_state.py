"""The state of a shard that owns a range of routing keys and can split. It performs no I/O.

Each shard stores its own range and the splits that it has made, so the shard's log orders every command relative to
every split. A command whose routing keys the shard no longer owns is rejected with WrongShard and has no effect.
"""

from typing import ClassVar, TypeVar

import msgspec
from msgspec import Struct

from cluster.replica.interface import ReplicaError
from cluster.replica.record_state import RecordEngine, RecordState

DESCRIPTOR_KEY = b"\xffdescriptor"
DESCRIPTOR_VERSION = b"\x01"


class WrongShard(ReplicaError):
    """The shard does not own the request's routing key."""

    definite = True


class SpansShards(ReplicaError):
    """The routing keys of a command belong to more than one shard."""

    definite = True


class Split(Struct, frozen=True):
    """A split, in which a shard gives its keys from `key` upwards to a new Raft group."""

    key: bytes
    child: int
    """The ID of the new Raft group."""
    log_ids: dict[int, int]
    """The child's initial voters, each with the ID of its log in the parent when the split was proposed."""
    leader: int
    """The member that proposed the split. It starts the child's first election."""
    index: int = 0
    """The split's index in the parent's log. The child's log continues from it, so a key's indexes always increase."""


class ShardDescriptor(Struct, frozen=True):
    """The range and the lineage of a shard."""

    group: int
    """The shard's Raft group, or 0 while the replica waits for its first snapshot."""
    low: bytes
    high: bytes | None
    """The exclusive upper bound of the routing keys, or None if there is none."""
    parent: int = 0
    """The group from which this shard was split off, or 0 for an initial shard."""
    first_index: int = 0
    """The log index of the split that created this shard."""
    splits: tuple[Split, ...] = ()
    """The splits that this shard has made, oldest first."""

    def contains(self, key: bytes) -> bool:
        return self.low <= key and (self.high is None or key < self.high)

    def encode(self) -> bytes:
        return DESCRIPTOR_VERSION + msgspec.msgpack.encode(self)

    @staticmethod
    def decode(data: bytes) -> "ShardDescriptor":
        """Decodes a stored descriptor. Raises ValueError for a format that this release does not know."""
        if data[:1] != DESCRIPTOR_VERSION:
            raise ValueError(f"the shard descriptor has the unknown format version {data[:1].hex()}")
        return msgspec.msgpack.decode(data[1:], type=ShardDescriptor)


class RangeState(RecordState):
    """The records of one range of routing keys.

    A record whose key is one of `partitioned_prefixes`, a routing key and an optional suffix belongs to the shard that
    owns the routing key. If there are suffixes, no routing key may be a prefix of another. A split copies all other
    records to both halves. Keys that start with the byte 0xff are reserved.
    """

    partitioned_prefixes: ClassVar[tuple[bytes, ...]]
    """The non-empty key prefixes of the records that a split divides. No prefix may end with the byte 0xff."""
    routing_key_bytes: ClassVar[int | None] = None
    """The fixed length of routing keys, or None if a routing key is the entire key after its prefix."""

    def __init__(self, engine: RecordEngine) -> None:
        """Loads the state. It is called again after a split or a snapshot, so it can build in-memory indexes."""
        super().__init__(engine)
        stored = engine.get(DESCRIPTOR_KEY)
        self.descriptor = ShardDescriptor(0, b"", b"") if stored is None else ShardDescriptor.decode(stored)
        """The shard's range and lineage. The range is empty while the replica waits for its first snapshot."""
        self.request_keys: list[bytes] = []
        """A routed command that batches requests adds the routing key of each, for the shard's load statistics.
        Otherwise the command counts as one request. The list is not part of the replicated state.
        """

    def on_split(self, split: Split, *, is_child: bool) -> None:
        """Adjusts one half of a split, for example to delete unpartitioned records or to record lineage.

        It runs like a command on each half, must be deterministic and must not raise. `descriptor` is already the new
        one, reads still see the records of both halves, and its writes are atomic with the split.
        """

    def record_range(self, prefix: bytes) -> tuple[bytes, bytes]:
        """Returns the bounds of the keys that this shard owns under one of `partitioned_prefixes`."""
        high = self.descriptor.high
        end = _prefix_end(prefix) if high is None else prefix + high
        return prefix + self.descriptor.low, end

    def apply_split(self, split: Split, *, is_child: bool) -> None:
        """Reduces this state to one half of a split, and writes the result to the engine."""
        old = self.descriptor
        if is_child:
            self.descriptor = ShardDescriptor(split.child, split.key, old.high, old.group, split.index)
        else:
            self.descriptor = msgspec.structs.replace(old, high=split.key, splits=(*old.splits, split))
        self.begin_command(split.index)
        for prefix in self.partitioned_prefixes:
            if is_child:
                self.delete_range(prefix, prefix + split.key)
            else:
                self.delete_range(prefix + split.key, _prefix_end(prefix))
        self.on_split(split, is_child=is_child)
        self.put(DESCRIPTOR_KEY, self.descriptor.encode())
        self.commit_command()
        self.write_batch()


RangeStateT = TypeVar("RangeStateT", bound=RangeState)


def _prefix_end(prefix: bytes) -> bytes:
    return prefix[:-1] + bytes([prefix[-1] + 1])
