"""Decodes `aws-chunked` bodies, whose chunks may be signed and followed by a trailer.

    SIZE[;chunk-signature=SIGNATURE] CRLF DATA CRLF ... 0[;chunk-signature=SIGNATURE] CRLF
    [NAME:VALUE CRLF ...] [x-amz-trailer-signature:SIGNATURE CRLF] CRLF

This encoding is independent of HTTP chunked transfer coding, which may wrap it. See the S3 API reference, "Signature
calculations for the authorization header: transferring payload in multiple chunks".
"""

import asyncio
import re
from hashlib import sha256
from typing import Protocol

from net.s3.signature import ChunkSignatureVerifier
from services.objects.errors import ErrorCode, S3Error

THREAD_HASH_BYTES_MIN = 64 * 1024
"""The minimum size in bytes at which data is hashed in a worker thread."""
LINE_BYTES_MAX = 4096
TRAILERS_MAX = 16
SIGNED_BYTES_MIN = 8192
"""The minimum size in bytes of every signed chunk except the last."""
_SIZE = re.compile(rb"[0-9a-fA-F]{1,15}")


class BodySource(Protocol):
    """A source of body bytes, such as `net.http.BodyStream`."""

    length: int | None
    """Size in bytes, if known in advance."""

    async def read_into(self, buffer: memoryview) -> int:
        """Fills the buffer, unless the body ends first. Returns the number of bytes written."""

    async def read(self, size_max: int) -> bytes:
        """Returns the next bytes: at least one, unless the body has ended."""
        buffer = memoryview(bytearray(size_max))
        size = await self.read_into(buffer)
        return bytes(buffer[:size])


class ChunkedBody:
    """The decoded data of an `aws-chunked` body."""

    def __init__(self, source: BodySource, signer: ChunkSignatureVerifier | None, *, has_trailer: bool) -> None:
        """Creates a decoder for an aws-chunked body. If `signer` is given, every chunk must be signed."""
        self._source = source
        self._signer = signer
        self._has_trailer = has_trailer
        self._read_ahead = b""
        self.left = 0
        """Bytes remaining in the current chunk."""
        self._chunks = 0
        """The number of chunk headers read."""
        self._size = 0
        """The chunk size in bytes that the last header declared."""
        self._signature = ""
        self._digest = sha256()
        self._has_ended = False
        self.trailer: dict[str, str] = {}
        """The trailer fields, available after the body has ended."""

    async def read_into(self, buffer: memoryview) -> int:
        """Fills the buffer, unless the body ends first. Raises S3Error for a wrong signature or malformed chunks; the
        data read so far must then be discarded.
        """
        filled = 0
        while filled < len(buffer):
            if self.left == 0:
                has_chunk = await self._next_chunk()
                if not has_chunk:
                    break
            target = buffer[filled : filled + self.left]
            if self._read_ahead:
                size = min(len(self._read_ahead), len(target))
                target[:size] = self._read_ahead[:size]
                self._read_ahead = self._read_ahead[size:]
            else:
                size = await self._source.read_into(target)
                if size == 0:
                    raise _incomplete_body_error()
            if self._signer is not None:
                await self._update_digest(target[:size])
            filled += size
            self.left -= size
        return filled

    async def _update_digest(self, data: memoryview) -> None:
        if len(data) < THREAD_HASH_BYTES_MIN:
            self._digest.update(data)
        else:
            await asyncio.get_running_loop().run_in_executor(None, self._digest.update, data)

    async def _next_chunk(self) -> bool:
        """Verifies the previous chunk and reads the next chunk header. Returns False at the end."""
        if self._has_ended:
            return False
        if self._chunks:
            self._verify_chunk_signature()
            excess_data = await self._read_line()
            if excess_data:
                raise _incomplete_body_error()
        previous_size = self._size
        self._parse_chunk_header(await self._read_line())
        if self._size == 0:
            self._has_ended = True
            self._verify_chunk_signature()
            await self._read_trailer()
        elif self._signer is not None and self._chunks > 1 and previous_size < SIGNED_BYTES_MIN:
            raise S3Error(ErrorCode.INVALID_CHUNK_SIZE_ERROR, Chunk=str(self._chunks), BadChunkSize=str(previous_size))
        return self._size > 0

    def _parse_chunk_header(self, head: bytes) -> None:
        size, _, parameter = head.partition(b";")
        name, _, signature = parameter.partition(b"=")
        if _SIZE.fullmatch(size.strip()) is None:
            raise _incomplete_body_error()
        if self._signer is not None:
            has_more_parameters = name.strip() == b"chunk-signature" and b";" in signature
            if not signature or has_more_parameters:
                raise _incomplete_body_error()
        self._chunks += 1
        self.left = self._size = int(size, 16)
        self._signature = signature.decode("latin-1").strip()

    def _verify_chunk_signature(self) -> None:
        if self._signer is not None:
            if not self._signer.verify_next(self._signature, self._digest.hexdigest()):
                raise S3Error(ErrorCode.SIGNATURE_DOES_NOT_MATCH, **self._signer.mismatch_details(self._signature))
            self._digest = sha256()

    async def _read_trailer(self) -> None:
        signed = b""
        signature = ""
        for _ in range(TRAILERS_MAX):
            line = await self._read_line(may_end=True)
            if not line:
                break
            name, colon, value = line.decode("latin-1").partition(":")
            if not colon:
                raise _incomplete_body_error()
            name = name.strip().lower()
            value = value.strip()
            if name == "x-amz-trailer-signature":
                signature = value
            else:
                self.trailer[name] = value
                signed += f"{name}:{value}\n".encode("latin-1")
        else:
            raise _incomplete_body_error()
        if self._signer is None or not self._has_trailer:
            return
        if not signed or not signature:
            raise _incomplete_body_error()
        if not self._signer.verify_next(signature, sha256(signed).hexdigest(), is_trailer=True):
            raise S3Error(ErrorCode.SIGNATURE_DOES_NOT_MATCH, **self._signer.mismatch_details(signature))

    async def _read_line(self, *, may_end: bool = False) -> bytes:
        """Returns the next line without its terminator. If `may_end`, returns an empty line at the end of the body.

        Some clients send an extra line feed before the end of a trailer, as an example in the S3 documentation does.
        """
        while (end := self._read_ahead.find(b"\r\n")) < 0:
            if len(self._read_ahead) > LINE_BYTES_MAX:
                raise _incomplete_body_error()
            # Read little, so that chunk data can be read directly into its destination.
            more = await self._source.read(256)
            if not more:
                if may_end and not self._read_ahead:
                    return b""
                raise _incomplete_body_error()
            self._read_ahead += more
        line = self._read_ahead[:end]
        self._read_ahead = self._read_ahead[end + 2 :]
        return line


def _incomplete_body_error() -> S3Error:
    return S3Error(ErrorCode.INCOMPLETE_BODY, "The request body terminated unexpectedly")
