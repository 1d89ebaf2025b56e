"""Handling of received control frames (settings, window updates, pings, resets, GOAWAY) and of protocol errors.

Invariants:

- A peer's stream IDs only increase; a lower ID without a `Stream` is closed.
- Everything that is cheap for a peer to send is rate-limited: empty frames, resets, and replies that it does not read.
"""

from net.rpc.http2 import frames
from net.rpc.http2.errors import Http2ErrorCode, RemoteProtocolError, StreamProtocolError
from net.rpc.http2.events import GoAwayReceived, PingAcknowledged, PingReceived, SettingsReceived, StreamEnded
from net.rpc.http2.frames import STREAM_ID_MAX, WINDOW_MAX
from net.rpc.http2.limits import FloodLimiter, Http2Limits
from net.rpc.http2.outbound import PING_ACK_DELAY_S, SendLayer
from net.rpc.http2.stream import Stream

_uint32 = frames.UINT32.unpack_from

TINY_INCREMENT_BYTES = 1024
"""The WINDOW_UPDATE increment below which a frame counts against the rate limit for unproductive frames."""
RAPID_RESET_S = 1.0
"""The age in seconds below which a stream's reset counts toward the Rapid Reset flood limit."""
MESSAGE_BYTES_MIN = 32
"""The bytes of sent data that count as one message in the peer's allowance of control frames."""


