"""Compresses upstream responses (RFC 9110, 8.4 and 12.5.3).

This stage follows the cache, which therefore stores one compressed variant per Accept-Encoding value. Brotli is not
supported: at gzip's speed it compresses no better, and zstd is preferable for clients that support it.

Responses that contain both a secret and client-controlled data should not be compressed, because their lengths can
reveal the secret (BREACH). `Cache-Control: no-transform` disables compression for a response.
"""

import asyncio
import re
import zlib
from collections import deque
from functools import lru_cache
from typing import Annotated, Any

import msgspec
import zstandard
from msgspec import Meta

from net.http.writer import has_no_body
from services.gateway.caching.directives import parse_directives
from services.gateway.caching.variants import parse_preferences, selecting_header_values
from services.gateway.proxy.exchange import Exchange, Handler, ObservingHandler, Responder, ResponseSink
from services.gateway.proxy.heads import Fields, ResponseHead

GZIP_LEVEL = 4
ZSTD_LEVEL = 3
"""The zstd compression level. On HTML, scripts and JSON, gzip at GZIP_LEVEL gives similar sizes but takes 2.6 times as
long, and higher levels gain little for much more time.
"""
OFF_LOOP_BYTES = 64 * 1024
"""The largest chunk that is compressed on the event loop. Larger chunks go to a worker thread."""
WAITING_BYTES_MAX = 1 << 20
"""Bytes queued for the worker thread before reading from the upstream is paused."""
RUNNING_MAX = 256
"""Maximum number of concurrent streaming compressions. Each needs up to 1.3 MB, and event streams hold it for a long
time. Further responses are sent uncompressed.
"""
_COMPRESSIBLE_TYPES = re.compile(
    rb"text/|image/svg|font/[ot]tf|application/(?:[^;]*\+)?(?:json|xml|javascript|yaml|wasm|x-ndjson|manifest)",
    re.IGNORECASE,
)
"""Compressible content types. Images, video and archives are already compressed."""
_BODY_DEPENDENT_HEADERS = frozenset(
    {b"accept-ranges", b"content-digest", b"content-length", b"content-md5", b"digest", b"repr-digest"}
)


class CompressionOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A route's `compression` option, which compresses text with gzip or zstd for clients that accept it."""

    bytes_min: Annotated[int, Meta(ge=0)] = 1024
    """Responses known to be smaller than this many bytes are not compressed."""


class Encoder:
    """Compresses one response."""

    def __init__(self, compressor: Any, flush_mode: int) -> None:
        """Creates an encoder that wraps a zlib or zstandard compressor object and flushes it with `flush_mode`."""
        self._compressor = compressor
        self._flush_mode = flush_mode

    def encode(self, data: bytes) -> bytes:
        """Compresses and flushes `data`, so that the client can decode all of it immediately."""
        return bytes(self._compressor.compress(data) + self._compressor.flush(self._flush_mode))

    def finish(self) -> bytes:
        return bytes(self._compressor.flush())


def _zstd_encoder() -> Encoder:
    # Streams must not share a compressor.
    return Encoder(zstandard.ZstdCompressor(level=ZSTD_LEVEL).compressobj(), zstandard.COMPRESSOBJ_FLUSH_BLOCK)


def _gzip_encoder() -> Encoder:
    window_bits = 16 + zlib.MAX_WBITS  # Adding 16 selects the gzip format.
    return Encoder(zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, window_bits), zlib.Z_SYNC_FLUSH)


ENCODERS = {b"zstd": _zstd_encoder, b"gzip": _gzip_encoder}
"""Encoder factories by name, in order of preference."""


@lru_cache(maxsize=1024)
def choose_encoding(accepted: bytes) -> bytes:
    """Returns the client's preferred content encoding, or empty bytes for no compression."""
    weights = parse_preferences(accepted)
    default_weight = weights.get(b"*", 0)
    best = max(ENCODERS, key=lambda name: weights.get(name, default_weight))
    weight = weights.get(best, default_weight)
    return best if weight and weight >= weights.get(b"identity", 0) else b""


class CompressionHandler(ObservingHandler):
    """A `Handler` that compresses the responses of one route."""

    def __init__(self, options: CompressionOptions, behind: Handler) -> None:
        self._options = options
        self._next_handler = behind
        self.running: dict[Exchange, _CompressingSink] = {}
        """Requests whose responses are being compressed as streams."""

    def on_request_end(self, exchange: Exchange, status: int) -> None:
        self.running.pop(exchange, None)

    def handle(self, exchange: Exchange) -> None:
        if not exchange.is_upgrade:
            exchange.reply = _CompressingSink(self, exchange, self._options.bytes_min)
        self._next_handler.handle(exchange)


