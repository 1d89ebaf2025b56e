"""A sans-I/O HTTP/2 connection for clients and servers (RFC 9113).

`receive` takes bytes and returns events; `take_output` returns the bytes to send. Nothing here blocks, reads a clock or
raises for invalid input. A stream error resets the stream and is reported as StreamEnded. A connection error sends
GOAWAY and is reported as ConnectionFailed, after which input is ignored.

A connection is built in layers. Each is a file with a class that extends the previous one:

    SendLayer    outbound.py     sending: flow control, queues, scheduling
    ControlLayer control.py      control frames, flood protection, stream and connection errors
    MessageLayer messages.py     header blocks and data: requests, responses, trailers
    Connection   here            the public interface, and frame parsing

Inheritance is used instead of four objects, so that a frame costs only one call, to its handler.
"""

from collections.abc import Callable

from net.rpc.http2 import frames, settings, validation
from net.rpc.http2.errors import Http2ErrorCode, LocalProtocolError, RemoteProtocolError, StreamProtocolError
from net.rpc.http2.events import (
    CompleteResponseReceived,
    ConnectionFailed,
    DataReceived,
    HeadersReceived,
    Http2Event,
    StreamEnded,
)
from net.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, STREAM_ID_MAX, TRAILERS_FLAGS
from net.rpc.http2.limits import Http2Limits
from net.rpc.http2.messages import MessageLayer
from net.rpc.http2.outbound import DEFAULT_WINDOW_BYTES, SMALL_BLOCK_BYTES
from net.rpc.http2.stream import Stream

_pack_header = frames.HEADER.pack
_unpack_header = frames.HEADER.unpack_from
_HEADER_BYTES = frames.HEADER.size


