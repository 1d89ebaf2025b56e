"""The state machine of a shard, which dispatches each command to its section.

A section is a part of a shard's state with its own commands: see `cluster.replica.commands`. A command's `prefix` is
the section number.

    total = await shard.propose(Add(by=3))                # on any broker; returns once a quorum has synced it
"""

from collections.abc import AsyncIterator, Container, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import Protocol, runtime_checkable

import msgspec

from cluster.replica.commands import StateCodec, UnknownCommand
from runtime.decode_errors import DECODE_ERRORS


class ShardSectionId(IntEnum):
    """A command's first byte, which selects the part of a shard's state to modify. Numbers are never reused."""

    PARTITIONS = 1
    CATALOG = 2
    GROUPS = 3
    TRANSACTIONS = 4
    QUEUES = 5


class ShardSection(Protocol):
    """A part of a shard's state that has its own commands, such as its partitions or its groups."""

    def apply(self, command: memoryview) -> object:
        """Applies a command deterministically and returns the result for the proposer. Never raises."""


@runtime_checkable
class SerializableSection(ShardSection, Protocol):
    """A part of a shard's state that is serialized in full into each checkpoint."""

    def save(self) -> bytes:
        """Serializes the section's entire state."""

    def load(self, saved: bytes) -> None:
        """Replaces the state with the output of `save`. Raises msgspec.MsgspecError."""


class StructStateSection:
    """A part of a shard's state that is stored in one Struct and serialized directly."""

    def __init__(self, state: msgspec.Struct) -> None:
        self.state = state
        self._codec = StateCodec(type(state))
        self._saved = msgspec.msgpack.Decoder(type(state))

    def apply(self, command: memoryview) -> object:
        return self._codec.apply(command, self.state)

    def save(self) -> bytes:
        return msgspec.msgpack.encode(self.state)

    def load(self, saved: bytes) -> None:
        """Replaces the state with the output of `save`. Raises msgspec.MsgspecError."""
        loaded = self._saved.decode(saved)
        # Update in place, because readers hold references to the state.
        for name in self.state.__struct_fields__:
            setattr(self.state, name, getattr(loaded, name))
        # Clear any cached properties derived from the fields.
        getattr(self.state, "__dict__", {}).clear()


class ShardMachine:
    """A shard's state machine, which routes commands to its partitions, groups, transactions or queues."""

    accepts_views = True
    """Record batches stay in the Raft log's buffers, which the partition logs share until they have written them."""

    def __init__(self, sections: Mapping[ShardSectionId, ShardSection]) -> None:
        self._sections = {int(section): state for section, state in sections.items()}

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> Sequence[object]:
        return [self._apply(memoryview(command)) for _, command in commands]

    def _apply(self, command: memoryview) -> object:
        number = command[0] if command else 0
        state = self._sections.get(number)
        # All replicas skip an unknown section in the same way.
        return UnknownCommand(f"section {number}") if state is None else state.apply(command[1:])

    def save(self) -> dict[int, bytes]:
        """Serializes each state section that implements `SerializableSection`. Returns them by section number."""
        return {
            number: state.save() for number, state in self._sections.items() if isinstance(state, SerializableSection)
        }

    def load(self, saved: Mapping[int, bytes]) -> None:
        """Restores the shard's state sections from serialized data, by section number. Raises MsgspecError."""
        for number, data in saved.items():
            state = self._sections.get(number)
            if isinstance(state, SerializableSection):
                state.load(data)

    def snapshot(self) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(self.save())

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        try:
            self.load(msgspec.msgpack.decode(b"".join([chunk async for chunk in chunks]), type=dict[int, bytes]))
        except DECODE_ERRORS as error:
            raise ValueError(f"not a shard's state: {error}") from error