class ControlLayer(SendLayer):
    """The layer that handles control frames. A frame's payload is `buffer[start:stop]`."""

    def __init__(self, limits: Http2Limits, *, client: bool) -> None:
        super().__init__(limits, client=client)
        self._idle_work = FloodLimiter(limits.idle_work, "frames that carry nothing")
        self._resets = FloodLimiter(limits.resets, "reset streams")
        self.address_reset_limiter: FloodLimiter | None = None
        """The rate limiter, shared per peer address, for stream resets that outnumber a connection's responses."""
        self._resets_seen = 0
        self._window_granted = self.send_window
        """The total connection window that the peer has granted. Minus `send_window`, it is the total data sent."""
        self._settings_seen = False
        self._control_replies = 0
        """The number of replies to control frames that were queued while the transport was full."""
        self._next_stream_id = 1
        self.last_remote_id = 0
        """The highest ID of a stream that the peer has opened, or 0 if there is none."""
        self.going_away = False
        """Whether the peer has sent GOAWAY, after which no streams may be opened."""

    def _on_priority(self, buffer: bytes, start: int, stop: int, _flags: int, stream_id: int) -> None:
        if stream_id == 0:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if stop - start != 5:
            raise StreamProtocolError(stream_id, Http2ErrorCode.FRAME_SIZE_ERROR, "PRIORITY length is not 5")
        dependency_id = _uint32(buffer, start)[0] & STREAM_ID_MAX
        if dependency_id == stream_id:
            raise StreamProtocolError(stream_id, Http2ErrorCode.PROTOCOL_ERROR, "a stream that depends on itself")
        self._rate_limit_unproductive_frame()

    def _on_reset(self, buffer: bytes, start: int, stop: int, _flags: int, stream_id: int) -> None:
        if stop - start != 4:
            raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM length is not 4")
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_stream_not_idle(stream_id, "RST_STREAM")
            self._rate_limit_unproductive_frame()
            return
        code = _uint32(buffer, start)[0]
        self._remove_stream(stream)
        is_refused = code == Http2ErrorCode.REFUSED_STREAM
        self._events.append(StreamEnded(stream, code, "reset by the peer", remote=True, unprocessed=is_refused))
        if self.client:
            return
        if stream.end_sent:
            # The response is complete, so the reset only cancels the rest of the request.
            self._rate_limit_unproductive_frame()
        elif self._now_s - stream.opened_s < RAPID_RESET_S:
            self._rate_limit_reset()

    def _on_settings(self, buffer: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        if stream_id:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        length = stop - start
        if flags & frames.ACK:
            if length:
                raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "a SETTINGS acknowledgement with settings")
            if not self._settings_seen:
                raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "the first frame is not SETTINGS")
            self._rate_limit_unproductive_frame()
            return
        if length % 6:
            raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "SETTINGS length is not a multiple of 6")
        self._rate_limit_unproductive_frame()
        previous_window_bytes = self.peer.initial_window_bytes
        self.peer.apply(buffer[start:stop], from_server=self.client)
        self._settings_seen = True
        self._queue_control_reply(frames.SETTINGS_ACK)
        change = self.peer.initial_window_bytes - previous_window_bytes
        if change:
            for stream in self.streams.values():
                stream.send_window += change
                if stream.send_window > WINDOW_MAX:
                    raise RemoteProtocolError(Http2ErrorCode.FLOW_CONTROL_ERROR, "settings overflow a stream's window")
                if stream.queue:
                    self._waiting[stream] = None
            self._send_queued_frames()
        self._events.append(SettingsReceived())

    def _on_push_promise(self, _buffer: bytes, _start: int, _stop: int, _flags: int, _stream_id: int) -> None:
        raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE, which is not allowed here")

    def _on_ping(self, buffer: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        if stream_id:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if stop - start != 8:
            raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "PING length is not 8")
        self._rate_limit_unproductive_frame()
        opaque = buffer[start:stop]
        if flags & frames.ACK:
            self._events.append(PingAcknowledged(opaque))
            return
        acknowledgement = frames.ping_frame(opaque, acknowledge=True)
        if opaque == frames.BANDWIDTH_PING and not self._delayed_ping_ack:
            self._delayed_ping_ack = acknowledgement
            self._ping_ack_due_s = self._now_s + PING_ACK_DELAY_S
        else:
            self._queue_control_reply(acknowledgement)
        self._events.append(PingReceived())

    def _on_goaway(self, buffer: bytes, start: int, stop: int, _flags: int, stream_id: int) -> None:
        if stream_id:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if stop - start < 8:
            raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "GOAWAY of less than 8 bytes")
        self._rate_limit_unproductive_frame()
        last_stream_id, code = frames.GOAWAY_HEAD.unpack_from(buffer, start)
        last_stream_id &= STREAM_ID_MAX
        self.going_away = True
        if self.client:
            refused = [stream for stream in self.streams.values() if stream.id > last_stream_id]
            for stream in refused:
                self._remove_stream(stream)
                self._remember_reset(stream.id)
                self._events.append(StreamEnded(stream, code, "refused by GOAWAY", remote=True, unprocessed=True))
        self._events.append(GoAwayReceived(last_stream_id, code, buffer[start + 8 : stop]))

    def _on_window_update(self, buffer: bytes, start: int, stop: int, _flags: int, stream_id: int) -> None:
        if stop - start != 4:
            raise RemoteProtocolError(Http2ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE length is not 4")
        increment = _uint32(buffer, start)[0] & STREAM_ID_MAX
        if increment < TINY_INCREMENT_BYTES:
            self._rate_limit_unproductive_frame()
        if stream_id == 0:
            if increment == 0:
                raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "a window update by 0")
            self.send_window += increment
            self._window_granted += increment
            if self.send_window > WINDOW_MAX:
                raise RemoteProtocolError(Http2ErrorCode.FLOW_CONTROL_ERROR, "the connection's window overflows")
            self._send_queued_frames()
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_stream_not_idle(stream_id, "WINDOW_UPDATE")
            self._rate_limit_unproductive_frame()
            return
        if increment == 0:
            raise StreamProtocolError(stream_id, Http2ErrorCode.PROTOCOL_ERROR, "a window update by 0")
        stream.send_window += increment
        if stream.send_window > WINDOW_MAX:
            raise StreamProtocolError(stream_id, Http2ErrorCode.FLOW_CONTROL_ERROR, "the stream's window overflows")
        if stream.queue:
            self._waiting[stream] = None
            self._send_queued_frames()

    # ---- closed streams, errors and floods

    def _on_remote_end_stream(self, stream: Stream) -> None:
        stream.remote_ended = True
        if stream.end_sent:
            self._remove_stream(stream)

    def _check_stream_not_idle(self, stream_id: int, what: str) -> None:
        if stream_id == 0:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, f"{what} on stream 0")
        is_client_stream = bool(stream_id & 1)
        is_local_stream = is_client_stream == self.client
        is_idle = stream_id >= self._next_stream_id if is_local_stream else stream_id > self.last_remote_id
        if is_idle:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, f"{what} on idle stream {stream_id}")

    def _on_frame_for_closed_stream(self, stream_id: int, what: str) -> None:
        """Handles a frame for a closed stream. It is ignored if this side reset the stream, as the peer
        may not know.
        """
        self._check_stream_not_idle(stream_id, what)
        if stream_id in self._reset_by_us:
            self._rate_limit_unproductive_frame()
            return
        if what == "HEADERS":
            raise RemoteProtocolError(Http2ErrorCode.STREAM_CLOSED, f"HEADERS on closed stream {stream_id}")
        raise StreamProtocolError(stream_id, Http2ErrorCode.STREAM_CLOSED, f"{what} on closed stream {stream_id}")

    def _reset_on_stream_error(self, fault: StreamProtocolError) -> None:
        stream = self.streams.get(fault.stream_id)
        self._queue_control_reply(frames.reset_frame(fault.stream_id, fault.code))
        self._remember_reset(fault.stream_id)
        if stream is not None:
            self._remove_stream(stream)
            self._events.append(StreamEnded(stream, fault.code, fault.reason, remote=False))
        self._rate_limit_reset()

    def _rate_limit_reset(self) -> None:
        self._resets.charge(self._now_s, self.data_frames)
        self._resets_seen += 1
        if self._resets_seen > self.data_frames and self.address_reset_limiter is not None:
            self.address_reset_limiter.charge(self._now_s)

    def _rate_limit_unproductive_frame(self) -> None:
        # A frame may carry hundreds of small messages, and clients may send a window update for each.
        sent_bytes = self._window_granted - self.send_window
        self._idle_work.charge(self._now_s, self.data_frames + sent_bytes // MESSAGE_BYTES_MIN)

    def _queue_control_reply(self, frame: bytes) -> None:
        """Queues the reply to a control frame. Raises RemoteProtocolError if the peer leaves too many replies
        unread.
        """
        if self.blocked:
            self._control_replies += 1
            if self._control_replies > self.limits.control_replies_max:
                raise RemoteProtocolError(
                    Http2ErrorCode.ENHANCE_YOUR_CALM, "too many control frames and none of the replies read"
                )
        self.out.append(frame)
