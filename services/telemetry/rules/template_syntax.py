"""Parses the language of Go's `text/template` package into a syntax tree."""

import re
from collections import deque
from collections.abc import Collection, Iterator
from typing import NamedTuple, TypeAlias

from services.telemetry.promql import QueryError
from services.telemetry.promql.literals import is_utf8, quote, unquote

TOKENS_MAX = 64
"""The maximum number of tokens in one `{{ ... }}` action, which also limits the nesting of parentheses."""
NESTING_MAX = 16
"""The maximum nesting of control structures."""
PREDEFINED_VARIABLES = {
    "$labels": "Labels",
    "$externalLabels": "ExternalLabels",
    "$externalURL": "ExternalURL",
    "$value": "Value",
}
"""The variables that Prometheus declares before an alert's template, with the field of the data that each holds."""

_WHITESPACE = " \t\r\n"
_TOKEN = re.compile(r"""\s*+("(?>[^"\\\n]|\\.)*+"|`[^`]*+`|(?<=\s)-\}\}|\}\}|:=|\)[.\w]*+|[$.\w+-]++|\S)""")
_COMMENT_END = re.compile(r"\*/(\s-)?\}\}")
_INTEGER = re.compile(r"[-+]?[0-9]{1,18}")
_FLOAT = re.compile(r"[-+]?(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:[eE][-+]?[0-9]++)?")
_PATH = re.compile(r"(\$\w*+|\))?((?>\.[^\W\d]\w*+)*+)")
_VARIABLE = re.compile(r"\$\w*+")
_CONSTANTS = {"true": True, "false": False, "nil": None}


class Constant(NamedTuple):
    """A literal, or the text between actions."""

    value: str | int | float | bool | None


class Path(NamedTuple):
    """Fields of a variable, of a pipeline's result, or of the dot, whose name is `.`."""

    start: "str | Pipeline"
    fields: tuple[str, ...]


class Call(NamedTuple):
    """A function call."""

    function: str
    arguments: "tuple[Operand, ...]"


class Pipeline(NamedTuple):
    """A value, which may be stored in variables. In `a | f b`, the value is the call `f b a`."""

    value: "Operand"
    variables: tuple[str, ...] = ()
    declares: bool = False


class Control(NamedTuple):
    """An `if`, `with` or `range` structure."""

    keyword: str
    pipeline: Pipeline
    body: "list[Node]"
    otherwise: "list[Node]"


class Include(NamedTuple):
    """A `template` action."""

    name: str
    pipeline: Pipeline | None


class Jump(NamedTuple):
    """A `break` or `continue` action."""

    keyword: str


Operand: TypeAlias = Constant | Path | Call
Node: TypeAlias = Constant | Pipeline | Control | Include | Jump


