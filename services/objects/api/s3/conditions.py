"""Evaluates conditional requests (RFC 9110, 13)."""

from collections.abc import Mapping
from enum import Enum

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.interface import ALWAYS, WriteCondition
from services.objects.records import Version
from services.objects.times import parse_http_time


class ConditionVerdict(Enum):
    """The result of evaluating a read request's conditions."""

    GO_ON = 200
    NOT_MODIFIED = 304
    FAILED = 412


def evaluate_preconditions(headers: Mapping[str, str], version: Version, prefix: str = "") -> ConditionVerdict:
    """Evaluates the HTTP preconditions (RFC 9110, 13.2.2). `prefix` is prepended to the header names."""
    matches = headers.get(f"{prefix}if-match")
    differs = headers.get(f"{prefix}if-none-match")
    modified_s = version.modified_ms // 1000
    if matches is not None:
        if not etag_matches(matches, version.etag):
            return ConditionVerdict.FAILED
    elif (since_s := _parse_date_s(headers.get(f"{prefix}if-unmodified-since"))) is not None and modified_s > since_s:
        return ConditionVerdict.FAILED
    if differs is not None:
        if etag_matches(differs, version.etag):
            return ConditionVerdict.NOT_MODIFIED
    elif (since_s := _parse_date_s(headers.get(f"{prefix}if-modified-since"))) is not None and modified_s <= since_s:
        return ConditionVerdict.NOT_MODIFIED
    return ConditionVerdict.GO_ON


def etag_matches(field: str, etag: str) -> bool:
    """Returns whether a list of entity tags contains `etag` or `*`. Quotes are optional."""
    return any(tag.strip().removeprefix("W/").strip('"') in (etag, "*") for tag in field.split(","))


def write_condition(headers: Mapping[str, str]) -> WriteCondition:
    """Returns the precondition on the current version for a write or delete. Raises S3Error."""
    matches = headers.get("if-match")
    differs = headers.get("if-none-match")
    size = headers.get("x-amz-if-match-size")
    modified = headers.get("x-amz-if-match-last-modified-time")
    if matches is differs is size is modified is None:
        return ALWAYS
    return make_condition(_parse_etag(matches), _parse_etag(differs), size, modified)


def make_condition(matches: str, differs: str, size: str | None, modified: str | None) -> WriteCondition:
    """Builds a condition, parsing the size and time. Raises S3Error (InvalidArgument)."""
    if size is not None and not (size.isascii() and size.isdigit() and len(size) <= 18):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "The size to match is not a number.", ArgumentValue=size)
    at_ms = -1 if modified is None else http_date_ms(modified)
    return WriteCondition(matches, differs, -1 if size is None else int(size), at_ms)


def http_date_ms(date: str) -> int:
    """Parses an HTTP date into Unix milliseconds. Raises S3Error (InvalidArgument)."""
    seconds = _parse_date_s(date)
    if seconds is None:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "The time to match is not a valid date.", ArgumentValue=date)
    return max(int(seconds * 1000), 0)  # A negative time would mean that there is no condition.


def _parse_etag(field: str | None) -> str:
    if field is None:
        return ""
    tag = field.strip().strip('"')
    if not tag or "," in tag:
        raise S3Error(ErrorCode.NOT_IMPLEMENTED)
    return tag


def _parse_date_s(date: str | None) -> float | None:
    """Parses a date into Unix seconds. Returns None if it is invalid: the condition is ignored (RFC 9110, 13.1.3)."""
    if date is None:
        return None
    try:
        return parse_http_time(date) / 1000
    except ValueError:
        return None
