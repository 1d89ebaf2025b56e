"""Encryption at rest, with a customer-provided key (SSE-C) or the cluster's keys (SSE-S3, SSE-KMS).

Data is encrypted with AES-256 in counter mode, which preserves its length and allows range reads. Stored blocks are
protected by checksums. Each object and part has its own key, derived from the base key and a random nonce, so no key
stream is ever reused.

There is no key management service: a key named for `aws:kms` is derived from the cluster's secret and that name.
"""

import hmac
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Mapping
from hashlib import md5
from typing import NamedTuple

from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CTR

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, EncryptionParameters, Version
from services.objects.xml_documents import content_of, malformed_xml_error, parse, render

SETTING = "encryption"
SECRET = "encryption"  # noqa: S105 (its name)
"""The name of the cluster secret from which the server-side encryption keys are derived."""
NONCE_BYTES = 16
SSE_C = "SSE-C"
SSE_S3 = "SSE-S3"
SSE_KMS = "SSE-KMS"
_MANAGED = {"AES256": SSE_S3, "aws:kms": SSE_KMS}
_DEFAULT_KMS_KEY = "orrery"
TARGET = "x-amz-"
SOURCE = "x-amz-copy-source-"
"""Header name prefixes for a request's target object and for its copy source."""
_HEADER = f"{TARGET}server-side-encryption"
_KMS_KEY = f"{_HEADER}-aws-kms-key-id"
BUCKET_KEY = f"{_HEADER}-bucket-key-enabled"
"""The header of an option that saves requests to AWS KMS. It is only stored with the object."""
_CUSTOMER = f"{_HEADER}-customer-"
_AES_BLOCK_BYTES = 16
_AES_KEY_BYTES = 32
_ROOT = "ServerSideEncryptionConfiguration"


class CustomerKey(NamedTuple):
    """A customer-provided key (SSE-C), which is never stored."""

    key: bytes
    digest: str
    """The MD5 digest of the key in base64."""


def parse_customer_key(headers: Mapping[str, str], prefix: str = TARGET) -> CustomerKey | None:
    """Returns the request's customer key, or None. Raises S3Error (InvalidArgument,
    InvalidEncryptionAlgorithmError).
    """
    start = f"{prefix}server-side-encryption-customer-"
    algorithm = headers.get(start + "algorithm")
    key = headers.get(start + "key")
    digest = headers.get(start + "key-md5")
    if algorithm is None and key is None and digest is None:
        return None
    requests = "Requests specifying Server Side Encryption with Customer provided keys must provide"
    if algorithm is None:
        raise _invalid_argument_error(f"{requests} a valid encryption algorithm.")
    if algorithm != "AES256":
        raise S3Error(ErrorCode.INVALID_ENCRYPTION_ALGORITHM_ERROR, ArgumentName=f"{_CUSTOMER}algorithm")
    if key is None:
        raise _invalid_argument_error(f"{requests} an appropriate secret key.")
    if digest is None:
        raise _invalid_argument_error(f"{requests} the client calculated MD5 of the secret key.")
    try:
        secret = b64decode(key, validate=True)
    except (Base64Error, ValueError):
        secret = b""
    if len(secret) != _AES_KEY_BYTES:
        raise _invalid_argument_error("The secret key was invalid for the specified algorithm.")
    if b64encode(md5(secret, usedforsecurity=False).digest()).decode() != digest:
        raise _invalid_argument_error("The calculated MD5 hash of the key did not match the hash that was provided.")
    return CustomerKey(secret, digest)


def _invalid_argument_error(message: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_ARGUMENT, message)


def encryption_of_new_version(bucket: Bucket, headers: Mapping[str, str], nonce: bytes) -> EncryptionParameters | None:
    """Returns a new version's encryption, from the request's headers or the bucket's default, or None if unencrypted.

    Raises S3Error (AccessDenied, InvalidArgument, InvalidEncryptionAlgorithmError).
    """
    customer = parse_customer_key(headers)
    managed = headers.get(_HEADER)
    kms_key = headers.get(_KMS_KEY)
    if customer is not None:
        if managed is not None or kms_key is not None:
            raise _invalid_argument_error(
                "Server Side Encryption with Customer provided key is incompatible with the other kinds"
            )
        if SETTING in bucket.settings and SSE_C in _blocked_types(bucket.settings[SETTING]):
            raise S3Error(ErrorCode.ACCESS_DENIED, "The bucket blocks uploads with customer-provided keys (SSE-C).")
        return EncryptionParameters(SSE_C, customer.digest, nonce)
    if managed is None:
        if kms_key is not None:
            raise _invalid_argument_error(f"{_KMS_KEY} requires {_HEADER}: aws:kms")
        document = bucket.settings.get(SETTING)
        if document is None:
            return None
        managed, kms_key = parse_encryption(document)
    if managed not in _MANAGED:
        raise _invalid_argument_error("The encryption method specified is not supported")
    if managed == "AES256" and kms_key is not None:
        raise _invalid_argument_error(f"{_KMS_KEY} requires {_HEADER}: aws:kms")
    key_id = ""
    if managed == "aws:kms":
        key_id = kms_key or _DEFAULT_KMS_KEY
    return EncryptionParameters(_MANAGED[managed], key_id, nonce)