class Connection(MessageLayer):
    """One HTTP/2 connection. Call `start` first, then `receive` with whatever the transport read."""

    def __init__(self, limits: Http2Limits, *, client: bool) -> None:
        super().__init__(limits, client=client)
        self._leftover = b""
        """The received bytes of an incomplete frame."""
        self._preface_left = b"" if client else frames.PREFACE
        """The part of the client's preface that a server has not received yet."""

    # ---- public interface

    def start(self) -> None:
        """Queues this side's preface: settings, and the connection's window."""
        limits = self.limits
        values = {
            settings.INITIAL_WINDOW_SIZE: limits.stream_window_bytes,
            settings.MAX_FRAME_SIZE: limits.frame_bytes_max,
            settings.MAX_HEADER_LIST_SIZE: limits.header_list_bytes_max,
        }
        if self.client:
            self.out.append(frames.PREFACE)
            values[settings.ENABLE_PUSH] = 0
        else:
            values[settings.MAX_CONCURRENT_STREAMS] = limits.streams_max
            if limits.takes_extended_connect:
                values[settings.ENABLE_CONNECT_PROTOCOL] = 1
        self.out.append(frames.settings_frame(values))
        extra = limits.connection_window_bytes - DEFAULT_WINDOW_BYTES
        if extra:
            self.out.append(frames.window_update_frame(0, extra))
            self.receive_window += extra

    @property
    def can_open_stream(self) -> bool:
        return (
            not self.going_away
            and not self.failed
            and len(self.streams) < self.peer.streams_max
            and self._next_stream_id <= STREAM_ID_MAX
        )

    @property
    def stream_ids_exhausted(self) -> bool:
        """Whether a client has used all stream IDs (section 5.1.1) and needs a new connection."""
        return self._next_stream_id > STREAM_ID_MAX

    def open_stream(self, block: bytes, *, ends: bool = False) -> Stream:
        """Opens a stream with a request's header block. Raises LocalProtocolError unless `can_open_stream`."""
        if not self.client or not self.can_open_stream:
            raise LocalProtocolError("a stream cannot be opened here now")
        stream = Stream(self._next_stream_id, self.peer.initial_window_bytes, self.limits.stream_window_bytes)
        self._next_stream_id += 2
        self.streams[stream.id] = stream
        self.send_headers(stream, block, ends=ends)
        return stream

    def send_request(self, block: bytes, data: bytes) -> Stream:
        """Opens a stream with a complete request, usually without queueing. Raises LocalProtocolError unless
        `can_open_stream`.
        """
        size = len(data)
        peer = self.peer
        # `can_open_stream`, inlined because the call would cost as much as this entire check.
        is_usable = self.client and not self.going_away and not self.failed
        has_free_stream = len(self.streams) < peer.streams_max and self._next_stream_id <= STREAM_ID_MAX
        fits_windows = size <= self.send_window and size <= peer.initial_window_bytes
        fits_frames = size <= peer.frame_bytes_max and len(block) <= SMALL_BLOCK_BYTES
        can_send_now = is_usable and has_free_stream and fits_windows and fits_frames
        if not can_send_now or self.blocked or self._block_prefix:
            stream = self.open_stream(block)
            self.send_data(stream, data, ends=True)
            return stream
        stream_id = self._next_stream_id
        self._next_stream_id = stream_id + 2
        stream = Stream(stream_id, peer.initial_window_bytes - size, self.limits.stream_window_bytes)
        stream.local_ended = stream.end_sent = True
        self.streams[stream_id] = stream
        self.send_window -= size
        self.data_frames += 1
        self.out += (
            _pack_header(len(block) >> 8, len(block) & 0xFF, HEADERS, END_HEADERS, stream_id),
            block,
            _pack_header(size >> 8, size & 0xFF, DATA, END_STREAM, stream_id),
            data,
        )
        return stream

    def receive(self, data: bytes, now_s: float) -> list[Http2Event]:
        """Processes received bytes at monotonic time `now_s` and returns the events. Never raises for invalid input."""
        self.traffic.received_bytes += len(data)
        events = self._events = []
        if self.failed:
            return events
        self._now_s = now_s
        if not self.blocked:
            self._control_replies = 0
        try:
            self._parse_frames(data)
        except RemoteProtocolError as fault:
            self._fail_connection(fault)
        return events

    # ---- frame parsing

    def _parse_frames(self, data: bytes) -> None:
        buffer = self._leftover + data if self._leftover else data
        at = self._skip_preface(buffer) if self._preface_left else 0
        end = len(buffer)
        frame_bytes_max = self.limits.frame_bytes_max
        while end - at >= _HEADER_BYTES:
            high, low, kind, flags, stream_id = _unpack_header(buffer, at)
            length = high << 8 | low
            if length > frame_bytes_max:
                raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, f"a frame of {length} bytes")
            start = at + _HEADER_BYTES
            stop = start + length
            if stop > end:
                break
            at = stop
            stream_id &= STREAM_ID_MAX
            if not self._settings_seen and kind != frames.SETTINGS:
                raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS")
            if self._open_block is not None and kind != frames.CONTINUATION:
                raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "a header block is interrupted")
            try:
                if kind == DATA:
                    self._on_data(buffer, start, stop, flags, stream_id)
                elif kind == HEADERS:
                    try_fast_path = self._try_complete_response if self.client else self._try_complete_request
                    message_end = try_fast_path(buffer, start, stop, stream_id) if flags == END_HEADERS else 0
                    if message_end:
                        at = message_end
                    else:
                        self._on_headers(buffer, start, stop, flags, stream_id)
                else:
                    handler = _HANDLERS.get(kind)
                    if handler is None:
                        # Unknown types are ignored (section 5.5), but count as idle work.
                        self._rate_limit_unproductive_frame()
                    else:
                        handler(self, buffer, start, stop, flags, stream_id)
            except StreamProtocolError as fault:
                self._reset_on_stream_error(fault)
        self._leftover = buffer[at:] if at < end else b""

    def _skip_preface(self, buffer: bytes) -> int:
        """Validates the received part of the client preface, and returns its length in `buffer`."""
        expected = self._preface_left
        part = buffer[: len(expected)]
        if not expected.startswith(part):
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "not an HTTP/2 preface")
        self._preface_left = expected[len(part) :]
        return len(part)

    def _try_complete_request(self, buffer: bytes, start: int, stop: int, stream_id: int) -> int:
        """Processes a request's HEADERS frame at `start` together with its only DATA frame, as a fast path.

        Returns the position after the DATA frame, or 0 if the fast path does not apply.
        """
        data_at = stop + _HEADER_BYTES
        if data_at > len(buffer):
            return 0
        high, low, kind, flags, second_id = _unpack_header(buffer, stop)
        size = high << 8 | low
        end: int = data_at + size
        limits = self.limits
        block = self._decoder.cache.get(buffer[start:stop])
        is_last_data_frame = kind == DATA and flags == END_STREAM and second_id == stream_id
        if block is None or not is_last_data_frame or end > len(buffer):
            return 0
        fits_windows = size <= limits.stream_window_bytes and size <= self.receive_window
        if not fits_windows or size > limits.frame_bytes_max:
            return 0
        if not block.valid_as & validation.REQUEST or block.content_length is not None:
            return 0
        is_new_client_stream = stream_id & 1 and self.last_remote_id < stream_id <= self.refuse_above
        if not is_new_client_stream or len(self.streams) >= limits.streams_max:
            return 0
        self.receive_window -= size
        self._connection_owed += size
        if self._connection_owed >= self._connection_grant:
            self._replenish_connection_window()
        self.last_remote_id = stream_id
        stream = Stream(stream_id, self.peer.initial_window_bytes, limits.stream_window_bytes - size)
        stream.remote_headers = stream.remote_ended = True
        stream.opened_s = self._now_s
        self.streams[stream_id] = stream
        self._events += (
            HeadersReceived(stream, block, False, False),
            DataReceived(stream, buffer[data_at:end], 0, True),
        )
        return end

    def _try_complete_response(self, buffer: bytes, start: int, stop: int, stream_id: int) -> int:
        """Fast path: processes a response's HEADERS at `start` together with its only DATA frame and its trailers.

        Returns the end position, or 0 without side effects if the frames must be processed one by one. Both header
        blocks must be in the decoder's cache, so they do not modify the dynamic table.
        """
        data_at = stop + _HEADER_BYTES
        if data_at + _HEADER_BYTES > len(buffer):
            return 0
        high, low, kind, flags, second_id = _unpack_header(buffer, stop)
        size = high << 8 | low
        data_end = data_at + size
        trailers_at = data_end + _HEADER_BYTES
        is_plain_data_frame = kind == DATA and not flags and second_id == stream_id
        if not is_plain_data_frame or not size or trailers_at > len(buffer):
            return 0
        high, low, kind, flags, third_id = _unpack_header(buffer, data_end)
        end: int = trailers_at + (high << 8 | low)
        is_trailers_frame = kind == HEADERS and flags == TRAILERS_FLAGS and third_id == stream_id
        if not is_trailers_frame or end > len(buffer) or end - start > self.limits.frame_bytes_max:
            return 0
        stream = self.streams.get(stream_id)
        cache = self._decoder.cache
        head = cache.get(buffer[start:stop])
        trailers = cache.get(buffer[trailers_at:end])
        if stream is None or head is None or trailers is None:
            return 0
        are_validated = head.valid_as & validation.RESPONSE and trailers.valid_as & validation.TRAILERS
        if not are_validated or head.content_length is not None:
            return 0
        _, status = head.fields[0]  # A valid response starts with `:status`.
        awaits_response = stream.end_sent and not stream.remote_headers
        fits_windows = size <= stream.receive_window and size <= self.receive_window
        if status != b"200" or not awaits_response or not fits_windows:
            return 0
        self.receive_window -= size
        self._connection_owed += size
        if self._connection_owed >= self._connection_grant:
            self._replenish_connection_window()
        stream.remote_headers = stream.remote_ended = stream.closed = True
        del self.streams[stream_id]
        self._events.append(CompleteResponseReceived(stream, head, buffer[data_at:data_end], trailers))
        return end

    def _fail_connection(self, fault: RemoteProtocolError) -> None:
        self.failed = True
        self._leftover = b""
        self._open_block = None
        self.out.append(frames.goaway_frame(self.last_remote_id, fault.code, fault.reason.encode()[:256]))
        for stream in list(self.streams.values()):
            self._remove_stream(stream)
            self._events.append(StreamEnded(stream, fault.code, f"connection: {fault.reason}", remote=False))
        self._events.append(ConnectionFailed(fault.code, fault.reason))


# Unbound functions: bound methods would form a reference cycle with each connection.
_HANDLERS: dict[int, Callable[[Connection, bytes, int, int, int, int], None]] = {
    frames.PRIORITY: Connection._on_priority,
    frames.RST_STREAM: Connection._on_reset,
    frames.SETTINGS: Connection._on_settings,
    frames.PUSH_PROMISE: Connection._on_push_promise,
    frames.PING: Connection._on_ping,
    frames.GOAWAY: Connection._on_goaway,
    frames.WINDOW_UPDATE: Connection._on_window_update,
    frames.CONTINUATION: Connection._on_continuation,
}
