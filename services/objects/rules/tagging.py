"""Tags of objects and buckets."""

import re
from collections.abc import Iterable
from urllib.parse import unquote_plus

from services.objects.errors import ErrorCode, S3Error
from services.objects.xml_documents import Element, malformed_xml_error, parse, render

SETTING = "tagging"
OBJECT_TAGS_MAX = 10
BUCKET_TAGS_MAX = 50
KEY_CHARACTERS_MAX = 128
VALUE_CHARACTERS_MAX = 256
_ALLOWED = re.compile(r"[\w\s+\-=.:/@]*")


def parse_tagging(document: bytes, tags_max: int = OBJECT_TAGS_MAX) -> dict[str, str]:
    """Parses a Tagging document. Raises S3Error (MalformedXML, InvalidTag)."""
    tag_set = parse(document, "Tagging").find("TagSet")
    if tag_set is None:
        raise malformed_xml_error()
    return read_tags(tag_set.find_all("Tag"), tags_max)


def read_tags(elements: Iterable[Element], tags_max: int = OBJECT_TAGS_MAX) -> dict[str, str]:
    """Parses Tag elements. Raises S3Error (MalformedXML, InvalidTag)."""
    pairs = []
    for tag in elements:
        key = tag.find("Key")
        value = tag.find("Value")
        if key is None or value is None:
            raise malformed_xml_error()
        pairs.append((key.text, value.text))
    return validate_tags(pairs, tags_max)


def parse_tagging_header(header: str) -> dict[str, str]:
    """Parses the URL-encoded `x-amz-tagging` header. Raises S3Error (InvalidTag)."""
    pairs = (pair.partition("=") for pair in header.split("&") if pair)
    return validate_tags([(unquote_plus(key), unquote_plus(value)) for key, _, value in pairs], OBJECT_TAGS_MAX)


def render_tagging(tags: dict[str, str]) -> bytes:
    """Renders a Tagging document, sorted by key."""
    return render("Tagging", [("TagSet", [("Tag", [("Key", key), ("Value", tags[key])]) for key in sorted(tags)])])


def tag_condition_keys(tags: dict[str, str]) -> dict[str, list[str] | None]:
    """Returns the policy condition keys of a request that sets tags on a bucket."""
    return {"aws:tagkeys": list(tags) or None, **{f"aws:requesttag/{name}": [value] for name, value in tags.items()}}


def validate_tags(pairs: Iterable[tuple[str, str]], tags_max: int) -> dict[str, str]:
    """Returns the tags by key. Raises S3Error (InvalidTag)."""
    tags: dict[str, str] = {}
    for key, value in pairs:
        if not 1 <= len(key) <= KEY_CHARACTERS_MAX or not _ALLOWED.fullmatch(key) or key.lower().startswith("aws:"):
            raise S3Error(ErrorCode.INVALID_TAG, "The TagKey you have provided is invalid", TagKey=key)
        if len(value) > VALUE_CHARACTERS_MAX or not _ALLOWED.fullmatch(value):
            raise S3Error(ErrorCode.INVALID_TAG, "The TagValue you have provided is invalid", TagKey=key)
        if key in tags:
            raise S3Error(ErrorCode.INVALID_TAG, "Cannot provide multiple Tags with the same key", TagKey=key)
        tags[key] = value
    if len(tags) > tags_max:
        raise S3Error(ErrorCode.INVALID_TAG, f"There cannot be more than {tags_max} tags")
    return tags
