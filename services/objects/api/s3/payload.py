"""Reads a request body once and verifies its length, signatures and checksums."""

import asyncio
import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Mapping
from hashlib import md5, sha256

from net.http import BodyStream
from net.s3.signature import UNSIGNED_PAYLOAD, ChunkSignatureVerifier
from services.objects.api.s3.chunks import THREAD_HASH_BYTES_MIN, BodySource, ChunkedBody
from services.objects.checksums import DIGESTS, SIZES, Digest
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Checksum

DEFAULT_CHECKSUM = "CRC64NVME"
"""The checksum that S3 computes if the client specifies none."""
_SHA256 = re.compile(r"[0-9a-fA-F]{64}")
_STREAMING = {
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD": (True, False),
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER": (True, True),
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER": (False, True),
}
"""Maps each streaming payload type to whether its chunks are signed and whether a trailer follows."""
_PREFIX = "x-amz-checksum-"
_MULTIPLE_CHECKSUMS_MESSAGE = f"Expecting a single {_PREFIX} header. Multiple checksum Types are not allowed."
DECLARED_CHECKSUM = "x-amz-sdk-checksum-algorithm"
_CHECKSUM_OPTION_HEADERS = frozenset({"x-amz-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type"})
_MD5_BYTES = 16
_LENGTH_DIGITS_MAX = 18


