"""Serves a plain HTTP request that arrives on an HTTP/2 connection.

The stream acts as the transport of an HTTP/1.1 connection with one request, so the HTTP server's limits, budgets and
handlers apply unchanged.
"""

import asyncio
from typing import Any

from net.http.fields import RESPONSE_CONTROL_HEADERS
from net.http.layouts import LayoutHeaderParser
from net.http.message import HttpError, HttpLimits
from net.http.reader import COMPLETE, IncomingResponse, ResponseReader
from net.http.writer import LAST_CHUNK, encode_chunk
from net.rpc.grpc.server.connected_client import ConnectedClient
from net.rpc.http2 import HeaderBlock, Http2ErrorCode, Stream, encode_headers
from net.rpc.http2.outbound import QUEUE_LOW_BYTES

_RESPONSE_LIMITS = HttpLimits(body_bytes_max=1 << 62)
_CONNECTION_FIELDS = frozenset({"connection", "keep-alive", "transfer-encoding"})


class HttpStream(asyncio.Transport):
    """The owner of a stream, and the transport of the HTTP/1.1 protocol that serves its request."""

    def __init__(self, connection: ConnectedClient, stream: Stream, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._connection = connection
        self._stream = stream
        self._protocol = protocol
        self._reader = ResponseReader(_RESPONSE_LIMITS, LayoutHeaderParser(RESPONSE_CONTROL_HEADERS))
        self._is_chunked = False
        self._is_paused = False
        self._is_closing = False
        self._reset_code = Http2ErrorCode.REFUSED_STREAM
        """The code of a reset. Until the protocol has accepted the stream, it tells the client that a retry is safe."""

    def start(self, block: HeaderBlock, *, has_body: bool) -> None:
        """Passes the request's head to the protocol. The HTTP/2 layer has rejected line breaks in its fields."""
        self._protocol.connection_made(self)
        if self._is_closing:
            return
        self._reset_code = Http2ErrorCode.INTERNAL_ERROR
        pseudo = {name: value for name, value in block.fields if name.startswith(b":")}
        fields = [(name, value) for name, value in block.fields if name not in pseudo and name != b"te"]
        if b":authority" in pseudo:
            fields = [(name, value) for name, value in fields if name != b"host"]
            fields.insert(0, (b"host", pseudo[b":authority"]))
        self._is_chunked = has_body and block.content_length is None
        if self._is_chunked:
            fields.append((b"transfer-encoding", b"chunked"))
        fields.append((b"connection", b"close"))
        header_lines = b"".join([b"%b: %b\r\n" % field for field in fields])
        method = pseudo[b":method"]
        path = pseudo.get(b":path", b"")
        self._reader.expect_response(method)
        self._receive(b"%b %b HTTP/1.1\r\n%b\r\n" % (method, path, header_lines))

    def _receive(self, data: bytes) -> None:
        if not self._is_closing:
            self._protocol.data_received(data)

    # The stream's events.

    def on_data(self, data: bytes, credit: int, ended: bool) -> None:
        if credit:
            self._connection.http2.consume(self._stream, credit)
        if data:
            self._receive(encode_chunk(data) if self._is_chunked else data)
        if ended:
            self.on_request_end()

    def on_request_end(self) -> None:
        if self._is_chunked:
            self._receive(LAST_CHUNK)
        self._end_response()

    def _end_response(self) -> None:
        """Ends the stream if the protocol has written its whole response."""
        if self._reader.state is COMPLETE and not self._stream.closed and not self._stream.local_ended:
            self._connection.http2.send_data(self._stream, b"", ends=True)
            self._connection.schedule_flush(0)

    def on_stream_ended(self) -> None:
        self.close()

    def on_drained(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._protocol.resume_writing()

    # The transport.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        http2 = self._connection.http2
        stream = self._stream
        if not self._is_closing:
            for event in self._reader.receive(bytes(data)):
                if stream.closed or stream.local_ended:
                    break
                if isinstance(event, IncomingResponse):
                    fields = [(":status", str(event.status)), *event.fields.view]
                    http2_fields = [
                        (name.encode(), text.encode("latin-1"))
                        for name, text in fields
                        if name not in _CONNECTION_FIELDS
                    ]
                    http2.send_headers(stream, encode_headers(http2_fields))
                elif isinstance(event, bytes):
                    http2.send_data(stream, event)
                elif isinstance(event, HttpError):
                    self.abort()
        if stream.remote_ended:  # curl loses a response that ends before its request does.
            self._end_response()
        self._connection.schedule_flush(len(data))
        if stream.queued_bytes > QUEUE_LOW_BYTES and not self._is_paused:
            self._is_paused = True
            self._protocol.pause_writing()

    def close(self) -> None:
        """Ends the protocol. A complete response is still sent, and an incomplete one resets the stream."""
        if self._is_closing:
            return
        self._is_closing = True
        connection = self._connection
        stream = self._stream
        self._end_response()
        if not stream.local_ended:
            connection.http2.reset_stream(stream, self._reset_code)
            connection.schedule_flush(0)
        connection.loop.call_soon(self._protocol.connection_lost, None)
        if connection.draining:
            connection.loop.call_soon(connection.close_if_drained)

    def abort(self) -> None:
        self._connection.http2.reset_stream(self._stream, self._reset_code)
        self._connection.schedule_flush(0)
        self.close()

    def is_closing(self) -> bool:
        return self._is_closing

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        """Returns 0, because the HTTP/2 connection charges the queued bytes to the memory budget itself."""
        return 0

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        transport = self._connection.transport
        return default if transport is None else transport.get_extra_info(name, default)

    def resume_reading(self) -> None:
        """Does nothing. The protocol pauses only for pipelined requests, which a stream cannot have."""