def uses_bucket_key(bucket: Bucket, headers: Mapping[str, str], encryption: EncryptionParameters | None) -> bool:
    """Returns whether a new version has the bucket key option, from the request or the bucket's default."""
    if encryption is None or encryption.algorithm != SSE_KMS:
        return False
    if BUCKET_KEY in headers or SETTING not in bucket.settings:
        return headers.get(BUCKET_KEY, "").lower() == "true"
    rules = parse(bucket.settings[SETTING], _ROOT).find_all("Rule")
    return any(rule.child_text("BucketKeyEnabled") == "true" for rule in rules)


def describe_encryption(document: bytes) -> bytes:
    """Returns a stored configuration with `BucketKeyEnabled`, which S3 always reports."""
    rule = parse(document, _ROOT).find("Rule")
    if rule is None or rule.find("BucketKeyEnabled") is not None:
        return document
    fields = [(child.name, content_of(child)) for child in rule.children]
    return render(_ROOT, [("Rule", [*fields, ("BucketKeyEnabled", False)])])


def check_new_encryption(document: bytes) -> None:
    """Validates the configuration of a request. Raises S3Error (InvalidArgument, MalformedXML)."""
    parse_encryption(document)
    if not _blocked_types(document) <= {SSE_C, "NONE"}:
        raise malformed_xml_error("EncryptionType must be NONE or SSE-C.")


def _blocked_types(document: bytes) -> set[str]:
    return {
        kind.text.strip()
        for rule in parse(document, _ROOT).find_all("Rule")
        for blocked in rule.find_all("BlockedEncryptionTypes")
        for kind in blocked.find_all("EncryptionType")
    }


def parse_encryption(document: bytes) -> tuple[str, str | None]:
    """Parses a bucket's default encryption into the method and the KMS key ID. Raises S3Error (MalformedXML)."""
    rules = list(parse(document, _ROOT).find_all("Rule"))
    default = rules[0].find("ApplyServerSideEncryptionByDefault") if len(rules) == 1 else None
    method = None if default is None else default.child_text("SSEAlgorithm")
    if default is None or method not in _MANAGED:
        raise malformed_xml_error()
    kms_key = default.child_text("KMSMasterKeyID")
    if kms_key is not None and not (kms_key.isascii() and kms_key.isprintable()):
        raise malformed_xml_error()
    if method == "AES256" and kms_key is not None:
        raise _invalid_argument_error("a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms")
    return method, kms_key


def encryption_headers(version: Version) -> dict[str, str]:
    """Returns the response headers that describe a version's encryption."""
    if (encryption := version.encryption) is None:
        return {}
    if encryption.algorithm == SSE_C:
        return {f"{_CUSTOMER}algorithm": "AES256", f"{_CUSTOMER}key-md5": encryption.key_digest}
    if encryption.algorithm == SSE_S3:
        return {_HEADER: "AES256"}
    headers = {_HEADER: "aws:kms", _KMS_KEY: encryption.key_digest}
    if BUCKET_KEY in version.headers:
        headers[BUCKET_KEY] = "true"
    return headers


def reject_encryption_on_read(headers: Mapping[str, str]) -> None:
    """Raises S3Error (InvalidRequest) if a GET or HEAD specifies an encryption method."""
    if _HEADER in headers:
        raise S3Error(ErrorCode.INVALID_REQUEST, f"The header {_HEADER} is not applicable to this type of request")


def require_customer_key(
    encryption: EncryptionParameters | None, headers: Mapping[str, str], prefix: str = TARGET
) -> CustomerKey | None:
    """Returns the customer key for an existing version or upload, or None if it does not use SSE-C.

    Raises S3Error (InvalidRequest) if the key is missing, wrong or not applicable.
    """
    key = parse_customer_key(headers, prefix)
    if encryption is None or encryption.algorithm != SSE_C:
        if key is not None:
            raise S3Error(ErrorCode.INVALID_REQUEST, "The encryption parameters are not applicable to this object.")
        return None
    if key is None:
        message = (
            "The object was stored using a form of Server Side Encryption. The correct parameters must be provided to"
            " retrieve the object."
        )
        raise S3Error(ErrorCode.INVALID_REQUEST, message)
    if key.digest != encryption.key_digest:
        raise S3Error(ErrorCode.INVALID_REQUEST, "The provided encryption parameters did not match the ones used.")
    return key


def derive_managed_key(secret: bytes, encryption: EncryptionParameters) -> bytes:
    """Derives the cluster-managed key of an object."""
    return hmac.digest(secret, f"{encryption.algorithm}:{encryption.key_digest}".encode(), "sha256")


class DataKey(NamedTuple):
    """The key and nonce that encrypt an object or part."""

    key: bytes
    nonce: bytes

    def cipher(self, offset: int = 0) -> "DataCipher":
        return DataCipher(self.key, self.nonce, offset)


class DataCipher:
    """A sequential AES-CTR cipher; encryption and decryption are the same operation. It runs on the event loop, because
    a mebibyte takes 0.2 ms, less than a round trip to another thread.
    """

    def __init__(self, key: bytes, nonce: bytes, offset: int = 0) -> None:
        block, within = divmod(offset, _AES_BLOCK_BYTES)
        counter = block.to_bytes(_AES_BLOCK_BYTES, "big")
        derived_key = hmac.digest(key, nonce, "sha256")
        self._context = Cipher(AES(derived_key), CTR(counter)).encryptor()
        self._context.update(bytes(within))  # Advances the key stream to `offset`.

    def apply(self, data: bytes | memoryview) -> bytes:
        """Encrypts or decrypts the next bytes of an object's data."""
        return self._context.update(data)

    def transform_into(self, data: memoryview, target: memoryview) -> None:
        """Encrypts or decrypts the next bytes into a buffer of their size."""
        self._context.update_into(data, target)
