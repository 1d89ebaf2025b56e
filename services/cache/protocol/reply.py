"""Command replies as values independent of the protocol version. `protocol/writer.py` encodes them.

| value | RESP2 | RESP3 |
|---|---|---|
| `str` | simple string | simple string |
| `bytes`, `bytearray` | bulk string | bulk string |
| `int` | integer | integer |
| `float` | bulk string | double |
| `bool` | integer | boolean |
| `None` | null bulk string | null |
| `NULL_ARRAY_REPLY` | null array | null |
| `list`, `tuple` | array | array |
| `dict` | array of alternating keys and values | map |
| `SetReply` | array | set |
| `PairsReply` | flat array | array of pairs |
| `VerbatimString` | bulk string | verbatim string |
| `EncodedReply` | its bytes, unchanged | the same |
| `PushMessage` | array | push |
| `MultiReply` | its elements as consecutive replies | the same |
| `CommandError` | error | error |
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias


class CommandError(Exception):
    """An error reply. The message starts with the error code that clients match, such as ERR."""

    is_counted = False
    """Whether the error is already counted in the server's error statistics."""


class OutOfMemory(CommandError):
    """The command was rejected because it may need memory and the keys already exceed `maxmemory`."""

    def __init__(self) -> None:
        super().__init__("OOM command not allowed when used memory > 'maxmemory'.")


class WrongType(CommandError):
    """The key holds a value of another type."""

    def __init__(self) -> None:
        super().__init__("WRONGTYPE Operation against a key holding the wrong kind of value")


SYNTAX: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"
NOT_A_FLOAT: Final = "ERR value is not a valid float"
NO_SUCH_KEY: Final = "ERR no such key"


class NullArray:
    """The RESP null array reply."""

    __slots__ = ()


NULL_ARRAY_REPLY: Final = NullArray()


class SetReply(list["Reply"]):
    """An unordered collection, sent as a RESP3 set."""

    __slots__ = ()


class PairsReply(list[tuple["Reply", "Reply"]]):
    """A reply that consists of an ordered list of pairs."""

    __slots__ = ()


class VerbatimString(bytes):
    """Human-readable text, sent as a verbatim string."""

    __slots__ = ()


class EncodedReply(bytes):
    """A reply that another node has already encoded in RESP."""

    __slots__ = ()


class PushMessage(list["Reply"]):
    """An out-of-band RESP3 push message, such as a Pub/Sub message or a key invalidation."""

    __slots__ = ("written",)

    def __init__(self, elements: "Iterable[Reply]") -> None:
        super().__init__(elements)
        self.written: dict[int, bytes] = {}
        """The cached encoding for each protocol version."""


class MultiReply(list[PushMessage]):
    """Multiple replies to one command, as for SUBSCRIBE."""

    __slots__ = ()


Reply: TypeAlias = "str | bytes | bytearray | int | float | bool | NullArray | CommandError | Sequence[Reply] | Mapping[bytes, Reply] | None"  # noqa: E501
