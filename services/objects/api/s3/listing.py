"""ListObjects in both versions, and ListObjectVersions."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from binascii import Error as Base64Error
from collections.abc import Callable, Sequence
from functools import cache
from urllib.parse import quote

from msgspec.structs import replace

from cluster.aws.short_pages import shortened_page_length
from services.objects.api.s3.object_headers import format_version_id, parse_version_id
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.cluster import ListUsers
from services.objects.metadata.objects import ListedVersion, Listing, ListObjects, ListVersions
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content, escape_text

KEYS_MAX = 1000
_BEFORE_FIRST_KEY = "\0"
"""The position at which a listing continues after an empty first page."""


class ListingRenderer:
    """Renders listing entries. It builds strings rather than an element tree, because a page has up to 1,000 keys."""

    def __init__(self, call: S3Request) -> None:
        """Selects the key encoding from `encoding-type`. Raises S3Error (InvalidArgument) for an unknown value."""
        encoding = call.query.get("encoding-type", "")
        if encoding not in ("", "url"):
            message = "Invalid Encoding Method specified in Request"
            raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="encoding-type", ArgumentValue=encoding)
        self.encode_key: Callable[[str], str] = _url_encode if encoding else str
        """Encodes a key or prefix according to `encoding-type`."""
        self._key: Callable[[str], str] = _url_encode if encoding else escape_text
        """Encodes a key or prefix like `encode_key`, and makes it safe in XML."""

    def render_entry(self, listed: ListedVersion, owner: str) -> str:
        version = listed.version
        checksum = version.checksum
        checksum_xml = ""
        if checksum is not None:
            checksum_type = "COMPOSITE" if checksum.is_composite else "FULL_OBJECT"
            checksum_xml = (
                f"<ChecksumAlgorithm>{checksum.algorithm}</ChecksumAlgorithm>"
                f"<ChecksumType>{checksum_type}</ChecksumType>"
            )
        storage_class = version.headers.get("x-amz-storage-class", "STANDARD")
        return (
            f"<Key>{self._key(listed.key)}</Key><LastModified>{format_iso_time(version.modified_ms)}</LastModified>"
            f"<ETag>&quot;{version.etag}&quot;</ETag>{checksum_xml}<Size>{version.size}</Size>{owner}"
            f"<StorageClass>{storage_class}</StorageClass>"
        )

    def render_common_prefixes(self, prefixes: Sequence[str]) -> str:
        return "".join(f"<CommonPrefixes><Prefix>{self._key(prefix)}</Prefix></CommonPrefixes>" for prefix in prefixes)

    def render_request_parameters(self, call: S3Request, *names: str) -> list[tuple[str, Content]]:
        """Returns the XML elements in `names`, which repeat the request's parameters in the response."""
        elements: list[tuple[str, Content]] = []
        for name in names:
            value = call.query.get(_PARAMETERS[name], "")
            # These elements are present even when empty.
            if value or name in ("Prefix", "Marker", "KeyMarker", "UploadIdMarker", "VersionIdMarker"):
                elements.append((name, self.encode_key(value)))
        return elements


_PARAMETERS = {
    "Prefix": "prefix", "Delimiter": "delimiter", "Marker": "marker", "StartAfter": "start-after",
    "KeyMarker": "key-marker", "VersionIdMarker": "version-id-marker", "UploadIdMarker": "upload-id-marker",
    "ContinuationToken": "continuation-token", "EncodingType": "encoding-type",
}  # fmt: skip


def _url_encode(text: str) -> str:
    return quote(text, safe="/")


async def make_owner_renderer(call: S3Request) -> Callable[..., str]:
    """Returns a function that renders an owner ID as an XML element, named `Owner` by default."""
    users = await call.store.metadata.query(ListUsers(), fresh=False)
    names = {user.id: user.name for user in users}

    @cache
    def render_owner(owner: str, element: str = "Owner") -> str:
        display_name = escape_text(names.get(owner, owner))
        return f"<{element}><ID>{escape_text(owner)}</ID><DisplayName>{display_name}</DisplayName></{element}>"

    return render_owner


async def _list_objects(call: S3Request) -> S3Response:
    renderer = ListingRenderer(call)
    limit = call.int_parameter("max-keys", KEYS_MAX, KEYS_MAX)
    listing = await _fetch_page(call, call.query.get("marker", ""), limit)
    content = [
        ("Name", call.bucket),
        *renderer.render_request_parameters(call, "Prefix", "Marker", "Delimiter", "EncodingType"),
    ]
    content += [("MaxKeys", limit), ("IsTruncated", bool(listing.next_key))]
    if listing.next_key and "delimiter" in call.query:
        content.append(("NextMarker", renderer.encode_key(listing.next_key)))
    render_owner = await make_owner_renderer(call)
    return _list_bucket_response(call, renderer, listing, content, lambda listed: render_owner(listed.version.owner))


