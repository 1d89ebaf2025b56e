"""The state machine of a range shard, which checks the routing keys of commands and applies splits.

    routed command   0x01, length u16 of the lowest routing key, length u16 of the highest, both keys, the command
    split            0x02, a `Split` in MessagePack

Any other log entry is a command for the shard as a whole. MessagePack encodes no command with these first bytes.
"""

import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import cast

import msgspec

from cluster.replica.command_machine import CommandStateMachine
from cluster.replica.commands import UnknownCommand
from cluster.replica.interface import DeferredCommandResult
from cluster.replica.range_state import RangeStateT, ShardDescriptor, Split, WrongShard
from cluster.replica.record_machine import RecordStateMachine
from cluster.replica.split_policy import LoadTracker, SizeEstimate
from runtime.decode_errors import DECODE_ERRORS
from runtime.failpoints import failpoint, register

ROUTED = 1
SPLIT = 2
ROUTING_KEY_BYTES_MAX = 0xFFFF
PARENT_UPDATED = register("split.parent_updated")

_HEADER = struct.Struct("<BHH")
_decode_split = msgspec.msgpack.Decoder(Split).decode


def encode_routed(low: bytes, high: bytes, command: bytes) -> bytes:
    """Returns the log entry of a command with routing keys from `low` to `high` inclusive. Raises ValueError."""
    if max(len(low), len(high)) > ROUTING_KEY_BYTES_MAX:
        raise ValueError(f"a routing key is longer than {ROUTING_KEY_BYTES_MAX} bytes")
    if high == low:
        high = b""  # A single key is stored once.
    return b"".join((_HEADER.pack(ROUTED, len(low), len(high)), low, high, command))


def encode_split(split: Split) -> bytes:
    """Returns the log entry of a split."""
    return bytes([SPLIT]) + msgspec.msgpack.encode(split)


class RangeMachine(RecordStateMachine[RangeStateT]):
    """The state machine of a `RangeState`."""

    def __init__(
        self,
        opened: RecordStateMachine[RangeStateT],
        initial: ShardDescriptor | None,
        create_child: Callable[[int, Split], Awaitable[None]],
        on_range_changed: Callable[[], None],
    ) -> None:
        """Takes the place of `opened`. `initial` is the descriptor of an initial shard that has stored none.
        `create_child` receives the parent's group ID and a split, and returns once the child is durable.
        """
        CommandStateMachine.__init__(self, opened.state)
        self.fill = opened.fill
        self.load = LoadTracker()
        self.size = SizeEstimate()
        self.is_splitting = False
        self._initial = initial
        self._create_child = create_child
        self._on_range_changed = on_range_changed
        self._set_initial_descriptor()

    def _set_initial_descriptor(self) -> None:
        if self._initial is not None and not self.state.descriptor.group:
            self.state.descriptor = self._initial

    def owns(self, low: bytes, high: bytes) -> bool:
        """Returns whether the local state has all routing keys from `low` to `high` inclusive."""
        descriptor = self.state.descriptor
        return descriptor.low <= low and (descriptor.high is None or high < descriptor.high)

    def apply_command(self, index: int, data: bytes) -> object:
        kind = data[0] if data else 0
        is_replayed = index <= self.state.index
        if is_replayed or kind not in (ROUTED, SPLIT):
            return super().apply_command(index, data)
        if kind == SPLIT:
            return self._begin_split(index, data)
        if len(data) < _HEADER.size:
            return UnknownCommand("the routing header is truncated")
        _, low_bytes, high_bytes = _HEADER.unpack_from(data)
        low_end = _HEADER.size + low_bytes
        high_end = low_end + high_bytes
        low = data[_HEADER.size : low_end]
        high = data[low_end:high_end] or low
        if not self.owns(low, high):
            return WrongShard("the shard has split")
        self.state.request_keys.clear()
        result = super().apply_command(index, data[high_end:])
        self.load.record_all(self.state.request_keys or (low,))
        return result

    def _begin_split(self, index: int, data: bytes) -> object:
        try:
            split = msgspec.structs.replace(_decode_split(data[1:]), index=index)
        except DECODE_ERRORS as error:
            return UnknownCommand(str(error))
        descriptor = self.state.descriptor
        if split.key == descriptor.low or not descriptor.contains(split.key):
            return WrongShard("the split key is not inside the shard")
        self.is_splitting = True
        return DeferredCommandResult(partial(self._split, split))

    async def _split(self, split: Split) -> None:
        # The child must be durable before the parent drops its half. A crash in between replays the split.
        await self._create_child(self.state.descriptor.group, split)
        self.state.apply_split(split, is_child=False)
        self.reload_state()
        self.load = LoadTracker()
        self.is_splitting = False
        self._on_range_changed()
        failpoint(PARENT_UPDATED)

    def reload_state(self) -> None:
        """Replaces the state object, which rebuilds its in-memory indexes and restarts long-running queries."""
        self.state = type(self.state)(self.state.engine)

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        await super().restore(chunks)
        self._set_initial_descriptor()
        self._on_range_changed()


def range_machine(machine: RecordStateMachine[RangeStateT]) -> RangeMachine[RangeStateT]:
    """Returns the state machine of a range shard with its specific type."""
    return cast("RangeMachine[RangeStateT]", machine)
