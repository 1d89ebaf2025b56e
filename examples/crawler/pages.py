"""Normalizes URLs, fetches pages, and extracts their text and links."""

import codecs
import re
import string
from contextlib import closing, suppress
from dataclasses import dataclass
from html.parser import HTMLParser
from http.client import HTTPConnection, HTTPMessage, HTTPSConnection
from posixpath import normpath
from urllib.parse import quote, urljoin, urlsplit

from examples.crawler.robots import AGENT

PAGE_BYTES_MAX = 2 << 20
URL_LENGTH_MAX = 1000
LINKS_MAX = 500
TIMEOUT_S = 60.0
_DEFAULT_PORTS = {"http": 80, "https": 443}
_HIDDEN_TAGS = ("script", "style", "svg", "template", "title")
_INLINE_TAGS = ("a", "b", "code", "em", "i", "mark", "small", "span", "strong", "sub", "sup", "u")


def normalize(link: str, base: str = "") -> str:
    """Returns the canonical form of a link, without its fragment, or an empty string if it is not an HTTP URL."""
    try:
        parts = urlsplit(urljoin(base, link.strip()))
        if parts.scheme not in _DEFAULT_PORTS or not parts.hostname:
            return ""
        host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname.encode("idna").decode()
        port = "" if parts.port in (None, _DEFAULT_PORTS[parts.scheme]) else f":{parts.port}"
        path = normpath("/" + parts.path.lstrip("/"))
        path += "/" if parts.path.endswith("/") and path != "/" else ""
        target = quote(path + (f"?{parts.query}" if parts.query else ""), safe=string.punctuation)
    except ValueError:
        return ""
    return f"{parts.scheme}://{host}{port}{target}" if len(target) <= URL_LENGTH_MAX else ""


@dataclass(frozen=True)
class Response:
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        """The body, decoded by its byte order mark or declared charset, or else as UTF-8 or Windows-1252."""
        if self.body.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return self.body.decode("utf-8-sig" if self.body.startswith(codecs.BOM_UTF8) else "utf-16", "replace")
        declared = re.search(rb"""charset=["']?([\w-]{1,40})""", self.body[:1024])
        encoding = self.headers.get_content_charset() or (declared[1].decode() if declared else "")
        with suppress(LookupError, ValueError):
            return self.body.decode(encoding, "replace").encode(errors="replace").decode()
        with suppress(ValueError):  # The size limit can cut the last character.
            return codecs.getincrementaldecoder("utf-8")().decode(self.body, final=len(self.body) < PAGE_BYTES_MAX)
        return self.body.decode("cp1252", "replace")


def fetch(url: str) -> Response:
    """Sends one GET request and does not follow redirects. Raises OSError and HTTPException."""
    parts = urlsplit(url)
    connect = HTTPSConnection if parts.scheme == "https" else HTTPConnection
    with closing(connect(parts.netloc, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", url.removeprefix(f"{parts.scheme}://{parts.netloc}"), headers={"user-agent": AGENT})
        with connection.getresponse() as response:
            return Response(response.status, response.headers, response.read(PAGE_BYTES_MAX))


class Page(HTMLParser):
    """The title, visible text and links of an HTML page. It obeys `noindex` and `nofollow`."""

    def __init__(self, url: str, html: str) -> None:
        super().__init__()
        self._base = url
        self._hidden = ""
        self._title: list[str] = []
        self._text: list[str] = []
        self._links: list[str] = []
        self._directives: set[str] = set()
        with suppress(AssertionError):  # HTMLParser raises this error on some malformed declarations.
            self.feed(html)
            self.close()
        self.title = " ".join("".join(self._title).split())[:300]
        self.text = " ".join("".join(self._text).split())
        self.is_indexable = self._directives.isdisjoint({"noindex", "none"})
        follows = self._directives.isdisjoint({"nofollow", "none"})
        self.links = [normalize(link, self._base) for link in self._links if follows]

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = {name: value or "" for name, value in attrs}
        if tag in _HIDDEN_TAGS:
            self._hidden = self._hidden or tag
        elif tag == "base":
            self._base = normalize(attributes.get("href", ""), self._base) or self._base
        elif tag == "meta" and attributes.get("name", "").lower() in ("robots", AGENT):
            self._directives.update(attributes.get("content", "").lower().replace(",", " ").split())
        elif tag == "a" and "href" in attributes and "nofollow" not in attributes.get("rel", "").lower().split():
            self._links.append(attributes["href"])
        self._text.append("" if tag in _INLINE_TAGS else " ")

    def handle_endtag(self, tag: str) -> None:
        self._hidden = "" if tag == self._hidden else self._hidden
        self._text.append("" if tag in _INLINE_TAGS else " ")

    def handle_data(self, data: str) -> None:
        if self._hidden in ("", "title"):
            (self._title if self._hidden else self._text).append(data)