class TemplateParser:
    """Parses one template. Its methods raise ValueError."""

    def __init__(self, source: str, functions: Collection[str]) -> None:
        self._items = _scan(source)
        self._functions = functions
        self._variables = ["$", *PREDEFINED_VARIABLES]
        self._keywords: list[str] = []
        """The keywords of the enclosing structures."""
        self.definitions: dict[str, list[Node]] = {}

    def parse(self) -> list[Node]:
        nodes, end = self._parse_list()
        if end:
            raise ValueError(f"unexpected {_as_action(end[0])}")
        return nodes

    def _parse_list(self) -> tuple[list[Node], deque[str]]:
        """Returns the nodes up to the next `else` or `end`, and the tokens of that action, if there is one."""
        nodes: list[Node] = []
        for item in self._items:
            if isinstance(item, str):
                nodes.append(Constant(item))
            elif _peek(item) in ("else", "end"):
                return nodes, item
            elif (node := self._parse_action(item)) is not None:
                nodes.append(node)
        return nodes, deque()

    def _parse_action(self, tokens: deque[str]) -> Node | None:
        match _peek(tokens):
            case "if" | "with" | "range":
                return self._parse_control(tokens)
            case "break" | "continue" as keyword:
                if len(tokens) > 1 or "range" not in self._keywords:
                    raise ValueError(f"{_as_action(keyword)} must be inside {_as_action('range')}, and takes no value")
                return Jump(keyword)
            case "define" | "template" | "block":
                return self._parse_named_template(tokens)
        return self._parse_whole_pipeline(tokens)

    def _parse_control(self, tokens: deque[str]) -> Control:
        keyword = tokens.popleft()
        variable_count = len(self._variables)
        pipeline = self._parse_whole_pipeline(tokens, variables_max=2 if keyword == "range" else 1)
        self._enter(keyword)
        body, end = self._parse_list()
        self._keywords[-1] = "else"
        otherwise: list[Node] = []
        if len(end) > 1 and end[0] == "else" and end[1] in ("if", "with"):
            end.popleft()
            otherwise = [self._parse_control(end)]
        else:
            if list(end) == ["else"]:
                otherwise, end = self._parse_list()
            _require_end(keyword, end)
        self._keywords.pop()
        del self._variables[variable_count:]
        return Control(keyword, pipeline, body, otherwise)

    def _parse_named_template(self, tokens: deque[str]) -> Include | None:
        keyword = tokens.popleft()
        name = _parse_literal(tokens.popleft()) if tokens else None
        has_surplus_tokens = keyword == "define" and len(tokens) > 0
        if name is None or not isinstance(name.value, str) or has_surplus_tokens:
            raise ValueError(f"{_as_action(keyword)} needs the name of a template as a string literal")
        pipeline = self._parse_whole_pipeline(tokens) if tokens else None
        if keyword != "template":
            self.definitions[name.value] = self._parse_definition(keyword)
        if keyword == "define":
            return None
        return Include(name.value, pipeline)

    def _parse_definition(self, keyword: str) -> list[Node]:
        """Parses the body of `define` or `block`, which sees neither the outer variables nor an outer `range`."""
        self._enter(keyword)
        outer_variables = self._variables
        outer_keywords = self._keywords
        self._variables = ["$"]
        self._keywords = [keyword] * len(outer_keywords)  # The outer levels still count as nesting.
        body, end = self._parse_list()
        _require_end(keyword, end)
        self._variables = outer_variables
        self._keywords = outer_keywords
        self._keywords.pop()
        return body

    def _enter(self, keyword: str) -> None:
        self._keywords.append(keyword)
        if len(self._keywords) > NESTING_MAX:
            raise ValueError(f"a template is nested more than {NESTING_MAX} levels deep")

    def _parse_whole_pipeline(self, tokens: deque[str], variables_max: int = 1) -> Pipeline:
        variables, declares = self._parse_assignment(tokens, variables_max)
        value = self._parse_commands(tokens)
        if tokens:
            raise ValueError('unexpected ")" in a template action')
        if declares:
            self._variables += variables
        return Pipeline(value, variables, declares)

    def _parse_assignment(self, tokens: deque[str], variables_max: int) -> tuple[tuple[str, ...], bool]:
        """Removes a leading `$a :=`, `$a =` or `$a, $b :=`. Returns its variables, and whether it declares them."""
        head = list(tokens)[: 2 * variables_max]
        operator = next((token for token in head if token in (":=", "=")), None)
        if operator is None:
            return (), False
        targets = [tokens.popleft() for _ in range(head.index(operator))]
        tokens.popleft()
        variables = tuple(targets[::2])
        is_list = len(targets) == 1 or (len(targets) == 3 and targets[1] == ",")
        if not is_list or not all(map(_VARIABLE.fullmatch, variables)):
            raise ValueError(f"expected a variable before {quote(operator)}")
        declares = operator == ":="
        if not declares:
            for name in variables:
                self._require_variable(name)
        return variables, declares

    def _parse_commands(self, tokens: deque[str]) -> Operand:
        result = self._parse_command(tokens, ())
        while _peek(tokens) == "|":
            tokens.popleft()
            result = self._parse_command(tokens, (result,))
        return result

    def _parse_command(self, tokens: deque[str], piped: tuple[Operand, ...]) -> Operand:
        name = tokens.popleft() if _peek(tokens) in self._functions else ""
        operands = []
        while tokens and tokens[0] != "|" and not tokens[0].startswith(")"):
            operands.append(self._parse_operand(tokens))
        if name:
            return Call(name, (*operands, *piped))
        if len(operands) != 1 or piped:
            raise ValueError("expected one value or a function call in a template action")
        return operands[0]

    def _parse_operand(self, tokens: deque[str]) -> Operand:
        text = tokens.popleft()
        start: str | Pipeline = "."
        if text == "(":
            start = Pipeline(self._parse_commands(tokens))
            if not tokens:
                raise ValueError('a template action has no closing ")"')
            text = tokens.popleft()
        if (literal := _parse_literal(text)) is not None:
            return literal
        if text in self._functions:
            return Call(text, ())
        if text == ".":
            return Path(start, ())
        path = _PATH.fullmatch(text)
        if path is None:
            kind = "function" if text.isidentifier() else "value"
            raise ValueError(f"{quote(text[:64])} is not a {kind} that templates support")
        root, fields = path.groups("")
        if root.startswith("$"):
            start = self._require_variable(root)
        return Path(start, tuple(fields.split(".")[1:]))

    def _require_variable(self, name: str) -> str:
        if name not in self._variables:
            raise ValueError(f"undefined variable {quote(name[:64])}")
        return name


