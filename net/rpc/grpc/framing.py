"""gRPC message framing: a flag, a length and the payload (gRPC over HTTP/2, "Length-Prefixed-Message").

A message may have at most `message_bytes_max` bytes, before and after decompression. The length is checked as soon as
the prefix arrives, so an oversized message is never buffered.
"""

import struct
import zlib
from collections.abc import Iterator

import grpc

PREFIX = struct.Struct(">BI")
PREFIX_BYTES = 5
MESSAGE_OVERHEAD_BYTES = 64
"""Bytes charged per queued message in addition to its size, so that empty messages cannot queue without limit."""
_length = struct.Struct(">I").unpack_from

IDENTITY = b"identity"
GZIP = b"gzip"
DEFLATE = b"deflate"
ACCEPTED_ENCODINGS = b"identity,deflate,gzip"
_WINDOW_BITS = {GZIP: 16 + zlib.MAX_WBITS, DEFLATE: zlib.MAX_WBITS}
COMPRESSION_LEVEL = 6
DECOMPRESSION_STEP_BYTES = 128 * 1024
"""The maximum input size, and output size, in bytes of one decompression step."""

ENCODING_OF = {grpc.Compression.NoCompression: IDENTITY, grpc.Compression.Deflate: DEFLATE, grpc.Compression.Gzip: GZIP}


class CallDataError(Exception):
    """A call must end with `code`, because its data is malformed or exceeds a limit."""

    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(details)
        self.code = code
        self.details = details


def compress(payload: bytes, encoding: bytes) -> bytes:
    """Compresses `payload` with one of the encodings in `ENCODING_OF`."""
    packer = zlib.compressobj(COMPRESSION_LEVEL, zlib.DEFLATED, _WINDOW_BITS[encoding])
    return packer.compress(payload) + packer.flush()


class CompressedMessage(bytes):
    """The payload of a message that has not been decompressed yet."""

    __slots__ = ()


def decompress(payload: bytes, encoding: bytes, message_bytes_max: int) -> bytes:
    """Decompresses a gRPC message. Raises CallDataError if it is invalid or exceeds `message_bytes_max`."""
    return b"".join(decompress_in_steps(payload, encoding, message_bytes_max))


def decompress_in_steps(payload: bytes, encoding: bytes, message_bytes_max: int) -> Iterator[bytes]:
    """Decompresses a payload in pieces. Raises CallDataError for an unknown encoding, bad data or excess size."""
    bits = _WINDOW_BITS.get(encoding)
    if bits is None:
        raise CallDataError(grpc.StatusCode.INTERNAL, "a compressed message, but grpc-encoding named no compression")
    decompressor = zlib.decompressobj(bits)
    position = size = 0
    while not decompressor.eof:
        data = decompressor.unconsumed_tail
        if not data:
            data = payload[position : position + DECOMPRESSION_STEP_BYTES]
            position += len(data)
        # One byte beyond the limit is enough to detect an oversized message.
        output_bytes_max = min(DECOMPRESSION_STEP_BYTES, message_bytes_max + 1 - size)
        try:
            piece = decompressor.decompress(data, output_bytes_max)
        except zlib.error as error:
            raise CallDataError(grpc.StatusCode.INTERNAL, f"a message that does not decompress: {error}") from None
        size += len(piece)
        if size > message_bytes_max:
            raise _message_too_large_error(size, message_bytes_max)
        has_progressed = data or piece
        if not has_progressed and not decompressor.eof:
            raise CallDataError(grpc.StatusCode.INTERNAL, "a compressed message that is cut short")
        yield piece


def _message_too_large_error(length: int, message_bytes_max: int) -> CallDataError:
    return CallDataError(
        grpc.StatusCode.RESOURCE_EXHAUSTED, f"Received message larger than max ({length} vs. {message_bytes_max})"
    )


class MessageAssembler:
    """Splits a call's byte stream into messages."""

    __slots__ = ("_buffer", "_decompresses", "_encoding", "_needed_bytes", "message_bytes_max")

    def __init__(self, encoding: bytes, message_bytes_max: int, *, decompresses: bool = True) -> None:
        """Creates an assembler. Unless `decompresses`, `feed` returns compressed payloads as `CompressedMessage`."""
        self._encoding = encoding
        self._decompresses = decompresses
        self.message_bytes_max = message_bytes_max
        # A bytearray, because a list of chunks would use far more memory if a peer sends tiny frames.
        self._buffer = bytearray()
        self._needed_bytes = PREFIX_BYTES
        """The buffer size at which the pending prefix or message is complete."""

    @property
    def is_empty(self) -> bool:
        """Whether no partial message is buffered, so that the stream may end here."""
        return not self._buffer

    @property
    def partial_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes) -> list[bytes]:
        """Returns the messages that `data` completes. Raises CallDataError."""
        if self._buffer:
            self._buffer += data
            if len(self._buffer) < self._needed_bytes:
                return []
            # Copy only once a prefix or message is complete, so that large messages are copied once.
            data = bytes(self._buffer)
            self._buffer.clear()
        messages: list[bytes] = []
        at = 0
        end = len(data)
        self._needed_bytes = PREFIX_BYTES
        while end - at >= PREFIX_BYTES:
            flag = data[at]
            (length,) = _length(data, at + 1)
            if length > self.message_bytes_max:
                raise _message_too_large_error(length, self.message_bytes_max)
            stop = at + PREFIX_BYTES + length
            if stop > end:
                self._needed_bytes = PREFIX_BYTES + length
                break
            payload = data[at + PREFIX_BYTES : stop]
            is_compressed = flag == 1
            if is_compressed and not self._decompresses:
                payload = CompressedMessage(payload)
            elif is_compressed:
                payload = decompress(payload, self._encoding, self.message_bytes_max)
            elif flag:
                raise CallDataError(grpc.StatusCode.INTERNAL, f"message flag {flag} is not known")
            messages.append(payload)
            at = stop
        if at < end:
            self._buffer += data[at:]
        return messages
