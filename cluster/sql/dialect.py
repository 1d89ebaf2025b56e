"""The interfaces through which `SessionRelay` uses a server's wire protocol."""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol, TypeAlias

from cluster.sql.requests import StatementRequest

Message: TypeAlias = tuple[int, int, int]
"""A message's kind, which is not 0, and its start and end."""
Read: TypeAlias = tuple[bool, bytes, float]
"""Whether a read came from the client, its bytes, and its time."""


class InjectableError(NamedTuple):
    """An error that a fault can inject."""

    code: str
    message: str
    encoded: bytes


class Framer(Protocol):
    """Finds the messages that a session follows in one direction of a connection."""

    held: bytes
    """The start of a message, which cannot be forwarded until more of it arrives."""

    @property
    def is_between_messages(self) -> bool: ...

    def split(self, data: bytes) -> tuple[bytes, list[Message]]:
        """Returns the bytes that can be forwarded, and the selected messages that start in them."""


class Session(Protocol):
    """Follows a connection's messages and its transaction status, and reports each statement to the pipeline."""

    pending: deque[StatementRequest | None]
    """The requests without a result, in order. None stands for a message of `ready_kind` that the server will send."""
    replayed_s: float | None
    """The arrival time of the current messages, if they have bypassed the pipeline and are only counted."""

    def track_requests(self, data: bytes, messages: Iterable[Message]) -> None: ...

    def track_responses(self, data: bytes, messages: Iterable[Message]) -> None: ...

    def count_round_trips(self, reads: Sequence[Read], at: int) -> int:
        """Counts the reads from `at` that need no tracking, and returns the position of the first other read."""


class Dialect(Protocol):
    """The messages of a wire protocol that the relay needs for faults."""

    statement_kinds: tuple[int, ...]
    """The kinds of the client's messages that execute statements."""
    sync_kind: int
    """The kind of the client's message that ends a pipeline."""
    ready_kind: int
    """The kind of the server's last response to a query or a pipeline."""
    error_kind: int
    errors: Mapping[str, InjectableError]
    """The errors by their names in fault rules."""
    fatal_error: str
    """The name of the error after which the connection closes."""

    def new_framers(self) -> tuple[Framer, Framer]:
        """Returns the framers of a connection's requests and responses."""

    def is_result(self, request: StatementRequest, kind: int) -> bool:
        """Returns whether a response belongs to the result, so that a fault may drop or delay it."""

    def failing_replacement(self, request: StatementRequest, message: bytes, *, is_closing: bool) -> bytes:
        """Returns the messages that make the server fail instead of executing the request's `message`."""

    def is_replacement_error(self, error: bytes) -> bool:
        """Returns whether `failing_replacement` has caused an error."""

    def strip_replacement_responses(self, request: StatementRequest, responses: bytes) -> bytes:
        """Returns the responses that precede the error, without those to `failing_replacement`."""
