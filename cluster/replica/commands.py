"""The base classes with which a service defines a replicated state: commands, which change it, and queries.

    class Seats(msgspec.Struct):
        taken: dict[str, str] = {}

    class Reserve(Command[Seats, int], tag="Reserve"):
        seat: str
        guest: str

        def apply(self, state: Seats) -> int:               # the same on every replica: no clock, no randomness
            if self.seat in state.taken:
                raise CommandRefused("SeatTaken", f"{self.seat} is taken.")
            state.taken[self.seat] = self.guest
            return len(state.taken)

Commands are stored in logs, and members of two releases run side by side. A command must therefore keep its tag and the
encoded names of its fields, and a new field needs a default. Without an explicit tag, the class name is the tag.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import cache, reduce
from operator import or_
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar, cast, dataclass_transform, get_args

import msgspec
from msgspec.msgpack import Decoder, Encoder

from cluster.replica.interface import ReplicaError
from runtime.decode_errors import DECODE_ERRORS

StateT = TypeVar("StateT")
ResultT = TypeVar("ResultT")
ResultT_co = TypeVar("ResultT_co", covariant=True)

Steps: TypeAlias = Generator[None, None, ResultT]
"""A long-running operation: a generator that lets other tasks run at each `yield`, and returns the result."""


class CommandRefused(Exception):
    """A command or query was rejected in the current state. It had no effect."""

    def __init__(self, code: str, message: str = "", **details: str) -> None:
        """Creates a rejection with a machine-readable `code`. Subclasses may keep this signature."""
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.details = details

    @classmethod
    def unavailable(cls, error: ReplicaError) -> Exception:
        return error


class UnknownCommand(ReplicaError):
    """The result of a log entry that this release cannot decode as a command. All replicas skip it identically."""

    definite = True


@dataclass_transform(frozen_default=True, field_specifiers=(msgspec.field,))
class Command(msgspec.Struct, Generic[StateT, ResultT_co], frozen=True, tag=True):
    """A state change. Any timestamps and random numbers that it needs must be among its fields."""

    prefix: ClassVar[bytes] = b""
    """The bytes that precede the encoded command and identify its state in a log shared by several states."""

    def apply(self, state: StateT) -> ResultT_co | Steps[ResultT_co]:
        """Changes the state. If it raises CommandRefused, it must do so before making any change."""
        raise NotImplementedError

    def shard(self, shards: int) -> int:
        """Returns the number of the shard that the command is for, given `shards` shards."""
        return 0


@dataclass_transform(frozen_default=True, field_specifiers=(msgspec.field,))
class Query(msgspec.Struct, Generic[StateT, ResultT_co], frozen=True, tag=True):
    """The base class of read-only requests to a replicated state machine."""

    is_local: ClassVar[bool] = False
    """Whether the result cannot be sent to another member."""
    is_load: ClassVar[bool] = True
    """Whether the query counts in the load by which a range shard splits. An internal poll does not."""

    def answer(self, state: StateT) -> ResultT_co | Steps[ResultT_co]:
        """Computes the query's result from `state`, optionally in steps between commands. Raises CommandRefused."""
        raise NotImplementedError

    def shard(self, shards: int) -> int | None:
        """Returns the number of the target shard, or None to query all shards and combine the results with `merge`."""
        return 0

    def merge(self, answers: Sequence[Any]) -> ResultT_co:
        """Combines the results of all shards."""
        raise NotImplementedError


class StateCodec(Generic[StateT]):
    """Encodes and decodes the commands and queries of a state, for the log and for RPCs."""

    def __init__(self, state: type[StateT]) -> None:
        """Registers the commands and queries of `state` defined so far. Their modules must already be imported."""
        self._commands = _message_classes_for_state(Command, state)
        self._queries = _message_classes_for_state(Query, state)
        decoder = _union_decoder(self._commands)
        self.decode_command: Callable[[bytes | memoryview], Command[StateT, object]] = decoder.decode
        """Decodes a command. Raises DECODE_ERRORS."""

    def encode(self, request: Command[StateT, ResultT] | Query[StateT, ResultT]) -> bytes:
        if type(request) not in self._commands and type(request) not in self._queries:
            # The other replicas might not know the class either, and would skip the command.
            raise TypeError(f"{type(request).__name__} was defined after its state was opened")
        return encode(request)

    def decode_query(self, data: bytes) -> Query[StateT, object]:
        """Decodes a query. Raises DECODE_ERRORS."""
        return cast("Query[StateT, object]", _union_decoder(self._queries).decode(data))

    def apply(self, data: bytes | memoryview, state: StateT) -> object:
        """Decodes and applies a command. Returns its result, or a CommandRefused or UnknownCommand instead
        of raising.
        """
        try:
            command = self.decode_command(data)
        except DECODE_ERRORS as error:
            return UnknownCommand(str(error))
        try:
            return command.apply(state)
        except CommandRefused as refused:
            return refused


def result_or_raise(result: object) -> object:
    """Returns a state machine's result, or raises it if it is an exception."""
    if isinstance(result, Exception):
        try:
            raise result
        finally:
            del result  # Break the reference cycle through the traceback.
    return result


encode = Encoder().encode


@cache
def result_decoder(kind: type) -> Decoder[Any]:
    """Returns the decoder for the result type of a command or query class, which is its last type argument."""
    *_, result_type = _type_arguments(kind)
    return Decoder(result_type)


def _type_arguments(kind: type) -> tuple[Any, ...]:
    """Returns the type arguments of a class's first base: `(Seats, int)` for `class Reserve(Command[Seats, int])`."""
    generic_base = vars(kind)["__orig_bases__"][0]
    return get_args(generic_base)


@cache
def _union_decoder(kinds: frozenset[type]) -> Decoder[Any]:
    return Decoder(reduce(or_, kinds))


def _message_classes_for_state(base: type[object], state: type[object]) -> frozenset[type[object]]:
    """Returns the concrete subclasses of `base`, which is Command or Query, whose state type is `state`."""
    classes: set[type[object]] = set()
    for kind in base.__subclasses__():
        state_type, *_ = _type_arguments(kind)
        if state_type is state:
            classes.update(_concrete_subclasses(kind))
    return frozenset(classes)


def _concrete_subclasses(kind: type[object]) -> Iterator[type[object]]:
    # A class with unbound type parameters is only a base class.
    if not vars(kind)["__parameters__"]:
        yield kind
    for subclass in kind.__subclasses__():
        yield from _concrete_subclasses(subclass)
