"""The subset of Go templates that labels and annotations of alerting rules can use.

An action is a pipeline of values and function calls. Everything else is rejected when the template is parsed.
"""

import re
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from services.telemetry.promql import QueryError
from services.telemetry.promql.literals import is_utf8, quote, unquote
from services.telemetry.rules import formatting
from services.telemetry.rules.formatting import Value, to_text

TEXT_CHARACTERS_MAX = 8192
"""Maximum length of a template, of its output and of each intermediate value."""
TOKENS_MAX = 64
"""The maximum number of tokens in one `{{ ... }}` template action, which also limits the nesting depth."""

_Expression: TypeAlias = Callable[[Mapping[str, str], float], Value]

_WHITESPACE = " \t\r\n"
_TOKEN = re.compile(r"""\s*+("(?>[^"\\\n]|\\.)*+"|`[^`]*+`|(?<=\s)-\}\}|\}\}|[$.\w+-]++|\S)""")
_COMMENT_END = re.compile(r"\*/(\s-)?\}\}")
_NUMBER = re.compile(r"[-+]?[0-9]++(?:\.[0-9]++)?(?:e[-+]?[0-9]++)?")
_LABEL = re.compile(r"(?:\$labels|\.Labels)\.([^\W\d]\w*+)")


def _index(labels: Value, name: Value) -> str:
    if not isinstance(labels, Mapping):
        raise ValueError("index requires $labels as its first argument")
    return labels.get(to_text(name), "")


_FUNCTIONS: dict[str, tuple[Callable[..., str], int]] = {
    "humanize": (formatting.humanize, 1),
    "humanize1024": (formatting.humanize_1024, 1),
    "humanizeDuration": (formatting.humanize_duration, 1),
    "humanizePercentage": (formatting.humanize_percentage, 1),
    "humanizeTimestamp": (formatting.humanize_timestamp, 1),
    "index": (_index, 2),
    "printf": (formatting.printf, 1),
    "toLower": (lambda value: to_text(value).lower(), 1),
    "toUpper": (lambda value: to_text(value).upper(), 1),
}
"""The template functions with their argument counts. `printf` takes one more argument per format verb."""


@dataclass(frozen=True, slots=True)
class _Constant:
    value: str | float

    def __call__(self, _labels: Mapping[str, str], _value: float) -> Value:
        return self.value


class Template:
    """A parsed template for the labels or annotations of an alert."""

    def __init__(self, source: str) -> None:
        """Parses an alert template. Raises ValueError if it is malformed or uses an unsupported feature."""
        if len(source) > TEXT_CHARACTERS_MAX:
            raise ValueError(f"the template is longer than {TEXT_CHARACTERS_MAX} characters")
        self.source = source
        self._parts: list[_Expression] = []
        rest = source
        while rest:
            text, opening, rest = rest.partition("{{")
            if len(rest) > 1 and rest[0] == "-" and rest[1] in _WHITESPACE:
                text, rest = text.rstrip(_WHITESPACE), rest[2:]
            self._parts.append(_Constant(text))
            if opening:
                rest = self._parse_action(rest)

    def _parse_action(self, text: str) -> str:
        """Parses the action whose opening braces precede `text`, and returns the text after it."""
        if text.startswith("/*") and (end := _COMMENT_END.search(text, 2)):
            return text[end.end() :].lstrip(_WHITESPACE if end[1] else "")
        tokens: deque[str] = deque()
        position = 0
        while found := _TOKEN.match(text, position):
            position = found.end()
            if found[1] in ("}}", "-}}"):
                self._parts.append(_parse_pipeline(tokens))
                if tokens:
                    raise ValueError('unexpected ")" in a template action')
                return text[position:].lstrip(_WHITESPACE if found[1] == "-}}" else "")
            tokens.append(found[1])
            if len(tokens) > TOKENS_MAX:
                raise ValueError(f"a template action has more than {TOKENS_MAX} tokens")
        raise ValueError('a template action has no closing "}}"')

    def expand(self, labels: Mapping[str, str], value: float) -> str:
        """Returns the text for one sample. As in Prometheus, the text of a failed expansion is its error message."""
        text = ""
        try:
            for part in self._parts:
                text = _check_length(text + to_text(part(labels, value)))
        except ValueError as error:
            return f"<error expanding template: {error}>"
        return text


def _check_length(text: str) -> str:
    if len(text) > TEXT_CHARACTERS_MAX:
        raise ValueError(f"the result is longer than {TEXT_CHARACTERS_MAX} characters")
    return text


def _parse_pipeline(tokens: deque[str]) -> _Expression:
    result = _parse_command(tokens, None)
    while tokens and tokens[0] == "|":
        tokens.popleft()
        result = _parse_command(tokens, result)
    return result


def _parse_command(tokens: deque[str], piped: _Expression | None) -> _Expression:
    name = tokens.popleft() if tokens and tokens[0] in _FUNCTIONS else ""
    arguments = []
    while tokens and tokens[0] not in ("|", ")"):
        arguments.append(_parse_operand(tokens))
    if not name:
        if len(arguments) != 1 or piped is not None:
            raise ValueError("expected one value or a function call in a template action")
        return arguments[0]
    if piped is not None:
        arguments.append(piped)
    function, count = _FUNCTIONS[name]
    if name == "printf" and arguments:
        if not isinstance(arguments[0], _Constant) or not isinstance(arguments[0].value, str):
            raise ValueError("the format of printf must be a string literal")
        count += formatting.count_printf_verbs(arguments[0].value)
    if len(arguments) != count:
        raise ValueError(f"wrong number of arguments for {name}: expected {count}, got {len(arguments)}")
    return lambda labels, value: _check_length(function(*(argument(labels, value) for argument in arguments)))


def _parse_operand(tokens: deque[str]) -> _Expression:
    token = tokens.popleft()
    if token == "(":  # noqa: S105 - a lexical token
        inner = _parse_pipeline(tokens)
        if not tokens:
            raise ValueError('a template action has no closing ")"')
        tokens.popleft()
        return inner
    if token in ("$value", ".Value"):
        return lambda _, value: value
    if token in ("$labels", ".Labels"):
        return lambda labels, _: labels
    if found := _LABEL.fullmatch(token):
        name = found[1]
        return lambda labels, _: labels.get(name, "")
    if _NUMBER.fullmatch(token):
        return _Constant(float(token))
    if len(token) > 1 and token[0] in '"`':
        try:
            if is_utf8(text := unquote(token)):
                return _Constant(text)
        except QueryError:
            pass
        raise ValueError(f"invalid string literal {token[:64]} in a template action")
    supported = ", ".join(("$labels", "$value", *_FUNCTIONS))
    raise ValueError(f"{quote(token[:64])} is not supported in templates; the supported names are {supported}")
