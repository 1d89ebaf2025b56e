"""Extracts the visible text of an HTML message."""

import re
from collections.abc import Awaitable, Callable
from html import unescape
from html.entities import html5

_HTML_TOKEN = re.compile(
    r"<(script|style|title)\b(?>[^<]+|<(?!/\1))*+|<!--(?>[^-]+|-(?!->))*+(?:-->)?"
    r"""|<(?P<tag>[/!?]?[a-z]\w{0,15}+)(?P<rest>(?>[^>=]+|=\s*(?:"[^"]*"?|'[^']*'?)?){0,1000}+)>?"""
    r"|(?P<text>&#?\w{1,32};|.[^<&]{0,4096})",
    re.DOTALL | re.IGNORECASE,
)
"""An unclosed element, comment or tag extends to the end, as in a browser, so no text is scanned twice."""
_HREF = re.compile(r"""(?<![\w-])href\s*+=\s*+(?:"([^"]{0,4096})|'([^']{0,4096})|(\S{0,4096}))""", re.IGNORECASE)
_NAMED_REFERENCE = re.compile(r"&([A-Za-z0-9]{1,32}[;=]?)")
_BLOCK_TAG = re.compile(r"[bh]r|/?(?:p|div|tr|li|d[dt]|h\d|table|caption|blockquote|pre|section|header|footer)")


async def visible_text(html: str, pace: Callable[[int], Awaitable[None]]) -> str:
    """Returns the text of a document, with the address of each link after its text.

    `pace` gets the approximate CPU time of each step in microseconds.
    """
    lines = []
    pieces: list[str] = []  # The text of the current line.
    link = ""
    for token in _HTML_TOKEN.finditer(html):
        await pace(5 + len(token[0]) // 8 + token[0].count("&"))
        tag = (token["tag"] or "").lower()
        if text := token["text"]:
            pieces.append(unescape(text))
        elif tag == "a":
            link = _link_target(token["rest"])
        elif tag == "/a" and link:
            pieces.append(f" ( {_unescape_attribute(link)} )")
            link = ""
        elif tag in ("td", "th"):
            pieces.append(" ")
        elif pieces and _BLOCK_TAG.fullmatch(tag):
            lines.append(_join_line(pieces))
            pieces = []
    lines.append(_join_line(pieces))
    return "\n".join(line for line in lines if line)


def _join_line(pieces: list[str]) -> str:
    """Concatenates texts, and collapses their white space."""
    words = "".join(pieces).split()
    return " ".join(words)


def _link_target(attributes: str) -> str:
    href = _HREF.search(attributes)
    if href is None:
        return ""
    return "".join(href.groups("")).strip()


def _unescape_attribute(value: str) -> str:
    """Expands character references, but not names such as those in `?a&copy=1&region` (HTML, section 13.2.5.73)."""

    def escape_unless_known(reference: re.Match[str]) -> str:
        name = reference[1]
        return reference[0] if name in html5 else f"&amp;{name}"

    return unescape(_NAMED_REFERENCE.sub(escape_unless_known, value))
