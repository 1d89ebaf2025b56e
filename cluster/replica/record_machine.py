"""The state machine for a state that is stored as records in an engine."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TypeVar

import msgspec

from cluster.replica.command_machine import CHUNK_BYTES, CommandStateMachine
from cluster.replica.interface import ReplicaError
from cluster.replica.record_state import METADATA_KEY, RecordEngine, RecordState
from runtime.decode_errors import DECODE_ERRORS
from runtime.failpoints import failpoint, register
from storage.engine import WriteBatch
from storage.memory import MemoryEngine

RecordStateT = TypeVar("RecordStateT", bound=RecordState)

APPLIED = register("records.applied")
CHUNK_ROWS = 2_000
decode_snapshot_records = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode
"""Decodes the records in a snapshot chunk. Raises DECODE_ERRORS."""


class RecordStateMachine(CommandStateMachine[RecordStateT]):
    """A replicated state machine that stores the changes of each applied batch of commands in one engine write."""

    def __init__(
        self,
        kind: type[RecordStateT],
        engine: RecordEngine,
        fill: Callable[[AsyncIterator[WriteBatch]], Awaitable[RecordEngine]],
    ) -> None:
        """Creates the state machine. `fill` writes a restored state into a new engine and returns that engine."""
        super().__init__(kind(engine))
        self.fill = fill

    def apply_command(self, index: int, data: bytes) -> object:
        if index <= self.state.index:
            # After a crash, the state can be ahead of the index that the replica recorded.
            return ReplicaError("the command was applied, but its result is not known")
        self.state.begin_command(index)
        return super().apply_command(index, data)

    def commit_or_abort_command(self, *, succeeded: bool) -> None:
        if succeeded:
            self.state.commit_command()
        else:
            self.state.abort_command()

    def end_batch(self) -> None:
        self.state.write_batch()
        failpoint(APPLIED)

    def snapshot(self) -> Iterator[bytes]:
        """Yields all records in key order, as encoded lists of pairs."""
        snapshot = self.state.engine.snapshot()
        try:
            rows = list[tuple[bytes, bytes]]()
            size = 0
            for row in snapshot.scan(None, METADATA_KEY):
                rows.append(row)
                size += len(row[0]) + len(row[1])
                if size >= CHUNK_BYTES or len(rows) >= CHUNK_ROWS:
                    yield msgspec.msgpack.encode(rows)
                    rows = []
                    size = 0
            yield msgspec.msgpack.encode(rows)
        finally:
            snapshot.close()

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the state with the snapshot in `chunks`. Raises ValueError, with no change, if it is invalid."""
        self.state = type(self.state)(await self.fill(decode_batches(chunks)))


async def decode_batches(chunks: AsyncIterator[bytes]) -> AsyncIterator[WriteBatch]:
    """Yields one write batch for each snapshot chunk. Raises ValueError."""
    async for chunk in chunks:
        batch = WriteBatch()
        try:
            batch.operations.extend(decode_snapshot_records(chunk))
        except DECODE_ERRORS as error:
            raise ValueError(f"not a state of records: {error}") from error
        yield batch


def in_memory_state_machine(kind: type[RecordStateT]) -> RecordStateMachine[RecordStateT]:
    """Returns a state machine whose key-value records are stored only in memory."""

    async def create_restored_engine(batches: AsyncIterator[WriteBatch]) -> RecordEngine:
        engine = MemoryEngine(kind.merge_operator)
        async for batch in batches:
            engine.write(batch)
        return engine

    return RecordStateMachine(kind, MemoryEngine(kind.merge_operator), create_restored_engine)
