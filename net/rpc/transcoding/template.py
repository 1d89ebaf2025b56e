"""Path templates of google.api.http: `/v1/{name=shelves/*}/books/{book}:publish`.

    Template = "/" Segments [ ":" Verb ]
    Segments = Segment { "/" Segment }
    Segment  = "*" | "**" | Literal | "{" FieldPath [ "=" Segments ] "}"

`*` is one segment, `**` is any number of them and comes last. Source: "Path template syntax" of google/api/http.proto.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import unquote

_FIELD_PATH = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*")
_LITERAL = re.compile(r"[^/{}*=:]+")
_SLASH = re.compile(r"(%2[Ff])")

ANY_ONE = "*"
ANY_MANY = "**"


class TemplateError(ValueError):
    """A path template violates the grammar."""


@dataclass(frozen=True, slots=True)
class Variable:
    """A part of a path that is bound to a field."""

    field_path: tuple[str, ...]
    start: int
    end: int | None
    """Index after the last segment, or None if the variable extends to the end of the path."""
    is_multi: bool
    """Whether the variable's pattern is other than a single `*`. Escaped slashes then stay escaped."""


@dataclass(frozen=True, slots=True)
class Template:
    """A parsed URL path template of a gRPC transcoding rule."""

    text: str
    segments: tuple[str, ...]
    """The path segments of the template, each a literal, `*` or `**`."""
    verb: str
    variables: tuple[Variable, ...]

    @property
    def is_literal(self) -> bool:
        return ANY_ONE not in self.segments and ANY_MANY not in self.segments

    @property
    def specificity_key(self) -> tuple[tuple[int, ...], bool]:
        """A sort key that orders specific templates before general ones that match the same paths."""
        wildcard_ranks = {ANY_ONE: 1, ANY_MANY: 2}  # A literal has rank 0.
        ranks = [wildcard_ranks.get(segment, 0) for segment in self.segments]
        end_rank = 3  # A template sorts after the longer ones that start with its segments.
        return (*ranks, end_rank), not self.verb

    def accepts_segment_count(self, length: int) -> bool:
        if self.segments[-1] == ANY_MANY:  # It also matches no segment.
            return length >= len(self.segments) - 1
        return length == len(self.segments)

    def match(self, path: str) -> list[tuple[tuple[str, ...], str]] | None:
        """Returns the field values for a percent-encoded path, or None if the template does not match."""
        return self.match_parts(path[1:].split("/")) if path[:1] == "/" else None

    def match_parts(self, parts: Sequence[str]) -> list[tuple[tuple[str, ...], str]] | None:
        """Matches URL path segments against the template. Returns (field path, value) pairs, or None on mismatch."""
        if self.verb:
            suffix = ":" + self.verb
            if not parts[-1].endswith(suffix):
                return None
            parts = [*parts[:-1], parts[-1][: -len(suffix)]]
        if not self.accepts_segment_count(len(parts)):
            return None
        for segment, part in zip(self.segments, parts, strict=False):
            if segment == ANY_MANY:
                break
            if segment == ANY_ONE:
                if not part:
                    return None
            elif part != segment and unquote(part) != segment:
                return None
        return [(variable.field_path, _variable_value(variable, parts)) for variable in self.variables]


def _variable_value(variable: Variable, parts: Sequence[str]) -> str:
    text = "/".join(parts[variable.start : variable.end])
    if not variable.is_multi:
        return unquote(text)
    pieces = _SLASH.split(text)  # The escaped slashes are pieces too.
    return "".join(piece if _SLASH.fullmatch(piece) else unquote(piece) for piece in pieces)


@lru_cache(maxsize=1024)
def parse_template(text: str) -> Template:
    """Parses a URL path template. Raises TemplateError with the position of the error."""
    return _Parser(text).parse()


class _Parser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._segments: list[str] = []
        self._variables: list[Variable] = []

    def parse(self) -> Template:
        if not self._accept("/"):
            raise self._syntax_error("a template begins with a slash")
        self._read_segments(inside=False)
        verb = ""
        if self._accept(":"):
            verb = self._expect(_LITERAL, "a verb")
        if self._at != len(self._text):
            raise self._syntax_error("unexpected text")
        if ANY_MANY in self._segments[:-1]:
            raise self._syntax_error("** must be the last segment")
        paths = [variable.field_path for variable in self._variables]
        if len(set(paths)) != len(paths):
            raise self._syntax_error("a field is bound twice")
        return Template(self._text, tuple(self._segments), verb, tuple(self._variables))

    def _read_segments(self, *, inside: bool) -> None:
        while True:
            if self._accept("**"):
                self._segments.append(ANY_MANY)
            elif self._accept("*"):
                self._segments.append(ANY_ONE)
            elif self._accept("{"):
                if inside:
                    raise self._syntax_error("a variable inside a variable")
                self._read_variable()
            else:
                self._segments.append(self._expect(_LITERAL, "a segment"))
            if not self._accept("/"):
                return

    def _read_variable(self) -> None:
        field_path = tuple(self._expect(_FIELD_PATH, "a field path").split("."))
        start = len(self._segments)
        if self._accept("="):
            self._read_segments(inside=True)
        else:
            self._segments.append(ANY_ONE)
        if not self._accept("}"):
            raise self._syntax_error("a variable ends with }")
        pattern = self._segments[start:]
        end = None if pattern[-1] == ANY_MANY else len(self._segments)
        self._variables.append(Variable(field_path, start, end, is_multi=pattern != [ANY_ONE]))

    def _accept(self, mark: str) -> bool:
        if self._text.startswith(mark, self._at):
            self._at += len(mark)
            return True
        return False

    def _expect(self, pattern: re.Pattern[str], what: str) -> str:
        match = pattern.match(self._text, self._at)
        if match is None:
            raise self._syntax_error(f"{what} is missing")
        self._at = match.end()
        return match[0]

    def _syntax_error(self, why: str) -> TemplateError:
        return TemplateError(f"path template {self._text!r}, at {self._at}: {why}")
