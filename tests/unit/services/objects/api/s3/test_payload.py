"""Tests request payloads. The signed chunks are from "Signature calculations for the authorization header: transferring
payload in multiple chunks" in S3's API reference, and from its trailer example.
"""

from base64 import b64encode
from collections.abc import Mapping
from hashlib import md5, sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.http import BodyStream
from net.s3.signature import ChunkSignatureVerifier, CredentialScope, signing_key
from services.objects.api.s3.payload import Payload
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Checksum

SCOPE = CredentialScope("20130524", "us-east-1", "s3")
KEY = signing_key("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", SCOPE)
TIME = "20130524T000000Z"
SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
DATA = 65 * 1024 * b"a"


def chunked(signatures: list[str], trailer: bytes = b"") -> bytes:
    chunks = [DATA[:65536], DATA[65536:], b""]
    heads = [f"{len(chunk):x};chunk-signature={s}\r\n" for chunk, s in zip(chunks, signatures, strict=True)]
    body = b"".join(
        head.encode() + (chunk + b"\r\n" if chunk else b"") for head, chunk in zip(heads, chunks, strict=True)
    )
    return body + trailer + b"\r\n"


SIGNED_BODY = chunked(
    [
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
    ]
)
SIGNED_TRAILER_BODY = chunked(
    [
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
    ],
    b"x-amz-checksum-crc32c:sOO8/Q==\r\n"
    b"x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n",
)


def signer(has_trailer: bool = False) -> ChunkSignatureVerifier:
    seeds = (
        "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
        "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e",
    )
    return ChunkSignatureVerifier(KEY, TIME, SCOPE, seeds[has_trailer])


async def read(payload: Payload, piece: int = 20_000) -> bytes:
    data = b""
    while True:
        buffer = bytearray(piece)
        size = await payload.fill(memoryview(buffer))
        data += buffer[:size]
        if size < piece:
            return data


@pytest.mark.parametrize("piece", [1000, 20_000, 65_536, 100_000])
async def test_signed_chunks_are_verified_and_stripped(piece: int) -> None:
    headers = {"x-amz-content-sha256": SIGNED, "x-amz-decoded-content-length": str(len(DATA))}
    payload = Payload(BodyStream.from_bytes(SIGNED_BODY), headers, signer())
    assert await read(payload, piece) == DATA
    assert (payload.etag, payload.size) == (md5(DATA).hexdigest(), len(DATA))