class Payload:
    """A request body, which is streamed to `BlobStore.write` or read at once."""

    def __init__(
        self,
        stream: BodySource,
        headers: Mapping[str, str],
        signer: ChunkSignatureVerifier | None,
        algorithm: str = "",
        *,
        may_stream: bool = True,
    ) -> None:
        """Wraps a request body. `algorithm` selects the checksum to compute, overriding the client's choice. If
        `may_stream` is false, a `STREAMING-*` marker counts as a mismatching digest. Raises S3Error for contradictory
        headers.
        """
        self._sha256 = headers.get("x-amz-content-sha256", UNSIGNED_PAYLOAD)
        """The digest that the client declares, or the marker of an unsigned or streaming payload."""
        self._stream = stream
        self._read_into = stream.read_into
        self._chunked: ChunkedBody | None = None
        """The decoder of an `aws-chunked` body, or None for a plain body."""
        self.length = stream.length
        """The size of the request body in bytes, or None if it is not known in advance."""
        has_trailer = False
        if (streaming := _STREAMING.get(self._sha256)) is not None:
            is_signed, has_trailer = streaming
            if may_stream and is_signed and signer is None:
                raise S3Error(ErrorCode.ACCESS_DENIED)
            self.length = _parse_content_length(headers.get("x-amz-decoded-content-length"))
            if may_stream:
                self._chunked = ChunkedBody(stream, signer if is_signed else None, has_trailer=has_trailer)
                self._read_into = self._chunked.read_into
            elif stream.length != self.length:
                raise _incomplete_body_error(self.length, stream.length or 0)
        self._md5_expected = _decoded_md5(headers.get("content-md5"))
        self._expected = _declared_checksum(headers, has_trailer=has_trailer)
        """The algorithm of the client's checksum, and its value unless that is in the trailer."""
        client_algorithm = ""
        if self._expected is not None:
            client_algorithm, _ = self._expected
        self.algorithm = algorithm or client_algorithm or DEFAULT_CHECKSUM
        self._md5 = md5(usedforsecurity=False)
        self._digests: dict[str, Digest] = {self.algorithm: DIGESTS[self.algorithm]()}
        if client_algorithm and client_algorithm not in self._digests:
            self._digests[client_algorithm] = DIGESTS[client_algorithm]()
        self._verifies_sha256 = self._chunked is None and self._sha256 != UNSIGNED_PAYLOAD
        if self._verifies_sha256:
            self._digests.setdefault("SHA256", sha256())
        self._hashing: asyncio.Future[None] | None = None
        """The hashing of the latest large buffer in a worker thread."""
        self.size = 0
        """The number of request body bytes read so far."""

    async def fill(self, buffer: memoryview) -> int:
        """Fills the buffer, unless the body ends first. The caller must not modify the buffer afterwards: it may still
        be hashed while the next one is filled.

        Raises S3Error before returning the last bytes if verification fails.
        """
        size = await self._read_into(buffer)
        self.size += size
        if self._hashing is not None:
            await self._hashing
        if size < THREAD_HASH_BYTES_MIN:
            self._update_digests(buffer[:size])
        else:
            self._hashing = asyncio.get_running_loop().run_in_executor(None, self._update_digests, buffer[:size])
        if size < len(buffer) or self.size == self.length:
            await self._verify_complete_body()
        return size

    def received_bytes(self) -> int:
        """Returns the body bytes received from the client, or the bytes read if the source is not an HTTP body."""
        return self._stream.received_bytes if isinstance(self._stream, BodyStream) else self.size

    async def read(self, size_max: int) -> bytes | None:
        """Returns the entire body, or None if it exceeds `size_max`. The body cannot be read again."""
        if self.length is not None and self.length > size_max:
            return None
        left = size_max + 1 if self.length is None else self.length
        chunks: list[memoryview] = []
        has_ended = False
        while not has_ended:
            # Allocate as data arrives, so that a declared length alone consumes no memory.
            buffer = memoryview(bytearray(min(left, THREAD_HASH_BYTES_MIN)))
            size = await self.fill(buffer)
            chunks.append(buffer[:size])
            left -= size
            has_ended = size < len(buffer) or not left
        return None if self.size > size_max else b"".join(chunks)

    @property
    def etag(self) -> str:
        """The hexadecimal MD5 digest of the request body. It is valid only after the body has been read."""
        return self._md5.hexdigest()

    @property
    def checksum(self) -> Checksum:
        """The body's checksum, computed with `algorithm`. It is valid only after the body has been read."""
        return Checksum(self.algorithm, b64encode(self._digests[self.algorithm].digest()).decode())

    def _update_digests(self, data: memoryview) -> None:
        self._md5.update(data)
        for digest in self._digests.values():
            digest.update(data)

    async def _verify_complete_body(self) -> None:
        if self._hashing is not None:
            await self._hashing
            self._hashing = None
        if self._chunked is not None:
            # Reading one more byte consumes the final chunk and the trailer, or detects excess data.
            excess_bytes = await self._chunked.read_into(memoryview(bytearray(1)))
            if excess_bytes:
                self.size += excess_bytes + self._chunked.left
        if self.length is not None and self.size != self.length:
            raise _incomplete_body_error(self.length, self.size)
        if self._verifies_sha256:
            computed = self._digests["SHA256"].digest().hex()
            if computed != self._sha256.lower():
                raise S3Error(
                    ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH,
                    ClientComputedContentSHA256=self._sha256,
                    S3ComputedContentSHA256=computed,
                )
        if self._md5_expected is not None and self._md5_expected != self._md5.digest():
            raise S3Error(
                ErrorCode.BAD_DIGEST, ExpectedDigest=self._md5_expected.hex(), CalculatedDigest=self._md5.hexdigest()
            )
        if self._expected is not None:
            self._verify_checksum(*self._expected)

    def _verify_checksum(self, algorithm: str, value: str) -> None:
        if not value and self._chunked is not None:
            name = f"{_PREFIX}{algorithm.lower()}"
            if self._chunked.trailer.keys() != {name}:
                raise S3Error(ErrorCode.MALFORMED_TRAILER_ERROR)
            value = self._chunked.trailer[name]
            check_checksum_format(algorithm, value, "trailing header")
        if b64decode(value) != self._digests[algorithm].digest():
            raise S3Error(ErrorCode.BAD_DIGEST, f"The {algorithm} you specified did not match the calculated checksum.")


def is_checksum_header(name: str) -> bool:
    """Returns whether an HTTP header is one of those that carry a checksum of the body."""
    return name.startswith(_PREFIX) and name not in _CHECKSUM_OPTION_HEADERS


def checksum_from_headers(headers: Mapping[str, str]) -> tuple[str, str] | None:
    """Returns the algorithm and value of the checksum header, if any. Raises S3Error if there are several."""
    names = [name for name in headers if is_checksum_header(name)]
    if not names:
        return None
    if len(names) > 1:
        raise S3Error(ErrorCode.INVALID_REQUEST, _MULTIPLE_CHECKSUMS_MESSAGE)
    algorithm = names[0].removeprefix(_PREFIX).upper()
    if algorithm not in DIGESTS:
        message = f"The algorithm type you specified in {_PREFIX} header is invalid."
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    return algorithm, headers[names[0]]


