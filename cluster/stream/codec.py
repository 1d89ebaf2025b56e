"""The interface between a `CodecConnection` and its protocol."""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, Generic, Protocol, TypeAlias, TypeVar

from cluster.pipeline import FAILED, ClientRequest

Response: TypeAlias = list[bytes | bytearray | memoryview] | None
"""The parts of an encoded response, or None if the client expects no response."""
Result: TypeAlias = Response | Callable[[], Coroutine[Any, Any, Response]]
"""A response, or a function that produces it while the connection starts its next request."""

_log = logging.getLogger(__name__)


class StreamRequest(ClientRequest):
    """A request on a `CodecConnection`. Its codec sets `outcome`, and the connection calls `finish`."""

    outlasts_connection = False
    """Set while a fault rule may hold back a request whose client disconnects without waiting for a response."""


RequestT = TypeVar("RequestT", bound=StreamRequest)


class FrameReader(Protocol):
    """Splits the bytes of one connection into frames, each with one request."""

    @property
    def partial_bytes(self) -> int:
        """The number of bytes that the reader holds of an incomplete frame."""

    def get_buffer(self) -> memoryview:
        """Returns the buffer for the next read."""

    def on_bytes_received(self, count: int) -> list[memoryview]:
        """Returns the frames that the next `count` bytes complete. Raises ValueError for an invalid frame."""


class ClientConnection(Protocol):
    """The part of a `CodecConnection` that a codec uses."""

    transport: asyncio.Transport
    host: str
    peer: str

    def close_gracefully(self) -> None: ...

    def close(self) -> None: ...

    def abort(self) -> None: ...


class Codec(ABC, Generic[RequestT]):
    """The protocol and the state of one connection.

    A codec should not keep its connection, because the cycle would keep the buffers until a garbage collection.
    """

    reader: FrameReader
    supports_half_close = False
    """Whether requests are answered after the client's EOF. A disconnect then does not cancel a request that waits."""

    @abstractmethod
    def describe(self, frame: memoryview) -> RequestT:
        """Returns the request of a frame, with its operation and user. It must not raise."""

    @abstractmethod
    async def serve(self, frame: memoryview, request: RequestT) -> Result:
        """Admits a request, and executes it with its fault. An exception closes the connection."""

    def may_overlap(self, frame: memoryview) -> bool:
        """Returns whether a request may start before the deferred responses of earlier requests are ready."""
        return False

    def record_cancellation(self, frame: memoryview, request: RequestT) -> None:
        """Completes the description of a request that `serve` may not have decoded."""

    def record_error(self, request: RequestT, error: BaseException) -> None:
        """Sets the outcome of a request that has raised an exception."""
        request.outcome = FAILED
        request.set_error("UNKNOWN_SERVER_ERROR", "internal error; see the node's log")

    def close_after_error(self, connection: ClientConnection, error: BaseException) -> None:
        """Closes the connection, when the responses that precede the failed request have been written."""
        _log.error("a request failed", exc_info=error, extra={"client": connection.host})
        connection.abort()

    def close(self) -> None:
        """Releases the state of a connection that has ended. It may be called more than once."""
