"""Object ownership controls: they determine the owner of uploaded objects and whether ACLs apply."""

from collections.abc import Mapping
from enum import StrEnum

from services.objects.access.acl import AccessControlList, has_grant_headers
from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket
from services.objects.xml_documents import malformed_xml_error, parse, render
from structures.memoize import memoize

SETTING = "ownershipControls"


class Ownership(StrEnum):
    """A bucket's S3 Object Ownership setting."""

    OBJECT_WRITER = "ObjectWriter"
    """The uploader owns the object. This is the default without ownership controls."""
    BUCKET_OWNER_PREFERRED = "BucketOwnerPreferred"
    """The bucket owner owns objects uploaded with the ACL `bucket-owner-full-control`."""
    BUCKET_OWNER_ENFORCED = "BucketOwnerEnforced"
    """The bucket owner owns all objects, and ACLs are disabled."""


def ownership_of(bucket: Bucket) -> Ownership:
    """Returns the bucket's effective ownership controls."""
    document = bucket.settings.get(SETTING)
    return Ownership.OBJECT_WRITER if document is None else parse_ownership(document)


@memoize(64)
def parse_ownership(document: bytes) -> Ownership:
    """Parses an OwnershipControls document. Raises S3Error (MalformedXML)."""
    rules = list(parse(document, "OwnershipControls").find_all("Rule"))
    try:
        (rule,) = rules
        return Ownership(rule.child_text("ObjectOwnership") or "")
    except ValueError as error:
        raise malformed_xml_error() from error


def render_ownership(ownership: Ownership) -> bytes:
    """Renders the OwnershipControls document for a new bucket."""
    return render("OwnershipControls", [("Rule", [("ObjectOwnership", ownership.value)])])


def owner_of_new_object(bucket: Bucket, writer: str, headers: Mapping[str, str]) -> str:
    """Returns the owner of an object that `writer` uploads with these headers. Raises S3Error
    (AccessControlListNotSupported) if ACLs are disabled and the headers set one other than `bucket-owner-full-control`.
    """
    ownership = ownership_of(bucket)
    canned_acl = headers.get("x-amz-acl")
    gives_all_to_bucket_owner = canned_acl == "bucket-owner-full-control"
    if ownership is Ownership.BUCKET_OWNER_ENFORCED:
        if (canned_acl is not None and not gives_all_to_bucket_owner) or has_grant_headers(headers):
            raise S3Error(ErrorCode.ACCESS_CONTROL_LIST_NOT_SUPPORTED)
        return bucket.owner
    return bucket.owner if ownership is Ownership.BUCKET_OWNER_PREFERRED and gives_all_to_bucket_owner else writer


def check_acls_can_be_disabled(acl: AccessControlList, owner: str) -> None:
    """Checks that ACLs can be disabled: the bucket ACL must grant nothing to others. Raises S3Error
    (InvalidBucketAclWithObjectOwnership).
    """
    if any(grant.grantee != owner for grant in acl.grants):
        raise S3Error(ErrorCode.INVALID_BUCKET_ACL_WITH_OBJECT_OWNERSHIP)
