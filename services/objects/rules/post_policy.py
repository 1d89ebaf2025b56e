"""POST policies, with which a key holder restricts what others can upload through an HTML form.

https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-HTTPPOSTConstructPolicy.html
"""

from base64 import b64decode
from binascii import Error as Base64Error
from collections.abc import Mapping
from typing import TypeAlias

import msgspec

from services.objects.errors import ErrorCode, S3Error
from services.objects.times import parse_iso_time

_Condition: TypeAlias = dict[str, str] | list[str | int]


class _PolicyDocument(msgspec.Struct):
    expiration: str
    conditions: list[_Condition]


_LENGTH = "content-length-range"
_EXEMPT_FIELDS = frozenset({"policy", "signature", "awsaccesskeyid", "x-amz-signature", "file"})
_EXEMPT_FIELD_PREFIXES = ("x-ignore-", "x-amz-checksum-")
"""Prefixes of the form fields that the policy need not mention."""


class PostPolicy:
    """A parsed POST policy."""

    def __init__(self, encoded: str) -> None:
        """Parses `encoded`, the base64 policy field of a POST form. Raises S3Error (InvalidPolicyDocument)."""
        try:
            document = msgspec.json.decode(b64decode(encoded, validate=True), type=_PolicyDocument)
            self._expires_ms = parse_iso_time(document.expiration)
        except (Base64Error, ValueError, RecursionError) as error:
            raise _invalid_policy_error("Invalid Policy: Invalid JSON.") from error
        if "T" not in document.expiration:
            raise _invalid_policy_error(f"Invalid Policy: Invalid 'expiration' value: '{document.expiration}'")
        self._conditions: list[tuple[str, str, str]] = []
        """The policy's conditions, as (operator, lower-case form field name, value) tuples."""
        self.size_min = 0
        self.size_max = 1 << 63
        """The minimum and maximum allowed size of the uploaded file, in bytes."""
        for condition in document.conditions:
            self._add_condition(condition)

    def _add_condition(self, condition: _Condition) -> None:
        if isinstance(condition, dict):
            if len(condition) != 1:
                raise _invalid_policy_error(
                    "Invalid Policy: Invalid Simple-Condition: Simple-Conditions must have exactly one property"
                )
            ((name, value),) = condition.items()
            self._conditions.append(("eq", name.lower(), value))
            return
        if len(condition) != 3:
            raise _invalid_policy_error("Invalid Policy: Invalid Condition: wrong number of arguments.")
        operator, name_or_least, value_or_most = condition
        operator = str(operator).lower()
        if operator == _LENGTH:
            try:
                self.size_min = int(name_or_least)
                self.size_max = int(value_or_most)
            except ValueError:
                self.size_min = -1  # Fails the following check.
            if not 0 <= self.size_min <= self.size_max:
                raise _invalid_policy_error("Invalid Policy: Invalid content-length-range.")
        elif operator in ("eq", "starts-with") and str(name_or_least).startswith("$"):
            self._conditions.append((operator, str(name_or_least)[1:].lower(), str(value_or_most)))
        else:
            raise _invalid_policy_error("Invalid Policy: Invalid Condition.")

    def check(self, fields: Mapping[str, str], bucket: str, now_ms: int) -> None:
        """Raises S3Error (AccessDenied) unless the form satisfies the policy. `fields` have lower-case names and final
        values, with `${filename}` already substituted in the key.
        """
        if self._expires_ms <= now_ms:
            raise _access_denied_error("Policy expired.")
        fields = {**fields, "bucket": bucket}
        content_types = fields.get("content-type", "").split(",")
        # All values have a prefix if the smallest and the largest do.
        extreme_types = min(content_types), max(content_types)
        for operator, name, value in self._conditions:
            actual = fields.get(name, "")
            if operator == "eq":
                fits = actual == value
            elif name == "content-type":
                fits = all(content_type.startswith(value) for content_type in extreme_types)
            else:
                fits = actual.startswith(value)
            if not fits:
                raise _access_denied_error(f'Policy Condition failed: ["{operator}", "${name}", "{value}"]')
        extra = fields.keys() - _EXEMPT_FIELDS - {name for _, name, _ in self._conditions}
        extra = {name for name in extra if not name.startswith(_EXEMPT_FIELD_PREFIXES)}
        if extra:
            raise _access_denied_error(f"Extra input fields: {', '.join(sorted(extra))}")

    def check_size(self, size: int) -> None:
        """Checks the file size against the policy's range. Raises S3Error (EntityTooSmall, EntityTooLarge)."""
        if size < self.size_min:
            raise S3Error(ErrorCode.ENTITY_TOO_SMALL, ProposedSize=str(size), MinSizeAllowed=str(self.size_min))
        if size > self.size_max:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE, ProposedSize=str(size), MaxSizeAllowed=str(self.size_max))


def _invalid_policy_error(message: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_POLICY_DOCUMENT, message)


def _access_denied_error(message: str) -> S3Error:
    return S3Error(ErrorCode.ACCESS_DENIED, f"Invalid according to Policy: {message}")
