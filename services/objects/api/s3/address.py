"""Parses the bucket and key of a request.

The target is not normalized: `..`, `//` and `%2F` have no special meaning in keys.
"""

import re
from collections import Counter
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from cluster.aws.classifier import localstack_bucket
from services.objects.errors import ErrorCode, S3Error

KEY_BYTES_MAX = 1024
HOST_LABELS_MAX = 8
_ENDPOINTS = ("host.docker.internal", "localhost.localstack.cloud")
_PLAIN = re.compile(r"[A-Za-z0-9/_.~-]*")
_match_bucket_host = re.compile(
    r"""(?!s3(?:\.dualstack)?[.-][a-z]{2}(?:-gov)?-(?:north|south|east|west|central){1,2}-[0-9]
        \.(?:host\.docker|localhost\.localstack)\.)  # A regional endpoint.
    ([a-z0-9.-]{3,63}?)
    (?:(?:\.[0-9]{1,3}){4}
    |\.s3(?:[.-][a-z0-9-]{1,32}){0,2}\.amazonaws\.com
    |(?:\.s3)?\.(?:host\.docker\.internal|localhost\.localstack\.cloud))""",
    re.VERBOSE,
).fullmatch
"""Matches a bucket in front of an endpoint that is not in `domains`, but whose subdomains can mean nothing else.

Read as path style, such a request would address the bucket with which its key begins.
"""
_CONTROL_PREFIX = "/v20180820/"
_match_control_path = re.compile(rf"{_CONTROL_PREFIX}tags/arn:[a-z-]{{1,20}}:s3:::([a-z0-9.-]{{1,63}})").fullmatch


class S3Address(NamedTuple):
    """The bucket and key that an S3 request addresses."""

    bucket: str
    """The bucket name, or empty if there is none."""
    key: str
    query: dict[str, str]
    canonical_path: str
    resource: str
    """The canonical path, prefixed with the bucket for virtual-hosted-style requests."""
    is_control: bool = False
    """Whether the target is one of S3 Control."""
    repeated: tuple[tuple[str, str], ...] = ()
    """For S3 Control, the parameters that a later one with the same name has replaced in `query`."""


def parse_target(target: str, host: str, domains: tuple[str, ...]) -> S3Address:
    """Reads a request's target and its Host header. Raises S3Error (InvalidURI, KeyTooLongError)."""
    raw, _, query = target.partition("?")
    if not raw.startswith("/"):
        raw = origin_form(raw, host)
        if not raw.startswith("/"):
            raise S3Error(ErrorCode.INVALID_URI)
    if _PLAIN.fullmatch(raw):
        path = raw
        canonical = raw
    else:
        path = percent_decode(raw)
        canonical = quote(path, safe="/~")
    bucket = bucket_of_host(host, domains)
    key = path[1:]
    resource = f"/{bucket}{canonical}" if bucket else canonical
    if not bucket:
        bucket, _, key = key.partition("/")
        if key and not bucket:
            raise S3Error(ErrorCode.INVALID_URI)
    if len(key) > KEY_BYTES_MAX // 4:  # A character takes at most four bytes.
        check_key_size(len(key.encode()))
    return S3Address(bucket, key, parse_query(query) if query else {}, canonical, resource)


def parse_control_target(target: str, host: str) -> S3Address:
    """Reads the target of an S3 Control request, whose host names an account. Raises S3Error."""
    raw, _, query = origin_form(target, host).partition("?")
    path = percent_decode(raw)
    match = _match_control_path(path)
    if match is None:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED, "Of S3 Control, only the operations for a bucket's tags are supported."
        )
    canonical = quote(path, safe="/~")
    parameters = parse_query(query)
    all_parameters = Counter(_parse_parameter(pair) for pair in query.split("&") if pair)
    replaced = all_parameters - Counter(parameters.items())
    return S3Address(
        match[1], "", parameters, canonical, canonical, is_control=True, repeated=tuple(replaced.elements())
    )


def is_control_target(target: str, host: str) -> bool:
    """Returns whether the path begins with the version of S3 Control."""
    return origin_form(target, host).startswith(_CONTROL_PREFIX)


def origin_form(target: str, host: str) -> str:
    """Removes the scheme and the Host header's authority from a target in absolute form (RFC 9112, 3.2.2)."""
    origin = f"http://{host}"
    if target.startswith(f"{origin}/"):
        return target.removeprefix(origin)
    return target


def check_key_size(size_bytes: int) -> None:
    """Raises S3Error (KeyTooLongError) if an object key of this size is not allowed."""
    if size_bytes > KEY_BYTES_MAX:
        raise S3Error(ErrorCode.KEY_TOO_LONG_ERROR, Size=str(size_bytes), MaxSizeAllowed=str(KEY_BYTES_MAX))


def percent_decode(text: str) -> str:
    """Decodes percent-encoding. As in AWS, `+` is a space even in paths, because common Go, Java and PHP encoders
    produce it. Raises S3Error (InvalidURI) for invalid UTF-8.
    """
    try:
        return unquote_to_bytes(text.replace("+", " ").encode("latin-1")).decode()
    except UnicodeError as error:
        raise S3Error(ErrorCode.INVALID_URI) from error


def parse_query(query: str) -> dict[str, str]:
    """Parses a query string. The last of several parameters with the same name applies."""
    parameters = dict(map(_parse_parameter, query.split("&")))
    parameters.pop("", None)
    return parameters


@lru_cache(maxsize=256)
def _parse_parameter(pair: str) -> tuple[str, str]:
    name, _, value = pair.partition("=")
    if not _PLAIN.fullmatch(name):
        name = percent_decode(name)
    if not _PLAIN.fullmatch(value):
        value = percent_decode(value)
    return name, value


@lru_cache(maxsize=1024)
def bucket_of_host(host: str, domains: tuple[str, ...]) -> str:
    """Returns the bucket named by a Host header, or an empty string for path-style requests."""
    name = _host_name(host)
    if name in domains:
        return ""
    if bucket := localstack_bucket(name):
        return bucket
    for domain in domains:
        if name.endswith(f".{domain}"):
            return name.removesuffix(f".{domain}")
    match = _match_bucket_host(name)
    return match[1] if match else ""


@lru_cache(maxsize=1024)
def possible_buckets(host: str, domains: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the buckets that the host of a path-style request would name if its domain were in `domains`."""
    name = _host_name(host)
    is_ip_address = name.rpartition(".")[2].isdigit() or name.startswith("[")
    if is_ip_address or name in domains or name in _ENDPOINTS:
        return ()
    labels = name.split(".", HOST_LABELS_MAX)
    prefixes = [".".join(labels[:count]) for count in range(1, len(labels))]
    return tuple(prefix for prefix in prefixes if 3 <= len(prefix) <= 63)


def _host_name(host: str) -> str:
    name, _, port = host.rpartition(":")
    if not port.isdigit():
        name = host
    return name.rstrip(".").lower()
