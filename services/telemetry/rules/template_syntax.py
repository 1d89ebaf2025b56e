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
_BASIC_NUMBER = re.compile(r"[-+]?[0-9]++(?:\.[0-9]++)?(?:e[-+]?[0-9]++)?")
_PATH = re.compile(r"(\$\w*+|\))?((?>\.[^\W\d]\w*+)*+)")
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
        self.has_extended_number = False
        """Whether a number has a form that release 0.4 rejects, such as `.5`, `1.` or `1E5`."""

    def parse(self) -> list[Node]:
        nodes, end = self._parse_list()
        if end:
            raise ValueError(f"unexpected {{{{{end[0]}}}}}")
        return nodes

    def _parse_list(self) -> tuple[list[Node], deque[str]]:
        """Returns the nodes up to the next `else` or `end`, and the tokens of that action, if there is one."""
        nodes: list[Node] = []
        for item in self._items:
            if isinstance(item, str):
                nodes.append(Constant(item))
            elif item and item[0] in ("else", "end"):
                return nodes, item
            elif (node := self._parse_action(item)) is not None:
                nodes.append(node)
        return nodes, deque()

    def _parse_action(self, tokens: deque[str]) -> Node | None:
        match tokens[0] if tokens else "":
            case "if" | "with" | "range":
                return self._parse_control(tokens)
            case "break" | "continue" as keyword:
                if len(tokens) > 1 or "range" not in self._keywords:
                    raise ValueError(f"{{{{{keyword}}}}} must be inside {{{{range}}}}, and takes no value")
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
            if [*end] == ["else"]:
                otherwise, end = self._parse_list()
            _require_end(keyword, end)
        self._keywords.pop()
        del self._variables[variable_count:]
        return Control(keyword, pipeline, body, otherwise)

    def _parse_named_template(self, tokens: deque[str]) -> Include | None:
        keyword = tokens.popleft()
        name = _parse_literal(tokens.popleft() if tokens else "")
        if name is None or not isinstance(name.value, str) or (keyword == "define" and tokens):
            raise ValueError(f"{{{{{keyword}}}}} needs the name of a template as a string literal")
        include = Include(name.value, self._parse_whole_pipeline(tokens) if tokens else None)
        if keyword != "template":
            self._enter(keyword)
            outer = self._variables, self._keywords
            self._variables = ["$"]
            self._keywords = [keyword] * len(self._keywords)
            self.definitions[name.value], end = self._parse_list()
            _require_end(keyword, end)
            self._variables, self._keywords = outer
            self._keywords.pop()
        return None if keyword == "define" else include

    def _enter(self, keyword: str) -> None:
        self._keywords.append(keyword)
        if len(self._keywords) > NESTING_MAX:
            raise ValueError(f"a template is nested more than {NESTING_MAX} levels deep")

    def _parse_whole_pipeline(self, tokens: deque[str], variables_max: int = 1) -> Pipeline:
        variables: tuple[str, ...] = ()
        declares = False
        head = [*tokens][: 2 * variables_max]
        if operator := next((each for each in head if each in (":=", "=")), ""):
            names = head[: head.index(operator)]
            variables = tuple(names[::2])
            declares = operator == ":="
            are_valid = all(re.fullmatch(r"\$\w*+", name) for name in variables)
            if not are_valid or len(names) % 2 == 0 or names[1:2] not in ([], [","]):
                raise ValueError(f"expected a variable before {quote(operator)}")
            if not declares:
                for name in variables:
                    self._require_variable(name)
            tokens = deque([*tokens][len(names) + 1 :])
        value = self._parse_commands(tokens)
        if tokens:
            raise ValueError('unexpected ")" in a template action')
        self._variables += variables if declares else ()
        return Pipeline(value, variables, declares)

    def _parse_commands(self, tokens: deque[str]) -> Operand:
        result = self._parse_command(tokens, ())
        while tokens and tokens[0] == "|":
            tokens.popleft()
            result = self._parse_command(tokens, (result,))
        return result

    def _parse_command(self, tokens: deque[str], piped: tuple[Operand, ...]) -> Operand:
        name = tokens.popleft() if tokens and tokens[0] in self._functions else ""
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
            self.has_extended_number |= isinstance(literal.value, float) and not _BASIC_NUMBER.fullmatch(text)
            return literal
        if text in self._functions:
            return Call(text, ())
        if (path := _PATH.fullmatch("" if text == "." else text)) is None:
            kind = "function" if text.isidentifier() else "value"
            raise ValueError(f"{quote(text[:64])} is not a {kind} that templates support")
        if path[1] and path[1] != ")":
            start = self._require_variable(path[1])
        return Path(start, tuple(path[2].split(".")[1:]))

    def _require_variable(self, name: str) -> str:
        if name not in self._variables:
            raise ValueError(f"undefined variable {quote(name[:64])}")
        return name


def _require_end(keyword: str, tokens: deque[str]) -> None:
    if [*tokens] != ["end"]:
        raise ValueError(f"{{{{{keyword}}}}} has no matching {{{{end}}}}")


def _parse_literal(text: str) -> Constant | None:
    if text in _CONSTANTS:
        return Constant(_CONSTANTS[text])
    if _FLOAT.fullmatch(text):
        return Constant(int(text) if _INTEGER.fullmatch(text) else float(text))
    if len(text) < 2 or text[0] not in '"`':
        return None
    try:
        if is_utf8(value := unquote(text)):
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
        if rest.startswith("/*") and (end := _COMMENT_END.search(rest, 2)):
            rest = rest[end.end() :].lstrip(_WHITESPACE if end[1] else "")
        elif opening:
            tokens, rest = _scan_action(rest)
            yield tokens


def _scan_action(text: str) -> tuple[deque[str], str]:
    """Returns the tokens of the action whose opening braces precede `text`, and the text after it."""
    tokens = deque[str]()
    position = 0
    while found := _TOKEN.match(text, position):
        position = found.end()
        if found[1] in ("}}", "-}}"):
            return tokens, text[position:].lstrip(_WHITESPACE if found[1] == "-}}" else "")
        tokens.append(found[1])
        if len(tokens) > TOKENS_MAX:
            raise ValueError(f"a template action has more than {TOKENS_MAX} tokens")
    raise ValueError('a template action has no closing "}}"')
