"""The public access block, which restricts public ACLs and policies of a bucket."""

import msgspec

from services.objects.records import Bucket
from services.objects.xml_documents import malformed_xml_error, parse, render
from structures.memoize import memoize

SETTING = "publicAccessBlock"


class PublicAccessBlock(msgspec.Struct, frozen=True, rename="pascal"):
    """The four independent settings of a public access block."""

    block_public_acls: bool = False
    """Whether requests that set a public ACL are rejected."""
    ignore_public_acls: bool = False
    """Whether public grants in existing ACLs are ignored."""
    block_public_policy: bool = False
    """Whether to reject new bucket policies that grant public access."""
    restrict_public_buckets: bool = False
    """Whether a public bucket policy is restricted to granting access only to the bucket owner."""


NO_BLOCK = PublicAccessBlock()


@memoize(64)
def parse_public_access_block(document: bytes) -> PublicAccessBlock:
    """Parses a PublicAccessBlockConfiguration document. Raises S3Error (MalformedXML)."""
    locks = {child.name: child.text.strip() for child in parse(document, "PublicAccessBlockConfiguration").children}
    try:
        return msgspec.convert(locks, PublicAccessBlock, strict=False)
    except msgspec.ValidationError as error:
        raise malformed_xml_error() from error


def describe_public_access_block(document: bytes) -> bytes:
    """Returns a stored configuration with all four settings, as S3 reports it."""
    return render(
        "PublicAccessBlockConfiguration", list(msgspec.to_builtins(parse_public_access_block(document)).items())
    )


def public_access_block_of(bucket: Bucket) -> PublicAccessBlock:
    """Returns the bucket's Block Public Access settings, or NO_BLOCK if it has none."""
    document = bucket.settings.get(SETTING)
    return NO_BLOCK if document is None else parse_public_access_block(document)
