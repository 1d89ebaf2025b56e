"""S3 XML documents, with parse errors converted to S3 errors."""

import asyncio
from collections.abc import Callable
from functools import wraps
from typing import TypeVar

from net.s3 import xml_documents
from net.s3.xml_documents import Content, Element, MalformedXml, escape_text, render
from services.objects.errors import ErrorCode, S3Error
from structures.lru_cache import LruCache
from structures.memoize import retained_bytes

__all__ = [
    "Content",
    "Element",
    "cache_by_document",
    "content_of",
    "escape_text",
    "malformed_xml_error",
    "parse",
    "parse_large",
    "render",
]

OFF_LOOP_BYTES = 64 << 10
CACHED_BYTES_MAX = 64 << 20
CACHE_ENTRY_BYTES = 4096
"""The memory for the documents and results that one parser caches. A result can be far larger than its document."""

_T = TypeVar("_T")


def cache_by_document(parser: Callable[[bytes], _T]) -> Callable[[bytes], _T]:
    """Caches the results of a parser of bucket configurations, which is called for each request."""
    results = LruCache[bytes, _T](CACHED_BYTES_MAX)

    @wraps(parser)
    def parse_cached(document: bytes) -> _T:
        if (result := results.get(document)) is None:
            result = parser(document)
            # An entry above the capacity is cached alone, because parsing it for each request would stall the node.
            results.put(document, result, min(retained_bytes(document, result) + CACHE_ENTRY_BYTES, results.capacity))
        return result

    return parse_cached


def content_of(element: Element) -> Content:
    """Returns the content of a parsed element, for `render`."""
    return [(child.name, content_of(child)) for child in element.children] or element.text


def malformed_xml_error(message: str = "") -> S3Error:
    """Returns the MalformedXML error for an invalid or unexpected document."""
    return S3Error(ErrorCode.MALFORMED_XML, message)


async def parse_large(document: bytes, root: str) -> Element:
    """Parses a potentially large document, in a worker thread if necessary."""
    return parse(document, root) if len(document) < OFF_LOOP_BYTES else await asyncio.to_thread(parse, document, root)


def parse(document: bytes, root: str) -> Element:
    """Parses a document whose root element must be `root`. Raises S3Error (MalformedXML)."""
    try:
        return xml_documents.parse(document, root)
    except MalformedXml as error:
        raise malformed_xml_error() from error
