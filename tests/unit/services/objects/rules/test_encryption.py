import hmac
from base64 import b64encode
from hashlib import md5

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import ECB
from hypothesis import given
from hypothesis import strategies as st

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, EncryptionParameters, Version
from services.objects.rules.encryption import (
    SETTING,
    SOURCE,
    SSE_C,
    SSE_KMS,
    SSE_S3,
    DataCipher,
    derive_managed_key,
    encryption_headers,
    encryption_of_new_version,
    parse_customer_key,
    parse_encryption,
    require_customer_key,
)

PREFIX = "x-amz-server-side-encryption"
NONCE = b"n" * 16
PLAIN = Bucket(name="b", number=1, owner="o", created_ms=0)


def digest(key: bytes) -> str:
    return b64encode(md5(key).digest()).decode()


def headers(key: bytes = b"k" * 32, start: str = "x-amz-", **changes: str | None) -> dict[str, str]:
    whole = {"algorithm": "AES256", "key": b64encode(key).decode(), "key_md5": digest(key)} | changes
    names = {name: f"{start}server-side-encryption-customer-{name.replace('_', '-')}" for name in whole}
    return {names[name]: value for name, value in whole.items() if value is not None}


def configuration(inner: str) -> bytes:
    default = f"<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>"
    return f"<ServerSideEncryptionConfiguration><Rule>{default}</Rule></ServerSideEncryptionConfiguration>".encode()


@given(st.binary(max_size=200), st.integers(0, 200), st.integers(0, 200))
def test_any_range_can_be_decrypted_by_itself(data: bytes, one: int, other: int) -> None:
    start, end = sorted((min(one, len(data)), min(other, len(data))))
    cipher = DataCipher(b"k" * 32, NONCE)
    sealed = bytearray(len(data))
    cipher.transform_into(memoryview(data)[:start], memoryview(sealed)[:start])
    sealed[start:] = cipher.apply(data[start:])
    assert DataCipher(b"k" * 32, NONCE, start).apply(bytes(sealed[start:end])) == data[start:end]


def test_data_is_encrypted_with_aes_ctr_and_derived_key() -> None:
    sealed = DataCipher(b"k" * 32, NONCE).apply(bytes(32))
    assert sealed not in (DataCipher(b"k" * 32, b"m" * 16).apply(bytes(32)), bytes(32))
    # In CTR mode, encrypting zeros yields the keystream: the encrypted block counters.
    own = hmac.digest(b"k" * 32, NONCE, "sha256")
    counters = (0).to_bytes(16, "big") + (1).to_bytes(16, "big")
    assert sealed == Cipher(AES(own), ECB()).encryptor().update(counters)


def test_customer_key_is_parsed_with_its_digest() -> None:
    found = parse_customer_key(headers())
    assert found == (b"k" * 32, digest(b"k" * 32))
    assert parse_customer_key(headers(start="x-amz-copy-source-")) is None
    assert parse_customer_key(headers(start="x-amz-copy-source-"), SOURCE) == found


@pytest.mark.parametrize(
    "broken",
    [
        headers(key=b"short"),
        headers(key_md5="AAAAAAAAAAAAAAAAAAAAAA=="),
        headers(key_md5=None),
        headers(key=b"k" * 32, algorithm=None),
        {f"{PREFIX}-customer-algorithm": "AES256"},
        {f"{PREFIX}-customer-algorithm": "AES192"},
        headers() | {f"{PREFIX}-customer-key": "?"},
        headers() | {PREFIX: "AES256"},
        headers() | {PREFIX: "aws:kms", f"{PREFIX}-aws-kms-key-id": "k"},
        {PREFIX: "aes:kms"},
        {PREFIX: "AES256", f"{PREFIX}-aws-kms-key-id": "k"},
        {f"{PREFIX}-aws-kms-key-id": "k"},
    ],
)
def test_invalid_encryption_headers_are_rejected(broken: dict[str, str]) -> None:
    with pytest.raises(S3Error) as raised:
        encryption_of_new_version(PLAIN, broken, NONCE)
    assert raised.value.code in (ErrorCode.INVALID_ARGUMENT, ErrorCode.INVALID_ENCRYPTION_ALGORITHM_ERROR)


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        ({}, None),
        (headers(), EncryptionParameters(SSE_C, digest(b"k" * 32), NONCE)),
        ({PREFIX: "AES256"}, EncryptionParameters(SSE_S3, "", NONCE)),
        ({PREFIX: "aws:kms", f"{PREFIX}-aws-kms-key-id": "k"}, EncryptionParameters(SSE_KMS, "k", NONCE)),
    ],
)
def test_request_headers_select_encryption(asked: dict[str, str], expected: EncryptionParameters | None) -> None:
    encryption = encryption_of_new_version(PLAIN, asked, NONCE)
    assert encryption == expected
    told = encryption_headers(Version(modified_ms=0, owner="o", encryption=encryption))
    assert told.items() <= asked.items()
    assert bool(told) == (encryption is not None)


def test_bucket_default_encryption_applies() -> None:
    settings = {SETTING: configuration("<SSEAlgorithm>AES256</SSEAlgorithm>")}
    bucket = Bucket(name="b", number=1, owner="o", created_ms=0, settings=settings)
    assert encryption_of_new_version(bucket, {}, NONCE) == EncryptionParameters(SSE_S3, "", NONCE)
    assert encryption_of_new_version(bucket, {PREFIX: "aws:kms"}, NONCE) == EncryptionParameters(
        SSE_KMS, "orrery", NONCE
    )
    assert parse_encryption(
        configuration("<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>k</KMSMasterKeyID>")
    ) == (
        "aws:kms",
        "k",
    )
    for inner in ("", "<SSEAlgorithm>DES</SSEAlgorithm>"):
        with pytest.raises(S3Error):
            parse_encryption(configuration(inner))


def test_sse_c_read_requires_matching_key() -> None:
    sealed = EncryptionParameters(SSE_C, digest(b"k" * 32), NONCE)
    found = require_customer_key(sealed, headers())
    assert found is not None
    assert found.key == b"k" * 32
    assert require_customer_key(EncryptionParameters(SSE_S3, "", NONCE), {}) is None
    for encryption, asked in ((sealed, {}), (sealed, headers(key=b"o" * 32)), (None, headers())):
        with pytest.raises(S3Error) as raised:
            require_customer_key(encryption, asked)
        assert raised.value.code is ErrorCode.INVALID_REQUEST


def test_managed_keys_differ_by_key_id() -> None:
    named = [
        EncryptionParameters(SSE_S3, "", NONCE),
        EncryptionParameters(SSE_KMS, "a", NONCE),
        EncryptionParameters(SSE_KMS, "b", NONCE),
    ]
    assert len({derive_managed_key(b"secret", each) for each in named}) == 3