async def _list_objects_v2(call: S3Request) -> S3Response:
    renderer = ListingRenderer(call)
    limit = call.int_parameter("max-keys", KEYS_MAX, KEYS_MAX)
    token = call.query.get("continuation-token")
    if not token:
        after = call.query.get("start-after", "")
    else:
        try:
            after = urlsafe_b64decode(token).decode()
        except (Base64Error, ValueError):
            after = ""
        if not after:
            message = "The continuation token provided is incorrect"
            raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="continuation-token")
    listing = await _fetch_page(call, after, limit, may_be_empty=not token)
    content = [
        ("Name", call.bucket),
        *renderer.render_request_parameters(call, "Prefix", "StartAfter", "Delimiter", "EncodingType"),
    ]
    content += [("MaxKeys", limit), ("KeyCount", len(listing.versions) + len(listing.prefixes))]
    content.append(("IsTruncated", bool(listing.next_key)))
    if token is not None:
        content.append(("ContinuationToken", token))
    if listing.next_key:
        content.append(("NextContinuationToken", urlsafe_b64encode(listing.next_key.encode()).decode()))
    if call.query.get("fetch-owner") != "true":
        return _list_bucket_response(call, renderer, listing, content, lambda _: "")
    render_owner = await make_owner_renderer(call)
    return _list_bucket_response(call, renderer, listing, content, lambda listed: render_owner(listed.version.owner))


async def _fetch_page(call: S3Request, after: str, limit: int, *, may_be_empty: bool = False) -> Listing:
    query = ListObjects(
        bucket=call.bucket,
        prefix=call.query.get("prefix", ""),
        delimiter=call.query.get("delimiter", ""),
        after=after,
        limit=max(limit, 1),
    )
    return await _query_page(call, query, limit, may_be_empty=may_be_empty)


async def _query_page(
    call: S3Request, query: ListObjects | ListVersions, limit: int, *, may_be_empty: bool = False
) -> Listing:
    """Returns a page of up to `limit` entries. With `may_be_empty`, the fault `partial` may leave no entry in it."""
    listing = await call.store.metadata.query(query)
    call.reject_if_newer_bucket(listing.bucket)
    if not limit:
        listing = Listing(listing.bucket, [], [])
    if call.operation.pipeline.fault_injector is None and call.fault is None:
        return listing
    names = [*(listed.key for listed in listing.versions), *listing.prefixes]
    may_be_empty = may_be_empty and not any(name.startswith(_BEFORE_FIRST_KEY) for name in names)
    length = shortened_page_length(call, len(names), may_be_empty=may_be_empty)
    if length is None:
        return listing
    if not length:
        return Listing(listing.bucket, [], [], query.after or _BEFORE_FIRST_KEY)
    listing = await call.store.metadata.query(replace(query, limit=length))
    call.reject_if_newer_bucket(listing.bucket)
    return listing


def _list_bucket_response(
    call: S3Request,
    renderer: ListingRenderer,
    listing: Listing,
    content: list[tuple[str, Content]],
    owner: Callable[[ListedVersion], str],
) -> S3Response:
    entries = "".join(
        f"<Contents>{renderer.render_entry(listed, owner(listed))}</Contents>" for listed in listing.versions
    )
    response = xml_response("ListBucketResult", content, entries + renderer.render_common_prefixes(listing.prefixes))
    response.headers |= call.region_headers(listing.bucket)
    return response


async def _list_versions(call: S3Request) -> S3Response:
    renderer = ListingRenderer(call)
    limit = call.int_parameter("max-keys", KEYS_MAX, KEYS_MAX)
    marker = call.query.get("key-marker", "")
    version_marker = call.query.get("version-id-marker", "")
    after_version = parse_version_id(version_marker or None) if "key-marker" in call.query else None
    if version_marker and not marker:
        message = "A version-id marker cannot be specified without a key marker."
        raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="version-id-marker")
    query = ListVersions(
        bucket=call.bucket,
        prefix=call.query.get("prefix", ""),
        delimiter=call.query.get("delimiter", ""),
        after=marker,
        after_version_id=-1 if after_version is None else after_version,
        limit=max(limit, 1),
    )
    listing = await _query_page(call, query, limit)
    content = [
        ("Name", call.bucket),
        *renderer.render_request_parameters(
            call, "Prefix", "KeyMarker", "VersionIdMarker", "Delimiter", "EncodingType"
        ),
        ("MaxKeys", limit),
        ("IsTruncated", bool(listing.next_key)),
    ]
    if listing.next_key:
        content.append(("NextKeyMarker", renderer.encode_key(listing.next_key)))
        if listing.next_version_id >= 0:
            content.append(("NextVersionIdMarker", format_version_id(listing.next_version_id)))
    render_owner = await make_owner_renderer(call)
    entries = "".join(
        _render_version(renderer, listed, render_owner(listed.version.owner)) for listed in listing.versions
    )
    return xml_response("ListVersionsResult", content, entries + renderer.render_common_prefixes(listing.prefixes))


def _render_version(renderer: ListingRenderer, listed: ListedVersion, owner: str) -> str:
    version = listed.version
    is_latest = "true" if listed.is_latest else "false"
    version_xml = f"<VersionId>{format_version_id(version.id)}</VersionId><IsLatest>{is_latest}</IsLatest>"
    if version.etag:  # Only a delete marker has none.
        return f"<Version>{renderer.render_entry(listed, owner)}{version_xml}</Version>"
    modified = f"<LastModified>{format_iso_time(version.modified_ms)}</LastModified>"
    key = escape_text(renderer.encode_key(listed.key))
    return f"<DeleteMarker><Key>{key}</Key>{version_xml}{modified}{owner}</DeleteMarker>"


OPERATIONS = (
    S3Operation("ListObjects", "GET", ResourceLevel.BUCKET, "s3:ListBucket", _list_objects),
    S3Operation("ListObjectsV2", "GET", ResourceLevel.BUCKET, "s3:ListBucket", _list_objects_v2, "list-type=2"),
    S3Operation("ListObjectVersions", "GET", ResourceLevel.BUCKET, "s3:ListBucketVersions", _list_versions, "versions"),
)
