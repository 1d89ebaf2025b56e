"""The sending half of a connection: frame output, flow control and per-stream queues.

Invariants:

- A stream's frames are sent in order. Streams are served round-robin, one frame each.
- While `blocked` (the transport's buffer is full), streams send nothing, not even header blocks. A stream that cannot
  finish stays open, so a peer that does not read can cause buffering for at most `streams_max` streams.
- Sending never makes the `send_window` of the connection or a stream negative.
- However large the windows are, one `take_output` contains at most about OUTPUT_BYTES_MAX of queued data, so that the
  transport can signal backpressure before it receives more.
"""

from collections import deque

from net.rpc.http2 import frames
from net.rpc.http2.errors import Http2ErrorCode, LocalProtocolError
from net.rpc.http2.events import Http2Event, StreamDrained
from net.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, TRAILERS_FLAGS
from net.rpc.http2.headers import TABLE_SIZE_ZERO
from net.rpc.http2.limits import Http2Limits
from net.rpc.http2.settings import PeerSettings
from net.rpc.http2.stream import QueuedPayload, Stream
from net.rpc.http2.traffic import Http2Traffic

DEFAULT_WINDOW_BYTES = 65_535
"""The flow-control window with which a connection starts (RFC 9113 section 6.9.2)."""
QUEUE_LOW_BYTES = 32 * 1024
"""Low-water mark of a stream's queue, at which its writer is resumed."""
OUTPUT_BYTES_MAX = 256 * 1024
"""Maximum bytes of queued data that are written before the transport is checked for backpressure."""
RESETS_REMEMBERED_MAX = 1024
"""The maximum number of locally reset streams that are remembered, since their frames may still arrive."""
BULK_BYTES = 8 * 1024
"""The output size in bytes that counts as bulk traffic, for which bandwidth is worth measuring. It is below a quarter
of the smallest flow-control window, the amount that a peer replenishes at a time.
"""
PING_ACK_DELAY_S = 10.0
"""Maximum seconds to delay the reply to a bandwidth ping while the output is small."""
SMALL_BLOCK_BYTES = 8 * 1024
"""The maximum size in bytes of a header block that the send fast paths accept."""

_pack = frames.HEADER.pack


