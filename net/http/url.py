"""Strict parsing of absolute HTTP URLs (RFC 3986; RFC 9110, 4.2). Ambiguous URLs are rejected."""

import ipaddress
import re
from typing import NamedTuple
from urllib.parse import quote, unquote

from net.http.address import PORT_MAX

URL_BYTES_MAX = 8 * 1024
_URL_PATTERN = re.compile(r"(https?)://([^/?#\\]*)((?:[/?][^#]*)?)(?:#.*)?", re.IGNORECASE | re.DOTALL)
_CREDENTIALS = re.compile(r"(https?://)([^/?#\\]*)@", re.IGNORECASE)
_NAME = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9._-]{0,252}[A-Za-z0-9_.])?")
_UNESCAPED_CHARACTERS = "/?:@!$&'()*+,;=-._~%[]"
"""Path and query characters that are not percent-encoded."""
_DEFAULT_PORTS = {"http": 80, "https": 443}


class Url(NamedTuple):
    """A parsed HTTP URL."""

    scheme: str
    """The URL scheme: `http` or `https`."""
    host: str
    """The host name or IP address. An IPv6 address has no brackets."""
    port: int
    target: str
    """Path and query as they are sent; the path is at least `/`."""

    @property
    def authority(self) -> str:
        """The value of the Host header, which omits the scheme's default port."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == _DEFAULT_PORTS[self.scheme] else f"{host}:{self.port}"


def parse_url(text: str) -> Url:
    """Parses `http://host[:port][/path][?query]`, dropping any fragment. Raises ValueError if it is invalid.

    Rejects other schemes, control characters, spaces, non-ASCII host names (use Punycode) and credentials, which would
    end up in logs. To accept credentials, call `split_credentials` first.
    """
    if len(text) > URL_BYTES_MAX:
        raise ValueError(f"the URL is longer than {URL_BYTES_MAX} bytes")
    if any(character <= " " or "\x7f" <= character <= "\x9f" for character in text):
        raise ValueError("the URL has spaces or control characters in it")
    found = _URL_PATTERN.fullmatch(text)
    if found is None:
        raise ValueError("the URL must begin with http:// or https:// and a host")
    scheme = found[1].lower()
    authority = found[2]
    target = found[3]
    if "@" in authority:
        raise ValueError("the URL has credentials in it: use an Authorization header")
    host, port = _split_authority(authority, _DEFAULT_PORTS[scheme])
    if not target.startswith("/"):
        target = "/" + target
    try:
        target = quote(target, safe=_UNESCAPED_CHARACTERS)
    except UnicodeEncodeError as error:
        raise ValueError("the URL is not Unicode text") from error
    return Url(scheme, host, port, target)


def split_credentials(text: str) -> tuple[str, str]:
    """Returns the URL without its `user:password@`, and the decoded `user:password` or an empty string."""
    found = _CREDENTIALS.match(text)
    if found is None:
        return text, ""
    user, _, password = found[2].partition(":")
    return found[1] + text[found.end() :], f"{unquote(user)}:{unquote(password)}"


def is_host_name(text: str) -> bool:
    """Returns whether `text` is an ASCII host name or IPv4 address, without brackets or a port."""
    return _NAME.fullmatch(text) is not None


def _split_authority(authority: str, default_port: int) -> tuple[str, int]:
    if authority.startswith("["):
        host, bracket, rest = authority[1:].partition("]")
        try:
            valid = bool(bracket) and "%" not in host and ipaddress.IPv6Address(host) is not None
        except ValueError:
            valid = False
        if not valid or (rest and not rest.startswith(":")):
            raise ValueError(f"the URL's host {authority!r} is not an IPv6 address in brackets")
        digits = rest[1:]
    else:
        host, _, digits = authority.partition(":")
        if not is_host_name(host):
            raise ValueError(f"the URL's host {host!r} is not a valid name or address")
    if not digits:
        return host, default_port
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 5 and 0 < int(digits) <= PORT_MAX):
        raise ValueError(f"the URL's port {digits!r} is not a number from 1 to {PORT_MAX}")
    return host, int(digits)