def check_checksum_format(algorithm: str, value: str, where: str = "header") -> None:
    """Raises S3Error (InvalidRequest) unless `value` is a well-formed checksum for the algorithm."""
    try:
        digest = b64decode(value, validate=True)
        # Reject non-canonical base64.
        valid = len(digest) == SIZES[algorithm] and b64encode(digest).decode() == value
    except (Base64Error, ValueError):
        valid = False
    if not valid:
        raise S3Error(ErrorCode.INVALID_REQUEST, f"Value for {_PREFIX}{algorithm.lower()} {where} is invalid.")


def check_content_sha256(value: str) -> None:
    """Raises S3Error (InvalidArgument) unless `value` is valid for `x-amz-content-sha256`."""
    if value != UNSIGNED_PAYLOAD and value not in _STREAMING and not _SHA256.fullmatch(value):
        raise S3Error(
            ErrorCode.INVALID_ARGUMENT,
            f"x-amz-content-sha256 must be {UNSIGNED_PAYLOAD}, {', '.join(_STREAMING)}, or a valid sha256 value.",
            ArgumentName="x-amz-content-sha256",
            ArgumentValue=value,
        )


def _declared_checksum(headers: Mapping[str, str], *, has_trailer: bool) -> tuple[str, str] | None:
    """Returns the client's checksum algorithm and value. The value is empty if it comes in the trailer."""
    checksum = checksum_from_headers(headers)
    trailers = _declared_trailers(headers.get("x-amz-trailer"))
    if len(trailers) > 1:
        raise S3Error(ErrorCode.INVALID_REQUEST, _MULTIPLE_CHECKSUMS_MESSAGE)
    if checksum is not None and trailers:
        raise S3Error(ErrorCode.INVALID_REQUEST, f"Expecting a single {_PREFIX} header")
    if trailers and not has_trailer:
        raise S3Error(ErrorCode.MALFORMED_TRAILER_ERROR)
    if checksum is not None:
        check_checksum_format(*checksum)
    elif trailers:
        checksum = trailers[0], ""
    declared = headers.get(DECLARED_CHECKSUM)
    if declared is None:
        return checksum
    if checksum is None:
        message = f"{DECLARED_CHECKSUM} specified, but no corresponding {_PREFIX}* or x-amz-trailer headers were found."
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    algorithm, _ = checksum
    if algorithm != declared.upper():
        raise S3Error(ErrorCode.INVALID_REQUEST, f"Value for {DECLARED_CHECKSUM} header is invalid.")
    return checksum


def _declared_trailers(value: str | None) -> list[str]:
    if value is None:
        return []
    algorithms: list[str] = []
    for name in value.strip().rstrip(",").split(","):
        _, prefix, algorithm = name.strip().lower().partition(_PREFIX)
        if not prefix or algorithm.upper() not in DIGESTS:
            message = "The value specified in the x-amz-trailer header is not supported"
            raise S3Error(ErrorCode.INVALID_REQUEST, message)
        algorithms.append(algorithm.upper())
    return algorithms


def _decoded_md5(value: str | None) -> bytes | None:
    if value is None:
        return None
    try:
        digest = b64decode(value, validate=True)
    except (Base64Error, ValueError) as error:
        raise S3Error(ErrorCode.INVALID_DIGEST) from error
    if len(digest) != _MD5_BYTES:
        raise S3Error(ErrorCode.INVALID_DIGEST)
    return digest


def _incomplete_body_error(expected: int, provided: int) -> S3Error:
    return S3Error(ErrorCode.INCOMPLETE_BODY, NumberBytesExpected=str(expected), NumberBytesProvided=str(provided))


def _parse_content_length(text: str | None) -> int:
    if text is None or not (text.isascii() and text.isdigit() and len(text) <= _LENGTH_DIGITS_MAX):
        raise S3Error(ErrorCode.MISSING_CONTENT_LENGTH)
    return int(text)
