"""Fuzz tests that every configuration document is either parsed or rejected with an S3 error."""

from collections.abc import Callable
from functools import cache

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.objects.errors import S3Error
from services.objects.rules.cors import parse_cors
from services.objects.rules.encryption import parse_encryption
from services.objects.rules.lifecycle import add_missing_rule_ids
from services.objects.rules.locking import parse_legal_hold, parse_lock_configuration, parse_retention
from services.objects.rules.stored_only import parse_stored_only
from services.objects.rules.tagging import parse_tagging

# Each entry: the parser, its root element, and the elements that it recognizes.
DOCUMENTS: list[tuple[Callable[[bytes], object], str, str]] = [
    (parse_cors, "CORSConfiguration", "CORSRule AllowedOrigin AllowedMethod AllowedHeader MaxAgeSeconds ExposeHeader"),
    (
        parse_encryption,
        "ServerSideEncryptionConfiguration",
        "Rule ApplyServerSideEncryptionByDefault SSEAlgorithm KMSMasterKeyID",
    ),
    (parse_lock_configuration, "ObjectLockConfiguration", "ObjectLockEnabled Rule DefaultRetention Mode Days Years"),
    (lambda document: parse_retention(document, 0), "Retention", "Mode RetainUntilDate"),
    (parse_legal_hold, "LegalHold", "Status"),
    (parse_tagging, "Tagging", "TagSet Tag Key Value"),
    (
        add_missing_rule_ids,
        "LifecycleConfiguration",
        "Rule ID Prefix Filter And Tag Key Value Status Expiration Days Date ExpiredObjectDeleteMarker"
        " NoncurrentVersionExpiration NoncurrentDays NewerNoncurrentVersions AbortIncompleteMultipartUpload"
        " DaysAfterInitiation ObjectSizeGreaterThan ObjectSizeLessThan Transition NoncurrentVersionTransition"
        " StorageClass",
    ),
    (
        lambda document: parse_stored_only(document, "WebsiteConfiguration"),
        "WebsiteConfiguration",
        "IndexDocument Suffix RedirectAllRequestsTo HostName Protocol RoutingRules RoutingRule Redirect",
    ),
]
TEXTS = st.sampled_from(
    ["", "1", "-1", "99999999999999999999", "²", "Enabled", "GOVERNANCE", "AES256", "*", "GET", "true"]
)


@cache
def contents_of(names: str) -> st.SearchStrategy[str]:
    """Returns a strategy for nested elements with the given names. Building it costs more than drawing from it."""
    elements = st.sampled_from(names.split())
    return st.recursive(
        TEXTS | st.text("0123456789-:TZ", max_size=12),
        lambda content: st.lists(st.tuples(elements, content), max_size=5).map(
            lambda pairs: "".join(f"<{name}>{text}</{name}>" for name, text in pairs)
        ),
        max_leaves=12,
    )


@pytest.mark.parametrize(("parse", "root", "names"), DOCUMENTS, ids=[root for _, root, _ in DOCUMENTS])
@given(data=st.data())
def test_arbitrary_document_is_parsed_or_rejected(
    parse: Callable[[bytes], object], root: str, names: str, data: st.DataObject
) -> None:
    try:
        parse(f"<{root}>{data.draw(contents_of(names))}</{root}>".encode())
    except S3Error:
        pass
