"""Normalizes paths, so that no alternative spelling can bypass a route."""

import re
from urllib.parse import unquote_to_bytes

_KEPT = re.compile(r"%(2[Ff]|25)")
_END = re.compile(r"[?#\0]")
# The group is atomic instead of possessive, because Python 3.11.2 mismatches a possessive group with a lookbehind.
_SIMPLE_PATH = rb"(/[/%b]*+(?>(?:(?<!/)\.[%b][/%b]*+)*))(?:\?|\Z)"
match_lower_case_path = re.compile(_SIMPLE_PATH % ((rb"a-z0-9_~\-",) * 3)).match
"""Matches a target whose path (group 1) has only lower-case unreserved characters, and dots only inside segments."""
match_unescaped_path = re.compile(_SIMPLE_PATH % ((rb"A-Za-z0-9_~\-!$&'()*+,=:@",) * 3)).match
"""Like `match_lower_case_path`, but also allows upper case and the delimiters that no normalization changes."""


def normalize_path(path: str) -> str:
    """Returns the path used for matching: percent-decoded except for `%2F` and `%25`, and without empty segments.

    Many servers treat `//admin` and `/%61dmin` as `/admin`. See RFC 3986, section 6.2.2.
    """
    if "%" in path:
        path = unquote_to_bytes(_KEPT.sub(lambda found: "%25" + found[1].upper(), path)).decode("latin-1")
    while "//" in path:
        path = path.replace("//", "/")
    return path


def has_dot_segments(path: str) -> bool:
    """Returns whether the path has a `.` or `..` segment in any encoding that a server might resolve."""
    if "/." not in path and "%" not in path and "\\" not in path:
        return False
    # Decode twice: some servers decode a path that their own proxy has already decoded.
    for _ in range(2):
        path = unquote_to_bytes(path).decode("latin-1")
    return any(segment.partition(";")[0] in (".", "..") for segment in path.replace("\\", "/").split("/"))


def normalize_path_leniently(path: str) -> str:
    r"""Returns the path as the most lenient server reads it: decoded twice (including `%2F`), in lower case, with `\\`
    as `/`, and without `;` parameters or a trailing slash. It ends at a NUL byte, `?` or `#`. Whitespace around a
    segment and trailing dots are removed too.
    """
    path = unquote_to_bytes(unquote_to_bytes(path)).decode("latin-1")
    path = _END.split(path, maxsplit=1)[0].lower().replace("\\", "/")
    segments = (segment.partition(";")[0].strip().rstrip(". ") for segment in path.split("/"))
    return "/" + "/".join(filter(None, segments))


def strip_segments(path: str, segments: int) -> str:
    """Returns the rest of a raw path after its first `segments` segments. It starts with a slash or is empty."""
    at = 0
    for _ in range(segments):
        while path.startswith("/", at):
            at += 1
        end = path.find("/", at)
        if end < 0:
            return ""
        at = end
    return path[at:]


def rewrite_path(raw: str, path: str, rewrite: str) -> str:
    """Returns the request path `raw` rewritten from the route's `path` pattern to its `rewrite` pattern."""
    if not rewrite.endswith("*"):
        return rewrite
    return (rewrite[:-2] + strip_segments(raw, path.count("/") - 1)) or "/"
