"""Validates the bucket configurations that are stored and returned, but have no effect. See docs/terraform.md."""

import re
from typing import NamedTuple

from services.objects.errors import ErrorCode, S3Error
from services.objects.xml_documents import Element, malformed_xml_error, parse
from services.objects.xml_schemas import check_elements

DOCUMENT_BYTES_MAX = 32 << 10
"""The documents are part of the bucket's record, which is read for each request."""


class Constraints(NamedTuple):
    """The constraints on a document besides its schema."""

    required: tuple[str, ...] = ()
    """Paths of elements that must occur if their parent does. `A|B` requires exactly one of the two."""
    values: tuple[tuple[str, str], ...] = ()
    """Element names, each with a regular expression for its text."""


_STATUS = ("Status", "Enabled|Disabled")
_CONSTRAINTS = {
    "AccelerateConfiguration": Constraints((), (("Status", "Enabled|Suspended"),)),
    "AnalyticsConfiguration": Constraints(("Id", "StorageClassAnalysis"), (("Format", "CSV"),)),
    "BucketLoggingStatus": Constraints(
        ("LoggingEnabled/TargetBucket",),
        (("Permission", "FULL_CONTROL|READ|WRITE"), ("PartitionDateSource", "EventTime|DeliveryTime")),
    ),
    "IntelligentTieringConfiguration": Constraints(
        ("Id", "Status", "Tiering", "Tiering/Days", "Tiering/AccessTier"),
        (_STATUS, ("Days", "[0-9]{2,3}"), ("AccessTier", "ARCHIVE_ACCESS|DEEP_ARCHIVE_ACCESS")),
    ),
    "InventoryConfiguration": Constraints(
        ("Id", "IsEnabled", "IncludedObjectVersions", "Schedule", "Destination", "Destination/S3BucketDestination"),
        (
            ("IsEnabled", "true|false"),
            ("IncludedObjectVersions", "All|Current"),
            ("Frequency", "Daily|Weekly"),
            ("Format", "CSV|ORC|Parquet"),
        ),
    ),
    "MetricsConfiguration": Constraints(("Id",)),
    "RequestPaymentConfiguration": Constraints(("Payer",), (("Payer", "Requester|BucketOwner"),)),
    "WebsiteConfiguration": Constraints(
        (
            "IndexDocument|RedirectAllRequestsTo",
            "IndexDocument/Suffix",
            "ErrorDocument/Key",
            "RedirectAllRequestsTo/HostName",
            "RoutingRules/RoutingRule/Redirect",
        ),
        (
            ("Protocol", "http|https"),
            ("HttpRedirectCode", "3[0-9]{2}"),
            ("HttpErrorCodeReturnedEquals", "[45][0-9]{2}"),
        ),
    ),
}


def parse_stored_only(document: bytes, root: str) -> Element:
    """Parses and validates a request's document. Raises S3Error (EntityTooLarge, MalformedXML)."""
    if len(document) > DOCUMENT_BYTES_MAX:
        raise S3Error(ErrorCode.ENTITY_TOO_LARGE, MaxSizeAllowed=str(DOCUMENT_BYTES_MAX))
    element = check_elements(parse(document, root))
    constraints = _CONSTRAINTS[root]
    for path in constraints.required:
        _check_required(element, path)
    _check_values(element, dict(constraints.values))
    return element


def _check_required(element: Element, path: str) -> None:
    name, _, rest = path.partition("/")
    if rest:
        for child in element.find_all(name):
            _check_required(child, rest)
    elif sum(element.find(each) is not None for each in name.split("|")) != 1:
        raise malformed_xml_error(f"{element.name} must contain {name.replace('|', ' or ')}.")


def _check_values(element: Element, patterns: dict[str, str]) -> None:
    if element.name in patterns and not re.fullmatch(patterns[element.name], element.text):
        raise malformed_xml_error(f"{element.name} must match {patterns[element.name]}.")
    for child in element.children:
        _check_values(child, patterns)