def _peek(tokens: deque[str]) -> str:
    return tokens[0] if tokens else ""


def _as_action(keyword: str) -> str:
    return "{{" + keyword + "}}"


def _require_end(keyword: str, tokens: deque[str]) -> None:
    if list(tokens) != ["end"]:
        raise ValueError(f"{_as_action(keyword)} has no matching {_as_action('end')}")


def _parse_literal(text: str) -> Constant | None:
    if text in _CONSTANTS:
        return Constant(_CONSTANTS[text])
    if _FLOAT.fullmatch(text):
        return Constant(int(text) if _INTEGER.fullmatch(text) else float(text))
    if len(text) < 2 or text[0] not in '"`':
        return None
    try:
        value = unquote(text)
        if is_utf8(value):
            return Constant(value)
    except QueryError:
        pass
    raise ValueError(f"invalid string literal {text[:64]} in a template action")


def _scan(source: str) -> Iterator[str | deque[str]]:
    """Yields the texts between actions, and the tokens of each action that is not a comment."""
    rest = source
    while rest:
        text, opening, rest = rest.partition("{{")
        if len(rest) > 1 and rest[0] == "-" and rest[1] in _WHITESPACE:
            text = text.rstrip(_WHITESPACE)
            rest = rest[2:]
        if text:
            yield text
        comment_end = _COMMENT_END.search(rest, 2) if rest.startswith("/*") else None
        if comment_end is not None:
            rest = rest[comment_end.end() :]
            if comment_end[0].endswith("-}}"):
                rest = rest.lstrip(_WHITESPACE)
        elif opening:
            tokens, rest = _scan_action(rest)
            yield tokens


def _scan_action(text: str) -> tuple[deque[str], str]:
    """Returns the tokens of the action whose opening braces precede `text`, and the text after it."""
    tokens = deque[str]()
    position = 0
    while match := _TOKEN.match(text, position):
        word = match[1]
        position = match.end()
        if word == "}}":
            return tokens, text[position:]
        if word == "-}}":
            return tokens, text[position:].lstrip(_WHITESPACE)
        tokens.append(word)
        if len(tokens) > TOKENS_MAX:
            raise ValueError(f"a template action has more than {TOKENS_MAX} tokens")
    raise ValueError('a template action has no closing "}}"')
