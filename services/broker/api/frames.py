"""Splits a connection's byte stream into request frames, each prefixed with an int32 length.

Memory use follows the bytes received, not the declared length. An oversized Produce request is received without its
largest batches; any other oversized request is rejected.
"""

import struct

from runtime.read_buffer import shared_read_buffer
from services.broker.api.oversized_produce import OversizedProduceReader
from services.broker.wire.codec import Buffer

READ_BYTES = 256 * 1024
"""Maximum bytes per socket read for small frames."""
SMALL_FRAME_BYTES = 64 * 1024
"""The maximum size of a frame that is assembled from chunks. A larger frame gets a dedicated buffer."""
ALLOCATE_AFTER_BYTES = SMALL_FRAME_BYTES // 4
"""Bytes of a large frame that must arrive before its buffer is allocated."""
FRAME_BYTES_MIN = 8
"""Size of the header fields in every request: API key, version and correlation ID."""
LOGIN_FRAME_BYTES = (2, 64 * 1024)
"""The minimum and maximum frame size before a login. A SASL message after SaslHandshake v0 has no header."""

PRODUCE = b"\0\0"
"""The encoded API key of a Produce request."""

_SIZE = struct.Struct(">i")


def with_length(parts: list[Buffer]) -> list[Buffer]:
    """Returns the frame of an encoded response."""
    return [_SIZE.pack(sum(map(len, parts))), *parts]


class FrameReader:
    """Splits the bytes of one connection into frames."""

    def __init__(self, frame_max: int) -> None:
        self._frame_min = FRAME_BYTES_MIN
        self._frame_max = frame_max
        """The current size limit of a frame. Before a login, it is lower than the configured `_request_max`."""
        self._request_max = frame_max
        self._accepts_oversized = True
        self._scratch = shared_read_buffer(READ_BYTES)
        self._partial_frame = b""
        """The start of an incomplete frame, including its length, unless it is large or oversized."""
        self._large_frame: memoryview | None = None
        """A large frame that is being received; its buffer grows as it is filled."""
        self._large_frame_size = 0
        self._large_frame_filled = 0
        """The bytes of `_large_frame` that have arrived."""
        self._oversized: OversizedProduceReader | None = None
        """The reader of the oversized Produce request that is being received, or None."""

    def limit_to_login(self, *, is_limited: bool) -> None:
        """Applies or lifts the size limit for a client that has not logged in. Either way, SASL messages pass."""
        self._frame_min, login_max = LOGIN_FRAME_BYTES
        self._frame_max = min(login_max, self._request_max) if is_limited else self._request_max
        self._accepts_oversized = not is_limited

    @property
    def partial_bytes(self) -> int:
        if self._oversized is not None:
            return self._oversized.held_bytes
        return len(self._partial_frame) if self._large_frame is None else self._large_frame_filled

    def get_buffer(self) -> memoryview:
        return self._scratch if self._large_frame is None else self._large_frame[self._large_frame_filled :]

    def on_bytes_received(self, count: int) -> list[memoryview]:
        """Returns the frames that the next `count` bytes complete. Raises ValueError for an invalid frame size."""
        if self._large_frame is not None:
            return self._advance_large_frame(self._large_frame, count)
        frames: list[memoryview] = []
        data = self._partial_frame + self._scratch[:count]
        view = memoryview(data)
        position = 0
        end = len(data)
        if self._oversized is not None:
            position = self._feed_oversized(self._oversized, view, frames)
        while end - position >= _SIZE.size:
            (size,) = _SIZE.unpack_from(data, position)
            begin = position + _SIZE.size
            available = end - begin
            if size > self._frame_max and self._accepts_oversized:
                api_key = view[begin : begin + len(PRODUCE)]
                if api_key == PRODUCE:
                    reader = OversizedProduceReader(size, self._frame_max)
                    position = begin + self._feed_oversized(reader, view[begin:], frames)
                    continue
                if PRODUCE.startswith(api_key):
                    break  # The API key is incomplete, and may still be that of Produce.
            if not self._frame_min <= size <= self._frame_max:
                raise ValueError(f"a frame of {size} bytes")
            if available < size:
                if size > SMALL_FRAME_BYTES and available >= ALLOCATE_AFTER_BYTES:
                    self._large_frame_size = size
                    self._large_frame = self._grow_buffer(view[begin:])
                    position = end
                break
            position = begin + size
            frames.append(view[begin:position])
        self._partial_frame = data[position:]
        return frames

    def _feed_oversized(self, request: OversizedProduceReader, data: memoryview, frames: list[memoryview]) -> int:
        """Feeds `data` to an oversized request and returns the number of bytes consumed."""
        taken = data[: request.remaining_bytes]
        request.feed(taken)
        self._oversized = request
        if not request.remaining_bytes:
            self._oversized = None
            frames.append(memoryview(request.kept))
        return len(taken)

    def _advance_large_frame(self, frame: memoryview, count: int) -> list[memoryview]:
        self._large_frame_filled += count
        if self._large_frame_filled == self._large_frame_size:
            self._large_frame = None
            return [frame]
        if self._large_frame_filled == len(frame):
            self._large_frame = self._grow_buffer(frame)
        return []

    def _grow_buffer(self, received: memoryview) -> memoryview:
        self._large_frame_filled = len(received)
        doubled_bytes = max(2 * self._large_frame_filled, SMALL_FRAME_BYTES)
        capacity = min(self._large_frame_size, doubled_bytes)
        grown = memoryview(bytearray(capacity))
        grown[: self._large_frame_filled] = received
        return grown
