"""State machines that are defined by command and query classes."""

import asyncio
from collections.abc import AsyncIterator, Container, Iterator, Sequence
from functools import partial
from types import GeneratorType
from typing import Generic, TypeVar, cast

import msgspec

from cluster.replica.commands import CommandRefused, Query, ResultT, StateCodec, StateT, Steps
from cluster.replica.interface import DeferredCommandResult, ReplicaStopped
from runtime.decode_errors import DECODE_ERRORS

StructT = TypeVar("StructT", bound=msgspec.Struct)

CHUNK_BYTES = 256 << 10


class CommandStateMachine(Generic[StateT]):
    """Applies commands and answers queries. Subclasses define how the state is stored.

    Results are the commands' return values. The proposer raises a result that is a CommandRefused or ReplicaError.
    """

    def __init__(self, state: StateT) -> None:
        self.state = state
        self.codec = StateCodec(type(state))
        self.is_removed = False
        """Whether the replica has been removed from this member, so that its storage is closed."""

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[object]:
        """Applies commands in order. Long-running commands yield to the event loop."""
        results: list[object] = []
        for index, data in commands:
            result = self.apply_command(index, data)
            results.append(result)
            if isinstance(result, DeferredCommandResult):
                break
        self.end_batch()
        return results

    def apply_command(self, index: int, data: bytes) -> object:
        result = self.codec.apply(data, self.state)
        if type(result) is GeneratorType:
            try:
                next(result)
                return DeferredCommandResult(partial(self._run_remaining_steps, result))
            except StopIteration as end:
                result = end.value
            except CommandRefused as refused:
                result = refused
        self.commit_or_abort_command(succeeded=not isinstance(result, Exception))
        return result

    async def _run_remaining_steps(self, steps: Steps[object]) -> object:
        """Runs the remaining steps of a long-running command. Queries may run between the steps."""
        result: object = None
        try:
            while True:
                await asyncio.sleep(0)
                next(steps)
        except StopIteration as end:
            result = end.value
        except CommandRefused as refused:
            result = refused
        self.commit_or_abort_command(succeeded=not isinstance(result, Exception))
        self.end_batch()
        return result

    def commit_or_abort_command(self, *, succeeded: bool) -> None:
        """Commits the current command's changes if it `succeeded`, and otherwise discards them."""

    def end_batch(self) -> None:
        """Lets a subclass act after a batch of commands has been applied. Does nothing by default."""

    async def run_query(self, query: Query[StateT, ResultT]) -> ResultT:
        """Runs a query on the current state. Raises CommandRefused."""
        while True:
            if self.is_removed:
                raise ReplicaStopped("the replica has been removed from this node")
            state = self.state
            answer = query.answer(state)
            if type(answer) is not GeneratorType:
                return cast("ResultT", answer)
            try:
                # Restart the query if a snapshot replaces the state meanwhile.
                while self.state is state and not self.is_removed:
                    next(answer)
                    await asyncio.sleep(0)
            except StopIteration as end:
                return cast("ResultT", end.value)


class StructStateMachine(CommandStateMachine[StructT]):
    """A `cluster.replica.StateMachine` whose state is an in-memory Struct. A snapshot serializes it in one blocking
    step, so keep the state to a few megabytes.
    """

    def snapshot(self) -> Iterator[bytes]:
        data = msgspec.msgpack.encode(self.state)
        for start in range(0, len(data), CHUNK_BYTES):
            yield data[start : start + CHUNK_BYTES]

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        try:
            data = b"".join([chunk async for chunk in chunks])
            self.state = msgspec.msgpack.decode(data, type=type(self.state))
        except DECODE_ERRORS as error:
            raise ValueError(f"not a state: {error}") from error
