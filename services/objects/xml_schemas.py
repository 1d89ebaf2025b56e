"""The elements of the request documents in which ignoring one would delete more, or protect less, than was asked.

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
_DOCUMENTS: dict[str, Schema] = {
    "Delete": {"Quiet": {}, "Object": Repeated(_texts("Key", "VersionId", "ETag", "Size", "LastModifiedTime"))},
    "LifecycleConfiguration": {"Rule": Repeated(LIFECYCLE_RULE)},
    "ObjectLockConfiguration": {"ObjectLockEnabled": {}, "Rule": {"DefaultRetention": _texts("Mode", "Days", "Years")}},
    "PublicAccessBlockConfiguration": _texts(
        "BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"
    ),
    "Retention": _texts("Mode", "RetainUntilDate"),
    "Tagging": {"TagSet": {"Tag": _TAGS}},
}


def find_violation(element: Element, schema: Schema) -> str:
    """Describes the first content that `schema` does not allow, or returns an empty string.

    Outside a filter, an unknown element without content is allowed: a client may send one for an option that is unset.
    """
    if schema and element.text.strip():
        return f"{element.name} cannot contain text."
    if element.has_attributes and element.name not in _DOCUMENTS:
        return f"{element.name} cannot have attributes."
    seen = set()
    for child in element.children:
        if (expected := schema.get(child.name)) is None:
            if child.children or child.text.strip() or child.has_attributes or element.name in ("Filter", "And"):
                return f"{element.name} cannot contain {child.name[:100]}."
        elif child.name in seen and not isinstance(expected, Repeated):
            return f"{element.name} cannot contain more than one {child.name}."
        elif violation := find_violation(child, expected.children if isinstance(expected, Repeated) else expected):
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
