"""Normalizes URLs, fetches pages, and extracts their text and links."""

import codecs
import re
import string
from contextlib import closing, suppress
from dataclasses import dataclass
from html.parser import HTMLParser
from http.client import HTTPConnection, HTTPMessage, HTTPSConnection
from posixpath import normpath
from urllib.parse import SplitResult, quote, urljoin, urlsplit

from examples.crawler.robots import AGENT

PAGE_BYTES_MAX = 2 << 20
URL_LENGTH_MAX = 1000
LINKS_MAX = 500
TITLE_LENGTH_MAX = 300
TIMEOUT_S = 60.0
_CHARSET = re.compile(rb"""charset=["']?([\w-]{1,40})""")
_CHARSET_SEARCH_BYTES = 1024
"""HTML requires a page to declare its encoding within this many bytes."""
_DEFAULT_PORTS = {"http": 80, "https": 443}
_HIDDEN_TAGS = ("script", "style", "svg", "template", "title")
_INLINE_TAGS = ("a", "b", "code", "em", "i", "mark", "small", "span", "strong", "sub", "sup", "u")


def normalize(link: str, base: str = "") -> str:
    """Returns the canonical form of a link, without its fragment, or an empty string if it is not an HTTP URL."""
    try:
        parts = urlsplit(urljoin(base, link.strip()))
        if parts.scheme not in _DEFAULT_PORTS or not parts.hostname:
            return ""
        authority = _normalize_host(parts.hostname)
        if parts.port not in (None, _DEFAULT_PORTS[parts.scheme]):
            authority += f":{parts.port}"
        target = _normalize_target(parts)
    except ValueError:
        return ""
    if len(target) > URL_LENGTH_MAX:
        return ""
    return f"{parts.scheme}://{authority}{target}"


def _normalize_host(host: str) -> str:
    is_ipv6 = ":" in host
    if is_ipv6:
        return f"[{host}]"
    return host.encode("idna").decode()


def _normalize_target(parts: SplitResult) -> str:
    """Returns the percent-encoded path and query, without `.` and `..` segments."""
    target = normpath("/" + parts.path.lstrip("/"))
    if parts.path.endswith("/") and target != "/":
        target += "/"
    if parts.query:
        target += f"?{parts.query}"
    return quote(target, safe=string.punctuation)


@dataclass(frozen=True)
class Response:
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        """The body, decoded by its byte order mark or declared charset, or else as UTF-8 or Windows-1252."""
        if self.body.startswith(codecs.BOM_UTF8):
            return self.body.decode("utf-8-sig", "replace")
        if self.body.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return self.body.decode("utf-16", "replace")
        with suppress(LookupError, ValueError):
            text = self.body.decode(self._declared_charset(), "replace")
            return text.encode(errors="replace").decode()  # Some codecs produce lone surrogates.
        with suppress(ValueError):
            is_complete = len(self.body) < PAGE_BYTES_MAX  # The size limit can cut the last character.
            decoder = codecs.getincrementaldecoder("utf-8")()
            return decoder.decode(self.body, final=is_complete)
        return self.body.decode("cp1252", "replace")

    def _declared_charset(self) -> str:
        """Returns the charset that the header or else the page declares, or an empty string."""
        if charset := self.headers.get_content_charset():
            return charset
        if declaration := _CHARSET.search(self.body[:_CHARSET_SEARCH_BYTES]):
            return declaration[1].decode()
        return ""


def fetch(url: str) -> Response:
    """Sends one GET request and does not follow redirects. Raises OSError and HTTPException."""
    parts = urlsplit(url)
    target = url.removeprefix(f"{parts.scheme}://{parts.netloc}")
    connection_class = HTTPSConnection if parts.scheme == "https" else HTTPConnection
    with closing(connection_class(parts.netloc, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", target, headers={"user-agent": AGENT})
        with connection.getresponse() as response:
            return Response(response.status, response.headers, response.read(PAGE_BYTES_MAX))


class Page(HTMLParser):
    """The title, visible text and links of an HTML page. It obeys `noindex` and `nofollow`."""

    def __init__(self, url: str, html: str) -> None:
        super().__init__()
        self._base = url
        self._hidden_tag = ""
        """The outermost open element whose text is not visible, or an empty string."""
        self._title: list[str] = []
        self._text: list[str] = []
        self._links: list[str] = []
        self._directives: set[str] = set()
        with suppress(AssertionError):  # HTMLParser raises this error on some malformed declarations.
            self.feed(html)
            self.close()
        self.title = _join_text(self._title)[:TITLE_LENGTH_MAX]
        self.text = _join_text(self._text)
        self.is_indexable = self._directives.isdisjoint({"noindex", "none"})
        self.links: list[str] = []
        if self._directives.isdisjoint({"nofollow", "none"}):
            self.links = [normalize(link, self._base) for link in self._links]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = {name: value or "" for name, value in attrs}
        if tag in _HIDDEN_TAGS:
            if not self._hidden_tag:
                self._hidden_tag = tag
        elif tag == "base":
            self._base = normalize(attributes.get("href", ""), self._base) or self._base
        elif tag == "meta" and attributes.get("name", "").lower() in ("robots", AGENT):
            content = attributes.get("content", "").lower()
            self._directives.update(content.replace(",", " ").split())
        elif tag == "a" and "href" in attributes:
            relations = attributes.get("rel", "").lower().split()
            if "nofollow" not in relations:
                self._links.append(attributes["href"])
        if tag not in _INLINE_TAGS:
            self._text.append(" ")

    def handle_endtag(self, tag: str) -> None:
        if tag == self._hidden_tag:
            self._hidden_tag = ""
        if tag not in _INLINE_TAGS:
            self._text.append(" ")

    def handle_data(self, data: str) -> None:
        if not self._hidden_tag:
            self._text.append(data)
        elif self._hidden_tag == "title":
            self._title.append(data)


def _join_text(pieces: list[str]) -> str:
    """Concatenates pieces of text, and reduces each run of white space to one space."""
    words = "".join(pieces).split()
    return " ".join(words)