class SendLayer:
    """The sending half of an HTTP/2 connection. `ControlLayer` and `MessageLayer` add the receiving half."""

    def __init__(self, limits: Http2Limits, *, client: bool) -> None:
        self.limits = limits
        self.client = client
        self.peer = PeerSettings()
        self.streams: dict[int, Stream] = {}
        self.send_window = DEFAULT_WINDOW_BYTES
        self.blocked = False
        """Whether the transport's buffer is full."""
        self.failed = False
        """Whether GOAWAY has been sent for a peer's error, after which the connection can only be closed."""
        self.out: list[bytes] = []
        """The outgoing bytes that wait to be written to the transport, in order."""
        self._delayed_ping_ack = b""
        """The withheld ACK of a BANDWIDTH_PING. It is sent once the output reaches BULK_BYTES or after
        PING_ACK_DELAY_S, because an ACK after each small call would cost as much as the call.
        """
        self._ping_ack_due_s = 0.0
        self._now_s = 0.0
        self.traffic = Http2Traffic()
        """The byte counters for this connection, updated once per read and write rather than per message."""
        self.data_frames = 0
        """The number of DATA frames sent. Each one increases the peer's allowance of control frames."""
        self.queued_bytes = 0
        """Bytes queued on all streams. A payload counts in full until its last byte has been sent."""
        self.dequeued_bytes = 0
        """Total bytes that were queued and have since been sent."""
        self.has_more_output = False
        """Whether more data can be sent once the transport has taken the output: see `produce_more_output`."""
        self._pumped_bytes = 0
        """The bytes of queued data that were moved to `out` since it was last taken."""
        self.receive_window = DEFAULT_WINDOW_BYTES
        self.unconsumed = 0
        """The received bytes of all streams that the layer above has not passed to `consume` yet."""
        self._events: list[Http2Event] = []
        self._waiting: dict[Stream, None] = {}
        """The streams with queued output, in round-robin order. A stream leaves while its own window is exhausted."""
        self._block_prefix = TABLE_SIZE_ZERO
        """The bytes that must precede the next header block. It is empty after the first block."""
        self._reset_by_us: dict[int, None] = {}
        self._connection_owed = 0
        """The received bytes that have not been returned to the connection's window yet."""
        # A WINDOW_UPDATE is sent only when this many bytes are owed.
        self._stream_grant = limits.stream_window_bytes // 2
        self._connection_grant = limits.connection_window_bytes // 2

    # ---- output

    def take_output(self) -> bytes:
        if not self.out:
            return b""
        data = b"".join(self.out)
        if self._delayed_ping_ack and (len(data) >= BULK_BYTES or self._now_s >= self._ping_ack_due_s):
            data += self._delayed_ping_ack
            self._delayed_ping_ack = b""
        self.traffic.sent_bytes += len(data)
        self.out.clear()
        self._pumped_bytes = 0
        return data

    def produce_more_output(self) -> list[Http2Event]:
        """Emits queued frames that the output size limit held back. Returns StreamDrained events."""
        events = self._events = []
        self._send_queued_frames()
        return events

    def pause_sending(self) -> None:
        """Marks the transport as full, so that streams queue their output."""
        self.blocked = True

    def resume_sending(self) -> list[Http2Event]:
        """Resumes sending once the transport has drained. Returns StreamDrained events."""
        self.blocked = False
        events = self._events = []
        self._send_queued_frames()
        return events

    # ---- streams

    def send_headers(self, stream: Stream, block: bytes, *, ends: bool = False) -> None:
        """Sends a header block, and ends the stream if `ends`. Raises LocalProtocolError if it has already ended."""
        self._check_open(stream)
        if ends:
            stream.local_ended = True
        if self.blocked or stream.queue:
            self._enqueue(stream, QueuedPayload(block, is_headers=True, ends=ends))
        else:
            self._emit_headers(stream, block, ends)

    def send_data(self, stream: Stream, data: bytes, *, ends: bool = False) -> None:
        """Sends data as far as the windows allow, and queues the rest: see `Stream.queued_bytes`.

        Raises LocalProtocolError if the stream is closed or this side has already ended it.
        """
        self._check_open(stream)
        size = len(data)
        if ends:
            stream.local_ended = True
        must_queue = self.blocked or stream.queue
        fits_windows = size <= stream.send_window and size <= self.send_window
        if not must_queue and fits_windows and size <= self.peer.frame_bytes_max:
            stream.send_window -= size
            self.send_window -= size
            self.data_frames += 1
            flags = END_STREAM if ends else 0
            self.out += (_pack(size >> 8, size & 0xFF, DATA, flags, stream.id), data)
            if ends:
                self._on_end_stream_sent(stream)
            return
        self._enqueue(stream, QueuedPayload(data, is_headers=False, ends=ends))
        stream.queued_bytes += size
        self.queued_bytes += size
        self._send_queued_frames()

    def send_complete_response(self, stream: Stream, head: bytes, prefix: bytes, body: bytes, tail: bytes) -> None:
        """Sends a complete unary response (headers, `prefix + body` as data, trailers), usually without queueing.

        Raises LocalProtocolError if the stream is closed or this side has already ended it.
        """
        size = len(prefix) + len(body)
        must_queue = self.blocked or stream.queue
        is_open = not stream.local_ended and not stream.closed
        fits_windows = size <= stream.send_window and size <= self.send_window
        fits_frames = size <= self.peer.frame_bytes_max and len(head) + len(tail) <= SMALL_BLOCK_BYTES
        can_send_now = is_open and fits_windows and fits_frames
        if not can_send_now or must_queue or self._block_prefix:
            self.send_headers(stream, head)
            if size > self.peer.frame_bytes_max:
                # Concatenating would copy the large body.
                self.send_data(stream, prefix)
                self.send_data(stream, body)
            else:
                self.send_data(stream, prefix + body)
            self.send_headers(stream, tail, ends=True)
            return
        stream_id = stream.id
        self.send_window -= size
        self.data_frames += 1
        self.out += (
            _pack(len(head) >> 8, len(head) & 0xFF, HEADERS, END_HEADERS, stream_id),
            head,
            _pack(size >> 8, size & 0xFF, DATA, 0, stream_id),
            prefix,
            body,
            _pack(len(tail) >> 8, len(tail) & 0xFF, HEADERS, TRAILERS_FLAGS, stream_id),
            tail,
        )
        stream.local_ended = True
        if stream.remote_ended:
            stream.end_sent = stream.closed = True
            del self.streams[stream_id]
        else:
            self._on_end_stream_sent(stream)

    def reset_stream(self, stream: Stream, code: int) -> None:
        """Resets an HTTP/2 stream and discards its queued data. Does nothing if the stream is closed."""
        if stream.closed:
            return
        # If the request was never sent, the stream is still idle for the peer and must not be reset.
        is_request_unsent = self.client and stream.queue and stream.queue[0].is_headers
        if not is_request_unsent:
            self.out.append(frames.reset_frame(stream.id, code))
        self._remove_stream(stream)
        self._remember_reset(stream.id)

    def consume(self, stream: Stream, size: int) -> None:
        """Returns `size` processed bytes to the stream's receive window, so that the peer may send more."""
        size = min(size, stream.unconsumed)
        stream.unconsumed -= size
        self.unconsumed -= size
        if not stream.closed and not stream.remote_ended:
            stream.owed += size
            if stream.owed >= self._stream_grant:
                self.out.append(frames.window_update_frame(stream.id, stream.owed))
                stream.receive_window += stream.owed
                stream.owed = 0
        self._replenish_connection_window()

    # ---- the connection

    def ping(self, opaque: bytes) -> None:
        """Sends a PING. PingAcknowledged will carry the same eight bytes."""
        if len(opaque) != 8:
            raise LocalProtocolError("a ping carries eight bytes")
        self.out.append(frames.ping_frame(opaque, acknowledge=False))

    def send_goaway(
        self, last_stream_id: int, code: Http2ErrorCode = Http2ErrorCode.NO_ERROR, debug: bytes = b""
    ) -> None:
        """Sends GOAWAY, which tells the peer that streams above `last_stream_id` will not be served."""
        self.out.append(frames.goaway_frame(last_stream_id, code, debug))

    # ---- internals

    def _check_open(self, stream: Stream) -> None:
        if stream.closed or stream.local_ended:
            raise LocalProtocolError(f"sending on a stream that has ended: {stream!r}")

    def _enqueue(self, stream: Stream, item: QueuedPayload) -> None:
        if stream.queue is None:
            stream.queue = deque()
        stream.queue.append(item)
        self._waiting[stream] = None

    def _emit_headers(self, stream: Stream, block: bytes, ends: bool) -> None:
        if self._block_prefix:
            block = self._block_prefix + block
            self._block_prefix = b""
        flags = END_STREAM if ends else 0
        self.out.append(frames.headers_frames(stream.id, block, flags, self.peer.frame_bytes_max))
        if ends:
            self._on_end_stream_sent(stream)

    def _on_end_stream_sent(self, stream: Stream) -> None:
        stream.end_sent = True
        if stream.remote_ended:
            self._remove_stream(stream)
        elif not self.client and self.limits.resets_early:
            # A complete response needs no more of the request (RFC 9113 section 8.1). Without the reset, a peer that
            # never ends its side would keep the stream open forever.
            self.reset_stream(stream, Http2ErrorCode.NO_ERROR)

    def _send_queued_frames(self) -> None:
        """Sends frames from waiting streams round-robin, until the windows or the output limit are exhausted."""
        waiting = self._waiting
        self.has_more_output = False
        progress = True
        while progress and waiting and not self.blocked:
            progress = False
            for stream in list(waiting):
                if self._pumped_bytes >= OUTPUT_BYTES_MAX:
                    self.has_more_output = True
                    return
                if self._send_next_frame(stream):
                    progress = True

    def _send_next_frame(self, stream: Stream) -> bool:
        """Sends a stream's queued headers and at most one DATA frame. Returns whether anything was sent."""
        queue = stream.queue
        sent = False
        while queue:
            item = queue[0]
            if item.is_headers:
                queue.popleft()
                self._emit_headers(stream, item.payload, item.ends)
                sent = True
                continue
            left = len(item.payload) - item.at
            size = min(left, stream.send_window, self.send_window, self.peer.frame_bytes_max)
            if left and size <= 0:
                if stream.send_window <= 0:
                    # The stream's window is exhausted. WINDOW_UPDATE or SETTINGS will reschedule it.
                    self._waiting.pop(stream, None)
                return sent
            # A zero-length frame needs no window (section 6.9.1).
            self._emit_data(stream, item, max(size, 0))
            if item.at == len(item.payload):
                queue.popleft()
                self.queued_bytes -= item.at
                if item.ends:
                    self._on_end_stream_sent(stream)
            if queue:
                return True
            sent = True
        self._waiting.pop(stream, None)
        if queue is not None:
            stream.queue = None
        return sent

    def _emit_data(self, stream: Stream, item: QueuedPayload, size: int) -> None:
        payload = item.payload[item.at : item.at + size] if size < len(item.payload) else item.payload
        item.at += size
        stream.send_window -= size
        self.send_window -= size
        self.data_frames += 1
        self.dequeued_bytes += size
        self._pumped_bytes += size
        is_last = item.ends and item.at == len(item.payload)
        flags = END_STREAM if is_last else 0
        self.out += (frames.frame_header(size, DATA, flags, stream.id), payload)
        was_above_low_mark = stream.queued_bytes > QUEUE_LOW_BYTES
        stream.queued_bytes -= size
        if was_above_low_mark and stream.queued_bytes <= QUEUE_LOW_BYTES:
            self._events.append(StreamDrained(stream))

    def _remove_stream(self, stream: Stream) -> None:
        stream.closed = True
        self.streams.pop(stream.id, None)
        if stream.queue is not None:
            self.queued_bytes -= sum(len(item.payload) for item in stream.queue if not item.is_headers)
            stream.queue = None
            stream.queued_bytes = 0
            self._waiting.pop(stream, None)
        if stream.unconsumed:
            self.unconsumed -= stream.unconsumed
            stream.unconsumed = 0
            self._replenish_connection_window()

    def _remember_reset(self, stream_id: int) -> None:
        remembered = self._reset_by_us
        remembered[stream_id] = None
        if len(remembered) > RESETS_REMEMBERED_MAX:
            del remembered[next(iter(remembered))]

    def _replenish_connection_window(self) -> None:
        owed = self._connection_owed
        if owed >= self._connection_grant and self.unconsumed <= self.limits.unconsumed_bytes_max:
            self.out.append(frames.window_update_frame(0, owed))
            self.receive_window += owed
            self._connection_owed = 0
