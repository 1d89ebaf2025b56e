"""Object lock: protects versions from deletion during a retention period or legal hold."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

import msgspec

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket, Retention
from services.objects.times import format_iso_time, parse_iso_time
from services.objects.xml_documents import malformed_xml_error, parse, render
from services.objects.xml_schemas import check_elements

SETTING = "object-lock"
DAYS_MAX = 36_500
YEARS_MAX = 100
_MODES = frozenset({"GOVERNANCE", "COMPLIANCE"})
LOCK_PREFIX = "x-amz-object-lock-"
"""The name prefix of the S3 Object Lock headers, which set retention or a legal hold on a new version."""
_MODE, _UNTIL, _HOLD = (f"{LOCK_PREFIX}{name}" for name in ("mode", "retain-until-date", "legal-hold"))


class DefaultRetention(msgspec.Struct, frozen=True):
    """A bucket's default retention, for new versions that specify none."""

    mode: str
    days: int = 0
    years: int = 0
    """The retention period in years. Exactly one of `days` and `years` is nonzero."""

    def retention_starting_at(self, now_ms: int) -> Retention:
        until = datetime.fromtimestamp(now_ms / 1000, UTC) + timedelta(days=self.days)
        if self.years:
            # Keep the calendar day; 29 February becomes 28 February.
            day = 28 if (until.month, until.day) == (2, 29) else until.day
            until = until.replace(year=until.year + self.years, day=day)
        return Retention(self.mode, round(until.timestamp() * 1000))


def parse_lock_configuration(document: bytes) -> DefaultRetention | None:
    """Parses a bucket's lock configuration and returns its default retention, if any. Raises S3Error (MalformedXML,
    InvalidRetentionPeriod).
    """
    configuration = parse(document, "ObjectLockConfiguration")
    if configuration.child_text("ObjectLockEnabled") != "Enabled":
        raise malformed_xml_error()
    rule = configuration.find("Rule")
    if rule is None:
        return None
    default = rule.find("DefaultRetention")
    if default is None:
        raise malformed_xml_error()
    mode = default.child_text("Mode")
    days = default.child_text("Days")
    years = default.child_text("Years")
    if mode not in _MODES or (days is None) == (years is None):
        raise malformed_xml_error()
    return DefaultRetention(mode, days=_parse_period(days, DAYS_MAX), years=_parse_period(years, YEARS_MAX))


def _parse_period(text: str | None, largest: int) -> int:
    if text is None:
        return 0
    try:
        value = int(text)
    except ValueError as error:
        raise malformed_xml_error() from error
    if value <= 0:
        message = "Default retention period must be a positive integer value."
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD, message)
    if value > largest:
        raise S3Error(ErrorCode.INVALID_RETENTION_PERIOD, "Default retention period too large.")
    return value


def get_lock_configuration(bucket: Bucket) -> bytes:
    """Returns a bucket's lock configuration. Raises S3Error (ObjectLockConfigurationNotFoundError)."""
    if not bucket.object_lock:
        raise S3Error(ErrorCode.OBJECT_LOCK_CONFIGURATION_NOT_FOUND_ERROR)
    return bucket.settings.get(SETTING) or render("ObjectLockConfiguration", [("ObjectLockEnabled", "Enabled")])


def check_lockable(bucket: Bucket) -> None:
    """Raises S3Error (InvalidRequest) for a bucket without object lock."""
    if not bucket.object_lock:
        raise S3Error(ErrorCode.INVALID_REQUEST, "Bucket is missing Object Lock Configuration")


def resolve_version_lock(bucket: Bucket, headers: Mapping[str, str], now_ms: int) -> tuple[Retention | None, bool]:
    """Returns a new version's retention and legal hold, from the request's headers or the bucket's default. Raises
    S3Error (InvalidRequest, InvalidArgument).
    """
    mode = headers.get(_MODE)
    until = headers.get(_UNTIL)
    hold = headers.get(_HOLD)
    if mode is None and until is None and hold is None:
        if not bucket.object_lock or SETTING not in bucket.settings:
            return None, False
    else:
        check_lockable(bucket)
    if hold not in (None, "ON", "OFF"):
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "Legal Hold must be either of 'ON' or 'OFF'")
    if (mode is None) != (until is None):
        message = f"{_MODE} and {_UNTIL} must both be supplied"
        raise S3Error(ErrorCode.INVALID_ARGUMENT, message)
    if mode is not None and until is not None:
        if mode not in _MODES:
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "Unknown wormMode directive.")
        return Retention(mode, _parse_future_date(until, now_ms)), hold == "ON"
    document = bucket.settings.get(SETTING)
    default = None if document is None else parse_lock_configuration(document)
    retention = None if default is None else default.retention_starting_at(now_ms)
    return retention, hold == "ON"


def lock_headers(retention: Retention | None, *, legal_hold: bool) -> dict[str, str]:
    """Returns the object lock headers for GET and HEAD responses."""
    headers_out = {} if retention is None else {_MODE: retention.mode, _UNTIL: format_iso_time(retention.until_ms)}
    if legal_hold:
        headers_out[_HOLD] = "ON"
    return headers_out


def parse_retention(document: bytes, now_ms: int) -> Retention | None:
    """Parses a Retention document; returns None if it is empty. Raises S3Error (MalformedXML, InvalidArgument)."""
    root = check_elements(parse(document, "Retention"))
    if not root.children:
        return None
    mode = root.child_text("Mode")
    until = root.child_text("RetainUntilDate")
    if mode not in _MODES or until is None:
        raise malformed_xml_error()
    return Retention(mode, _parse_future_date(until, now_ms))


def render_retention(retention: Retention | None) -> bytes:
    """Renders a Retention document. Raises S3Error (NoSuchObjectLockConfiguration)."""
    if retention is None:
        raise S3Error(ErrorCode.NO_SUCH_OBJECT_LOCK_CONFIGURATION)
    return render("Retention", [("Mode", retention.mode), ("RetainUntilDate", format_iso_time(retention.until_ms))])


def parse_legal_hold(document: bytes) -> bool:
    """Parses a LegalHold document and returns whether the hold is on. Raises S3Error (MalformedXML)."""
    status = parse(document, "LegalHold").child_text("Status")
    if status not in ("ON", "OFF"):
        raise malformed_xml_error()
    return status == "ON"


def render_legal_hold(*, held: bool) -> bytes:
    """Renders a LegalHold document."""
    return render("LegalHold", [("Status", "ON" if held else "OFF")])


def _parse_future_date(text: str, now_ms: int) -> int:
    try:
        until_ms = parse_iso_time(text)
    except ValueError as error:
        raise S3Error(
            ErrorCode.INVALID_ARGUMENT, "The retain until date must be provided in ISO 8601 format"
        ) from error
    if until_ms <= now_ms:
        raise S3Error(ErrorCode.INVALID_ARGUMENT, "The retain until date must be in the future!")
    return until_ms
