"""Handling of received header blocks and data (RFC 9113 sections 6.1, 6.2, 6.10 and 8.1).

Invariants:

- Every header block is decoded, in order, even for refused or closed streams, to keep the HPACK table in sync.
- Every DATA frame counts against the connection's window, even on closed streams.
- No other frame may come between the first and last frame of a header block.
"""

from net.rpc.http2 import frames, validation
from net.rpc.http2.control import ControlLayer
from net.rpc.http2.errors import Http2ErrorCode, RemoteProtocolError, StreamProtocolError
from net.rpc.http2.events import DataReceived, HeadersReceived
from net.rpc.http2.frames import STREAM_ID_MAX
from net.rpc.http2.headers import HeaderBlock, HeaderDecoder, PartialHeaderBlock
from net.rpc.http2.limits import Http2Limits
from net.rpc.http2.stream import Stream

_uint32 = frames.UINT32.unpack_from
_PRIORITY_BYTES = 5
"""The size of the stream dependency and weight in a HEADERS frame."""
_INFORMATIONAL_DIGIT = ord("1")
_PADDED_OR_PRIORITY = frames.PADDED | frames.PRIORITY_FLAG


class MessageLayer(ControlLayer):
    """The part of an HTTP/2 connection that receives requests (server) or responses (client)."""

    def __init__(self, limits: Http2Limits, *, client: bool) -> None:
        super().__init__(limits, client=client)
        self._decoder = HeaderDecoder(limits.header_list_bytes_max, limits.header_cache_bytes_max)
        self._open_block: PartialHeaderBlock | None = None
        """The header block that waits for CONTINUATION frames, or None."""
        self.refuse_above = STREAM_ID_MAX
        """The last stream ID in this endpoint's final GOAWAY. Streams with higher IDs are ignored."""

    def _on_data(self, buffer: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        length = stop - start
        self.receive_window -= length
        if self.receive_window < 0:
            raise RemoteProtocolError(Http2ErrorCode.FLOW_CONTROL_ERROR, "more data than the connection's window")
        self._connection_owed += length
        if self._connection_owed >= self._connection_grant:
            self._replenish_connection_window()
        stream = self.streams.get(stream_id)
        if stream is None:
            self._on_frame_for_closed_stream(stream_id, "DATA")
            return
        if stream.remote_ended:
            raise StreamProtocolError(stream_id, Http2ErrorCode.STREAM_CLOSED, "DATA after END_STREAM")
        if not stream.remote_headers:
            raise StreamProtocolError(stream_id, Http2ErrorCode.PROTOCOL_ERROR, "DATA before HEADERS")
        stream.receive_window -= length
        if stream.receive_window < 0:
            raise StreamProtocolError(
                stream_id, Http2ErrorCode.FLOW_CONTROL_ERROR, "more data than the stream's window"
            )
        if flags & frames.PADDED:  # The first byte is the length of the padding.
            if start == stop or buffer[start] >= length:
                raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "padding longer than its frame")
            data = buffer[start + 1 : stop - buffer[start]]
        else:
            data = buffer[start:stop]
        ends = flags & frames.END_STREAM != 0
        has_content_length = stream.expected_bytes >= 0
        if has_content_length:
            self._check_content_length(stream, len(data), ended=ends)
        if ends:
            self._events.append(DataReceived(stream, data, 0, True))
            self._on_remote_end_stream(stream)
            return
        if not data:
            self._rate_limit_unproductive_frame()
        stream.unconsumed += length
        self.unconsumed += length
        self._events.append(DataReceived(stream, data, length, False))

    def _check_content_length(self, stream: Stream, size: int, *, ended: bool) -> None:
        stream.expected_bytes -= size
        if stream.expected_bytes < 0 or (ended and stream.expected_bytes):
            raise StreamProtocolError(
                stream.id, Http2ErrorCode.PROTOCOL_ERROR, "content-length does not match the data"
            )

    # ---- header blocks

    def _on_headers(self, buffer: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        self_dependent = False
        if flags & _PADDED_OR_PRIORITY:
            end = stop
            if flags & frames.PADDED:
                if start == stop or buffer[start] >= stop - start:
                    raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "padding longer than its frame")
                stop -= buffer[start]
                start += 1
            if flags & frames.PRIORITY_FLAG:
                if stop - start < _PRIORITY_BYTES:
                    raise RemoteProtocolError(
                        Http2ErrorCode.FRAME_SIZE_ERROR, f"HEADERS of {end - start} bytes with priority"
                    )
                dependency_id = _uint32(buffer, start)[0] & STREAM_ID_MAX
                self_dependent = dependency_id == stream_id
                start += _PRIORITY_BYTES
        block = buffer[start:stop]
        if flags & frames.END_HEADERS:
            self._on_header_block(stream_id, block, bool(flags & frames.END_STREAM), self_dependent)
            return
        if stream_id == 0:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        ends = bool(flags & frames.END_STREAM)
        self._open_block = PartialHeaderBlock(stream_id, [block], len(block), ends, self_dependent)

    def _on_continuation(self, buffer: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        block = self._open_block
        if block is None or block.stream_id != stream_id:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "CONTINUATION without its HEADERS")
        block.size += stop - start
        block.frames += 1
        if block.size > self.limits.header_block_bytes_max or block.frames > self.limits.continuations_max:
            raise RemoteProtocolError(Http2ErrorCode.ENHANCE_YOUR_CALM, "a header block that is too long")
        block.parts.append(buffer[start:stop])
        if flags & frames.END_HEADERS:
            self._open_block = None
            self._on_header_block(stream_id, b"".join(block.parts), block.ends, block.self_dependent)

    def _on_header_block(self, stream_id: int, encoded: bytes, ends: bool, self_dependent: bool) -> None:
        if stream_id == 0:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        block = self._decoder.decode(encoded)
        stream = self.streams.get(stream_id)
        if self_dependent:
            if not self.client:
                self.last_remote_id = max(self.last_remote_id, stream_id)
            raise StreamProtocolError(stream_id, Http2ErrorCode.PROTOCOL_ERROR, "a stream that depends on itself")
        if stream is None:
            if self.client or stream_id <= self.last_remote_id:
                self._on_frame_for_closed_stream(stream_id, "HEADERS")
                return
            self._on_request(stream_id, block, ends)
        elif stream.remote_ended:
            raise StreamProtocolError(stream_id, Http2ErrorCode.STREAM_CLOSED, "HEADERS after END_STREAM")
        elif not stream.remote_headers:
            self._on_response(stream, block, ends)
        else:
            self._on_trailers(stream, block, ends)

    def _on_request(self, stream_id: int, block: HeaderBlock, ends: bool) -> None:
        if not stream_id & 1:
            raise RemoteProtocolError(Http2ErrorCode.PROTOCOL_ERROR, "a client's stream has an even number")
        self.last_remote_id = stream_id
        if stream_id > self.refuse_above:
            self._remember_reset(stream_id)  # GOAWAY has already refused this stream.
            self._rate_limit_unproductive_frame()
            return
        if len(self.streams) >= self.limits.streams_max:
            raise StreamProtocolError(stream_id, Http2ErrorCode.REFUSED_STREAM, "too many streams")
        if block.oversize and self.limits.reports_oversize:
            pass  # The truncated fields cannot be validated.
        elif not block.valid_as & validation.REQUEST or block.oversize:
            self._validate_block(stream_id, block, validation.REQUEST)
        stream = Stream(stream_id, self.peer.initial_window_bytes, self.limits.stream_window_bytes)
        stream.remote_headers = True
        stream.opened_s = self._now_s
        self.streams[stream_id] = stream
        if block.content_length is not None:
            stream.expected_bytes = block.content_length
            if ends:
                self._check_content_length(stream, 0, ended=True)
        self._events.append(HeadersReceived(stream, block, ends, False))
        if ends:
            stream.remote_ended = True

    def _on_response(self, stream: Stream, block: HeaderBlock, ends: bool) -> None:
        if not block.valid_as & validation.RESPONSE or block.oversize:
            self._validate_block(stream.id, block, validation.RESPONSE)
        _, status = block.fields[0]  # A valid response starts with `:status`.
        if status[0] == _INFORMATIONAL_DIGIT:  # More header blocks follow (RFC 9110 section 15.2).
            if ends:
                raise StreamProtocolError(
                    stream.id, Http2ErrorCode.PROTOCOL_ERROR, "an informational response that ends"
                )
            self._rate_limit_unproductive_frame()
            if self.limits.reports_informational:
                self._events.append(HeadersReceived(stream, block, False, False))
            return
        stream.remote_headers = True
        if block.content_length is not None:
            has_body = status not in (b"204", b"304") and not stream.answers_head
            if has_body:
                stream.expected_bytes = block.content_length
                if ends:
                    self._check_content_length(stream, 0, ended=True)
        self._events.append(HeadersReceived(stream, block, ends, False))
        if ends:
            self._on_remote_end_stream(stream)

    def _on_trailers(self, stream: Stream, block: HeaderBlock, ends: bool) -> None:
        if not ends:
            raise StreamProtocolError(stream.id, Http2ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        if not block.valid_as & validation.TRAILERS or block.oversize:
            self._validate_block(stream.id, block, validation.TRAILERS)
        has_content_length = stream.expected_bytes >= 0
        if has_content_length:
            self._check_content_length(stream, 0, ended=True)
        self._events.append(HeadersReceived(stream, block, True, True))
        self._on_remote_end_stream(stream)

    def _validate_block(self, stream_id: int, block: HeaderBlock, kind: int) -> None:
        if block.oversize:
            raise StreamProtocolError(stream_id, Http2ErrorCode.ENHANCE_YOUR_CALM, "a header list that is too long")
        fault = validation.validation_error(block, kind)
        if fault is not None:
            raise StreamProtocolError(stream_id, Http2ErrorCode.PROTOCOL_ERROR, fault)