async def test_a_signed_trailer_is_verified() -> None:
    headers = {
        "x-amz-content-sha256": SIGNED_TRAILER,
        "x-amz-decoded-content-length": str(len(DATA)),
        "x-amz-trailer": "x-amz-checksum-crc32c",
    }
    payload = Payload(BodyStream.from_bytes(SIGNED_TRAILER_BODY), headers, signer(has_trailer=True))
    assert await payload.read(len(DATA)) == DATA
    assert payload.checksum == Checksum("CRC32C", "sOO8/Q==")
    # minio-go sends an empty line before the trailer signature.
    with_gap = SIGNED_TRAILER_BODY.replace(b"sOO8/Q==\r\n", b"sOO8/Q==\n\r\n")
    assert await read(Payload(BodyStream.from_bytes(with_gap), headers, signer(has_trailer=True))) == DATA
    forged = SIGNED_TRAILER_BODY.replace(b"sOO8/Q==", b"sOO8/g==")
    with pytest.raises(S3Error) as caught:
        await read(Payload(BodyStream.from_bytes(forged), headers, signer(has_trailer=True)))
    assert caught.value.code == ErrorCode.SIGNATURE_DOES_NOT_MATCH


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (SIGNED_BODY.replace(b"a\r\n400;", b"b\r\n400;"), ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (SIGNED_BODY.replace(b"0055", b"0056"), ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (SIGNED_BODY.replace(b"b6c6", b"b6c7"), ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (SIGNED_BODY.replace(b"=0055", b"=55"), ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (SIGNED_BODY.replace(b"\r\n", b"\n"), ErrorCode.INCOMPLETE_BODY),
        (SIGNED_BODY[:-100], ErrorCode.INCOMPLETE_BODY),
        (SIGNED_BODY[:60_000], ErrorCode.INCOMPLETE_BODY),
        (b"x" + SIGNED_BODY, ErrorCode.INCOMPLETE_BODY),
        (b"1" * 10_000, ErrorCode.INCOMPLETE_BODY),
    ],
)
async def test_damaged_chunks_are_refused(body: bytes, code: ErrorCode) -> None:
    headers = {"x-amz-content-sha256": SIGNED, "x-amz-decoded-content-length": str(len(DATA))}
    with pytest.raises(S3Error) as caught:
        await read(Payload(BodyStream.from_bytes(body), headers, signer()))
    assert caught.value.code == code


async def test_trailer_checksum_is_verified() -> None:
    headers = {
        "x-amz-content-sha256": UNSIGNED_TRAILER,
        "x-amz-decoded-content-length": "5",
        "x-amz-trailer": "x-amz-checksum-crc32",
    }
    body = b"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:NhCmhg==\r\n\r\n"
    assert await Payload(BodyStream.from_bytes(body), headers, None).read(100) == b"hello"
    for wrong in (body.replace(b"Nh", b"Ni"), body.replace(b"crc32:", b"sha1:")):
        with pytest.raises(S3Error):
            await Payload(BodyStream.from_bytes(wrong), headers, None).read(100)
    with pytest.raises(S3Error) as caught:
        await Payload(BodyStream.from_bytes(body), {**headers, "x-amz-decoded-content-length": "4"}, None).read(100)
    assert caught.value.code == ErrorCode.INCOMPLETE_BODY


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-content-sha256": sha256(b"hello").hexdigest()}, None),
        ({"x-amz-content-sha256": sha256(b"hullo").hexdigest()}, ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH),
        ({"x-amz-content-sha256": sha256(b"hello").hexdigest().upper()}, None),
        ({"x-amz-content-sha256": "hello"}, ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH),
        ({"x-amz-content-sha256": SIGNED}, ErrorCode.ACCESS_DENIED),
        ({"x-amz-content-sha256": UNSIGNED_TRAILER}, ErrorCode.MISSING_CONTENT_LENGTH),
        ({"content-md5": b64encode(md5(b"hello").digest()).decode()}, None),
        ({"content-md5": b64encode(md5(b"hullo").digest()).decode()}, ErrorCode.BAD_DIGEST),
        ({"content-md5": "YWJyYWNhZGFicmE="}, ErrorCode.INVALID_DIGEST),
        ({"content-md5": ""}, ErrorCode.INVALID_DIGEST),
        ({"x-amz-checksum-crc32": "NhCmhg=="}, None),
        ({"x-amz-checksum-sha256": b64encode(sha256(b"hello").digest()).decode()}, None),
        ({"x-amz-checksum-crc32": "NhCmhw=="}, ErrorCode.BAD_DIGEST),
        ({"x-amz-checksum-crc32": "NhCm"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc32": "NhCmhg==", "x-amz-sdk-checksum-algorithm": "CRC32"}, None),
        ({"x-amz-checksum-crc32": "NhCmhg==", "x-amz-sdk-checksum-algorithm": "SHA1"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-sdk-checksum-algorithm": "SHA1"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc32": "NhCmhh=="}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc99": "NhCmhg=="}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc32": "NhCmhg==", "x-amz-checksum-sha1": "x"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc32": "NhCmhg==", "x-amz-trailer": "x-amz-checksum-sha1"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-trailer": "x-amz-checksum-sha1"}, ErrorCode.MALFORMED_TRAILER_ERROR),
        ({"x-amz-trailer": "x-amz-checksum-sha1,x-amz-checksum-sha1"}, ErrorCode.INVALID_REQUEST),
        ({"x-amz-trailer": "sha1"}, ErrorCode.INVALID_REQUEST),
    ],
)
async def test_body_is_verified_against_digest_headers(headers: Mapping[str, str], code: ErrorCode | None) -> None:
    if code is None:
        assert await Payload(BodyStream.from_bytes(b"hello"), headers, None).read(100) == b"hello"
        return
    with pytest.raises(S3Error) as caught:
        await Payload(BodyStream.from_bytes(b"hello"), headers, None).read(100)
    assert caught.value.code == code


async def test_default_checksum_is_computed() -> None:
    payload = Payload(BodyStream.from_bytes(b"123456789"), {}, None)
    await payload.read(100)
    assert payload.checksum == Checksum("CRC64NVME", "rosUhgp5mIg=")


async def test_a_long_body_is_not_read_whole() -> None:
    assert await Payload(BodyStream.from_bytes(DATA), {}, None).read(100) is None


@given(st.binary(max_size=300), st.booleans())
async def test_arbitrary_chunks_are_read_or_rejected(body: bytes, is_signed: bool) -> None:
    headers = {
        "x-amz-content-sha256": SIGNED if is_signed else UNSIGNED_TRAILER,
        "x-amz-decoded-content-length": "10",
    }
    try:
        await Payload(BodyStream.from_bytes(b"a\r\n" + body), headers, signer()).read(100)
    except S3Error:
        pass


async def test_declared_length_is_not_preallocated() -> None:
    asked: list[int] = []

    class Silent:
        length: int | None = 8 << 20

        async def read_into(self, buffer: memoryview) -> int:
            asked.append(len(buffer))
            raise ConnectionResetError

        async def read(self, size_max: int) -> bytes:
            return b""

    with pytest.raises(ConnectionResetError):
        await Payload(Silent(), {}, None).read(8 << 20)
    assert asked == [64 << 10]
