"""The elements of the request documents that are only stored, or in which ignoring one would be dangerous.

Only requests are rejected. A document that an earlier release stored can have other elements.
"""

from collections.abc import Mapping
from typing import NamedTuple, TypeAlias

from services.objects.xml_documents import Element, malformed_xml_error, parse

Schema: TypeAlias = "Mapping[str, Schema | Repeated]"
"""The children that an element can have, by name. An element without any contains text."""


class Repeated(NamedTuple):
    """An element that can occur more than once."""

    children: Schema


def _texts(*names: str) -> dict[str, Schema]:
    return {name: {} for name in names}


_TAGS = Repeated(_texts("Key", "Value"))
_CONDITIONS: Schema = {**_texts("Prefix", "ObjectSizeGreaterThan", "ObjectSizeLessThan"), "Tag": _TAGS}
LIFECYCLE_RULE: Schema = {
    **_texts("ID", "Status", "Prefix"),
    "Filter": {**_CONDITIONS, "And": _CONDITIONS},
    "Expiration": _texts("Days", "Date", "ExpiredObjectDeleteMarker"),
    "NoncurrentVersionExpiration": _texts("NoncurrentDays", "NewerNoncurrentVersions"),
    "AbortIncompleteMultipartUpload": _texts("DaysAfterInitiation"),
    "Transition": Repeated(_texts("Days", "Date", "StorageClass")),
    "NoncurrentVersionTransition": Repeated(_texts("NoncurrentDays", "NewerNoncurrentVersions", "StorageClass")),
}
_SELECTORS: Schema = {**_texts("Prefix", "AccessPointArn"), "Tag": _TAGS}
_ID_AND_FILTER: Schema = {"Id": {}, "Filter": {**_SELECTORS, "And": _SELECTORS}}
_STORED_ONLY: dict[str, Schema] = {
    "AccelerateConfiguration": _texts("Status"),
    "AnalyticsConfiguration": {
        **_ID_AND_FILTER,
        "StorageClassAnalysis": {
            "DataExport": {
                "OutputSchemaVersion": {},
                "Destination": {"S3BucketDestination": _texts("Format", "BucketAccountId", "Bucket", "Prefix")},
            }
        },
    },
    "BucketLoggingStatus": {
        "LoggingEnabled": {
            **_texts("TargetBucket", "TargetPrefix"),
            "TargetGrants": {
                "Grant": Repeated({"Grantee": _texts("ID", "DisplayName", "EmailAddress", "URI"), "Permission": {}})
            },
            "TargetObjectKeyFormat": {"SimplePrefix": {}, "PartitionedPrefix": _texts("PartitionDateSource")},
        }
    },
    "IntelligentTieringConfiguration": {
        **_ID_AND_FILTER,
        "Status": {},
        "Tiering": Repeated(_texts("Days", "AccessTier")),
    },
    "InventoryConfiguration": {
        **_texts("Id", "IsEnabled", "IncludedObjectVersions"),
        "Destination": {
            "S3BucketDestination": {
                **_texts("AccountId", "Bucket", "Format", "Prefix"),
                "Encryption": {"SSE-S3": {}, "SSE-KMS": _texts("KeyId")},
            }
        },
        "Filter": _texts("Prefix"),
        "OptionalFields": {"Field": Repeated({})},
        "Schedule": _texts("Frequency"),
    },
    "MetricsConfiguration": _ID_AND_FILTER,
    "RequestPaymentConfiguration": _texts("Payer"),
    "WebsiteConfiguration": {
        "ErrorDocument": _texts("Key"),
        "IndexDocument": _texts("Suffix"),
        "RedirectAllRequestsTo": _texts("HostName", "Protocol"),
        "RoutingRules": {
            "RoutingRule": Repeated(
                {
                    "Condition": _texts("HttpErrorCodeReturnedEquals", "KeyPrefixEquals"),
                    "Redirect": _texts(
                        "HostName", "HttpRedirectCode", "Protocol", "ReplaceKeyPrefixWith", "ReplaceKeyWith"
                    ),
                }
            )
        },
    },
}
_DOCUMENTS: dict[str, Schema] = {
    **_STORED_ONLY,
    "Delete": {"Quiet": {}, "Object": Repeated(_texts("Key", "VersionId", "ETag", "Size", "LastModifiedTime"))},
    "LifecycleConfiguration": {"Rule": Repeated(LIFECYCLE_RULE)},
    "ObjectLockConfiguration": {"ObjectLockEnabled": {}, "Rule": {"DefaultRetention": _texts("Mode", "Days", "Years")}},
    "PublicAccessBlockConfiguration": _texts(
        "BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"
    ),
    "Retention": _texts("Mode", "RetainUntilDate"),
    "TagResourceRequest": {"Tags": {"Tag": _TAGS}},
    "Tagging": {"TagSet": {"Tag": _TAGS}},
}


def find_violation(element: Element, schema: Schema) -> str:
    """Describes the first content that `schema` does not allow, or returns an empty string.

    Outside a filter, an unknown element without content is allowed: a client may send one for an option that is unset.
    """
    if schema and element.text.strip():
        return f"{element.name} cannot contain text."
    if element.has_attributes and element.name not in _DOCUMENTS and element.name != "Grantee":
        return f"{element.name} cannot have attributes."
    seen = set()
    for child in element.children:
        expected = schema.get(child.name)
        if expected is None:
            has_content = child.children or child.text.strip() or child.has_attributes
            if has_content or element.name in ("Filter", "And"):
                return f"{element.name} cannot contain {child.name[:100]}."
        elif child.name in seen and not isinstance(expected, Repeated):
            return f"{element.name} cannot contain more than one {child.name}."
        else:
            child_schema = expected.children if isinstance(expected, Repeated) else expected
            if violation := find_violation(child, child_schema):
                return violation
        seen.add(child.name)
    return ""


def check_elements(root: Element) -> Element:
    """Returns the root of a request's document. Raises S3Error (MalformedXML) if a parser would ignore a part of it."""
    if violation := find_violation(root, _DOCUMENTS[root.name]):
        raise malformed_xml_error(violation)
    return root


def check_document(document: bytes, root: str) -> bytes:
    """Returns a request's document. Raises S3Error, as `check_elements` does."""
    check_elements(parse(document, root))
    return document