class _CompressingSink(Responder):
    """Forwards an upstream response, compressing it if worthwhile. It becomes the `Responder` if the upstream finishes
    before compression does.
    """

    def __init__(self, compression: CompressionHandler, exchange: Exchange, bytes_min: int) -> None:
        self._running = compression.running
        self._exchange = exchange
        self._reply: ResponseSink = exchange.reply
        self._bytes_min = bytes_min
        self._encoder: Encoder | None = None
        """The encoder of a response that is compressed as a stream. If it is None, chunks pass through unchanged."""
        self._waiting: deque[bytes] = deque()
        """The chunks that have arrived while the worker thread was busy."""
        self._waiting_bytes = 0
        self._is_busy = False
        """Whether a worker thread is compressing a chunk."""
        self._has_ended = False
        self._trailers: Fields = ()

    # Called by the upstream.

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        if head.status == 304:
            # A 304 may validate a response that was compressed here, so it must carry the same weak ETag.
            (if_none_match,) = selecting_header_values((b"if-none-match",), self._exchange.lines)
            weak_etag = _weak_etag_header(head)
            if weak_etag:
                _, etag = weak_etag[0]
                if etag in (if_none_match or b"") and self._choose_encoding():
                    head = head.with_changes(remove={*_BODY_DEPENDENT_HEADERS, b"etag"}, add=weak_etag)
            self._reply.begin_response(head.with_changes(add=_vary_header(head)), data)
            return
        if not self._should_compress(head):
            self._reply.begin_response(head, data)
            return
        encoding = self._choose_encoding()
        is_whole = head.length is not None and len(data) == head.length
        exceeds_stream_limit = not is_whole and len(self._running) >= RUNNING_MAX
        if not encoding or exceeds_stream_limit:
            self._reply.begin_response(head.with_changes(add=_vary_header(head)), data)
            return
        # Ranges are disabled because ranges of differently compressed responses could not be distinguished.
        add = [
            *_vary_header(head),
            *_weak_etag_header(head),
            (b"content-encoding", encoding),
            (b"accept-ranges", b"none"),
        ]
        encoder = ENCODERS[encoding]()
        length: int | None = None
        if self._exchange.method == b"HEAD":
            length = 0
        elif is_whole and len(data) < OFF_LOOP_BYTES:
            data = encoder.encode(data) + encoder.finish()
            length = len(data)
            add.append((b"content-length", b"%d" % length))
        head = head.with_changes(remove={*_BODY_DEPENDENT_HEADERS, b"etag"}, add=add, length=length)
        if length is not None:
            self._reply.begin_response(head, data)
            return
        self._encoder = encoder
        self._running[self._exchange] = self
        self._reply.begin_response(head)
        if data:
            self.write(data)

    def write(self, data: bytes) -> None:
        if self._encoder is None:
            self._reply.write(data)
        elif self._is_busy:
            self._waiting.append(data)
            self._waiting_bytes += len(data)
            if self._waiting_bytes > WAITING_BYTES_MAX and self._exchange.responder is not None:
                self._exchange.responder.set_reading(reads=False)
        elif len(data) < OFF_LOOP_BYTES:
            self._reply.write(self._encoder.encode(data))
        else:
            self._is_busy = True
            work = asyncio.get_running_loop().run_in_executor(None, self._encoder.encode, data)
            work.add_done_callback(self._on_chunk_compressed)

    def end(self, trailers: Fields = ()) -> None:
        self._has_ended = True
        self._trailers = trailers
        if self._is_busy:
            self._exchange.responder = self
        else:
            self._finish()

    def abort(self) -> None:
        self._running.pop(self._exchange, None)
        self._reply.abort()

    def _choose_encoding(self) -> bytes:
        """Returns the encoding for this client, or empty bytes for none."""
        accepted = self._exchange.header(b"accept-encoding") or b""
        return choose_encoding(accepted) if len(accepted) < 256 else b""

    def _should_compress(self, head: ResponseHead) -> bool:
        if has_no_body(head.status) or head.status == 206:
            return False
        if _COMPRESSIBLE_TYPES.match(head.get(b"content-type") or b"") is None:
            return False
        content_length = head.get(b"content-length")
        if content_length is not None and int(content_length) < self._bytes_min:
            return False
        if head.get(b"content-encoding") is not None:
            return False
        return b"no-transform" not in parse_directives(head.get(b"cache-control") or b"")

    def _on_chunk_compressed(self, work: "asyncio.Future[bytes]") -> None:
        self._is_busy = False
        if self._exchange not in self._running:
            return  # The request has ended.
        self._reply.write(work.result())
        while self._waiting and not self._is_busy:
            data = self._waiting.popleft()
            self._waiting_bytes -= len(data)
            self.write(data)
        if self._is_busy:
            return
        if self._has_ended:
            self._finish()
        elif self._exchange.responder is not None and not self._exchange.client.is_congested:
            self._exchange.responder.set_reading(reads=True)

    def _finish(self) -> None:
        if self._encoder is not None:
            self._reply.write(self._encoder.finish())
            self._running.pop(self._exchange, None)
        self._reply.end(self._trailers)


def _vary_header(head: ResponseHead) -> list[tuple[bytes, bytes]]:
    """Returns `Vary: accept-encoding` in a list, or an empty list if the upstream has already set it."""
    is_set = any(b"accept-encoding" in value.lower() for name, value in head.fields if name == b"vary")
    return [] if is_set else [(b"vary", b"accept-encoding")]


def _weak_etag_header(head: ResponseHead) -> list[tuple[bytes, bytes]]:
    """Returns the weak form of the response's ETag header in a list, or an empty list if it has none."""
    etag = head.get(b"etag")
    if etag is None:
        return []
    weak_etag = etag if etag.startswith(b"W/") else b"W/" + etag
    return [(b"etag", weak_etag)]
