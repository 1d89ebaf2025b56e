"""Loads a token issuer's keys from a file, from a URL or by OpenID Connect Discovery."""

import re
import ssl
from collections.abc import Sequence
from functools import cache, partial

from cluster.oidc.key_set import KeySet, parse_key_set
from cluster.oidc.options import IssuerOptions
from cluster.oidc.refreshed_document import RefreshedDocument
from cluster.oidc.strict_json import decode_object
from net.http.fetch import FetchFailed, FetchLimits, FetchResponse, fetch, prepare_request
from net.http.url import parse_url
from runtime import Net
from runtime.real.text_file import read_text

FETCH_S_MAX = 5.0
BYTES_MAX = 256 * 1024
KEY_TTL_S = 300.0
"""The seconds for which an issuer's signing keys are cached if the JWKS response has no `max-age`."""
KEY_TTL_S_MIN = 60.0
KEY_TTL_S_MAX = 3600.0
"""The maximum seconds for which a revoked key is still accepted, provided that the issuer is reachable."""
FILE_POLL_INTERVAL_S = 1.0
DISCOVERY = "/.well-known/openid-configuration"
ERROR_CODE = re.compile(r"[a-z_]{1,64}")
"""Matches the OAuth error codes that are safe to show and to log."""
_MAX_AGE = re.compile(r'(?:^|[,\s])max-age="?(\d{1,9})', re.IGNORECASE)


class Issuer:
    """A token issuer and its current keys."""

    def __init__(self, name: str, options: IssuerOptions, net: Net) -> None:
        self.options = options
        read = partial(_fetch_key_set, options, net) if options.fetches_keys else partial(_read_key_file, options.keys)
        self.keys: RefreshedDocument[KeySet] = RefreshedDocument(
            f"keys of {name}", read, partial(parse_key_set, algorithms=options.algorithms)
        )


class ResponseTooLarge(FetchFailed):
    """An issuer's response exceeds BYTES_MAX."""


def key_ttl_s(cache_control: str | None) -> float:
    """Returns the seconds to cache keys: the Cache-Control max-age, clamped to KEY_TTL_S_MIN..KEY_TTL_S_MAX."""
    max_age = _MAX_AGE.search(cache_control or "")
    if max_age is None:
        return KEY_TTL_S
    return min(max(float(max_age[1]), KEY_TTL_S_MIN), KEY_TTL_S_MAX)


async def _read_key_file(file: str) -> tuple[bytes, float]:
    text = await read_text(file, BYTES_MAX)
    return text.encode(), FILE_POLL_INTERVAL_S


async def discover(issuer: str, net: Net) -> dict[str, object]:
    """Returns the issuer's configuration (OpenID Connect Discovery, section 4). Raises FetchFailed or ValueError."""
    response = await http_request(issuer.removesuffix("/") + DISCOVERY, net)
    configuration = decode_object(response.body)
    if configuration.get("issuer") != issuer:
        raise ValueError(f"the configuration of {issuer} names another issuer")
    return configuration


async def _fetch_key_set(options: IssuerOptions, net: Net) -> tuple[bytes, float]:
    url = options.keys
    if not url:
        configuration = await discover(options.issuer, net)
        url = str(configuration.get("jwks_uri"))
        if options.issuer.startswith("https:") and not url.startswith("https:"):
            raise ValueError(f"{options.issuer} publishes its keys at a URL without TLS")
    reply = await http_request(url, net)
    return reply.body, key_ttl_s(reply.headers.get("cache-control"))


async def http_request(url: str, net: Net, headers: Sequence[tuple[str, str]] = (), body: bytes = b"") -> FetchResponse:
    """Sends a GET, or a POST of `body`, to an issuer. Raises ValueError, or FetchFailed unless the status is 200."""
    target = parse_url(url)
    reply = await fetch(
        net,
        prepare_request(target, "POST" if body else "GET", headers, body, header_bytes_max=BYTES_MAX),
        within_s=FETCH_S_MAX,
        limits=FetchLimits(body_bytes_max=BYTES_MAX),
        tls=_default_tls_context() if target.scheme == "https" else None,
    )
    if reply.status != 200:
        raise FetchFailed(f"{url} responded with {reply.status}{_describe_error(reply.body)}")
    if reply.is_cut:
        raise ResponseTooLarge(f"{url} responded with more than {BYTES_MAX} bytes")
    return reply


def _describe_error(body: bytes) -> str:
    """Returns the code of an OAuth error response (RFC 6749, 5.2) in parentheses, or an empty string.

    The error's description is omitted because providers quote authorization codes and client secrets in it.
    """
    try:
        code = decode_object(body).get("error")
    except ValueError:
        return ""
    return f" ({code})" if isinstance(code, str) and ERROR_CODE.fullmatch(code) else ""


@cache
def _default_tls_context() -> ssl.SSLContext:
    return ssl.create_default_context()  # Reading the system's certificates takes some 20 ms.
