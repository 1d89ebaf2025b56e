"""Filter expressions (`?filter=`) in Consul's language, go-bexpr.

    Service.Meta.zone == "eu" and "v2" in Service.Tags and not (Service.Port == 80 or Node.Meta is empty)

The operators are `==`, `!=`, `in`, `not in`, `contains`, `not contains`, `is empty` and `is not empty`, combined with
`and`, `or`, `not` and parentheses. Selectors name fields of the response, except lists of objects. An unknown selector
is rejected; a missing map key equals no value.

`matches` is rejected. Consul's regular-expression engine runs in linear time, but Python's takes exponential time on
some patterns, so one request could stall the process.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from net.http import HttpError
from services.registry.api.consul.fields import Json

CHARACTERS_MAX = 2048
DEPTH_MAX = 32
COMPARISONS_MAX = 64
_PATTERN = re.compile(
    r"""\s*(?:
        (?P<sign> == | != | \( | \) )
      | "(?P<quoted> (?: [^"\\] | \\. )* )"
      | `(?P<raw> [^`]* )`
      | (?P<word> [A-Za-z0-9_\-+./:@]+ (?: \["[^"\\]*"\] [A-Za-z0-9_\-./:]* )* )
    )""",
    re.VERBOSE,
)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r"}


class ValueType(Enum):
    """The type of the field that a selector in a filter expression refers to."""

    TEXT = "string"
    NUMBER = "int"
    FLAG = "bool"
    TEXTS = "list of strings"
    MAP = "map of strings"


Schema: TypeAlias = "Mapping[str, ValueType | Schema]"
Predicate: TypeAlias = Callable[[Mapping[str, Json]], bool]

_NODE: Final[Schema] = {
    "ID": ValueType.TEXT,
    "Node": ValueType.TEXT,
    "Address": ValueType.TEXT,
    "Datacenter": ValueType.TEXT,
    "TaggedAddresses": ValueType.MAP,
    "Meta": ValueType.MAP,
}
_WEIGHTS: Final[Schema] = {"Passing": ValueType.NUMBER, "Warning": ValueType.NUMBER}
_SERVICE: Final[Schema] = {
    "ID": ValueType.TEXT,
    "Service": ValueType.TEXT,
    "Tags": ValueType.TEXTS,
    "Address": ValueType.TEXT,
    "Meta": ValueType.MAP,
    "Port": ValueType.NUMBER,
    "Weights": _WEIGHTS,
    "EnableTagOverride": ValueType.FLAG,
}


class FilterableItemType(Enum):
    """The kinds of items that can be filtered."""

    NODE = "node"
    SERVICE = "service"
    AGENT_SERVICE = "agent service"
    SERVICE_NODE = "service node"
    ENDPOINT = "endpoint"
    CHECK = "check"


_SCHEMAS: Final[Mapping[FilterableItemType, Schema]] = {
    FilterableItemType.NODE: _NODE,
    FilterableItemType.SERVICE: _SERVICE,
    FilterableItemType.AGENT_SERVICE: {**_SERVICE, "Datacenter": ValueType.TEXT},
    FilterableItemType.SERVICE_NODE: {
        "ID": ValueType.TEXT,
        "Node": ValueType.TEXT,
        "Address": ValueType.TEXT,
        "Datacenter": ValueType.TEXT,
        "TaggedAddresses": ValueType.MAP,
        "NodeMeta": ValueType.MAP,
        "ServiceKind": ValueType.TEXT,
        "ServiceID": ValueType.TEXT,
        "ServiceName": ValueType.TEXT,
        "ServiceTags": ValueType.TEXTS,
        "ServiceAddress": ValueType.TEXT,
        "ServiceWeights": _WEIGHTS,
        "ServiceMeta": ValueType.MAP,
        "ServicePort": ValueType.NUMBER,
        "ServiceEnableTagOverride": ValueType.FLAG,
    },
    FilterableItemType.ENDPOINT: {"Node": _NODE, "Service": _SERVICE},
    FilterableItemType.CHECK: {
        "Node": ValueType.TEXT,
        "CheckID": ValueType.TEXT,
        "Name": ValueType.TEXT,
        "Status": ValueType.TEXT,
        "Notes": ValueType.TEXT,
        "Output": ValueType.TEXT,
        "ServiceID": ValueType.TEXT,
        "ServiceName": ValueType.TEXT,
        "ServiceTags": ValueType.TEXTS,
        "Type": ValueType.TEXT,
        "Interval": ValueType.TEXT,
        "Timeout": ValueType.TEXT,
    },
}


def compile_filter(text: str, shape: FilterableItemType) -> Predicate:
    """Compiles an expression to a predicate. An empty expression keeps everything. Raises HttpError (400)."""
    if not text.strip():
        return bool  # Every item is a non-empty mapping.
    if len(text) > CHARACTERS_MAX:
        raise _filter_error(f"the expression is longer than {CHARACTERS_MAX} characters")
    return _compile(text, shape)


@lru_cache(maxsize=256)
def _compile(text: str, shape: FilterableItemType) -> Predicate:
    return _Parser(_tokenize(text), _SCHEMAS[shape]).parse()


def _filter_error(reason: str) -> HttpError:
    return HttpError(400, f"Failed to create boolean expression evaluator: {reason}")


class _Token(NamedTuple):
    kind: str
    """`quoted`, `word`, or the operator or parenthesis itself."""
    text: str
    position: int


def _tokenize(text: str) -> list[_Token]:
    tokens: list[_Token] = []
    position = 0
    end = len(text.rstrip())
    while position < end:
        match = _PATTERN.match(text, position)
        if match is None:
            raise _filter_error(f"cannot read it from character {position + 1} on")
        position = match.end() - len(match[0].lstrip())  # The token starts after the white space.
        if match["sign"] is not None:
            tokens.append(_Token(match["sign"], match["sign"], position))
        elif match["quoted"] is not None:
            value = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), match["quoted"])
            tokens.append(_Token("quoted", value, position))
        elif match["raw"] is not None:
            tokens.append(_Token("quoted", match["raw"], position))
        else:
            tokens.append(_Token("word", match["word"], position))
        position = match.end()
    return tokens


class _Parser:
    """A recursive-descent parser. `or` has the lowest precedence, then `and`, then `not`."""

    def __init__(self, tokens: Sequence[_Token], schema: Schema) -> None:
        self._tokens = tokens
        self._schema = schema
        self._next = 0
        self._comparisons = 0

    def parse(self) -> Predicate:
        predicate = self._parse_or(0)
        if self._next < len(self._tokens):
            raise self._unexpected_token_error()
        return predicate

    def _parse_or(self, depth: int) -> Predicate:
        choices = [self._parse_and(depth)]
        while self._accept("or"):
            choices.append(self._parse_and(depth))
        if len(choices) == 1:
            return choices[0]
        return lambda item: any(choice(item) for choice in choices)

    def _parse_and(self, depth: int) -> Predicate:
        terms = [self._parse_term(depth)]
        while self._accept("and"):
            terms.append(self._parse_term(depth))
        if len(terms) == 1:
            return terms[0]
        return lambda item: all(term(item) for term in terms)

    def _parse_term(self, depth: int) -> Predicate:
        if depth > DEPTH_MAX:
            raise _filter_error(f"nested deeper than {DEPTH_MAX}")
        if self._accept("not"):
            inner = self._parse_term(depth + 1)
            return lambda item: not inner(item)
        if self._accept("("):
            predicate = self._parse_or(depth + 1)
            if not self._accept(")"):
                raise self._unexpected_token_error()
            return predicate
        self._comparisons += 1
        if self._comparisons > COMPARISONS_MAX:
            raise _filter_error(f"more than {COMPARISONS_MAX} comparisons")
        return self._parse_comparison()

    def _parse_comparison(self) -> Predicate:
        first = self._parse_value()
        if self._accept("in"):
            return self._contains_predicate(self._parse_value(), first.text)
        if self._accept("not", "in"):
            return _negate(self._contains_predicate(self._parse_value(), first.text))
        if self._accept("contains"):
            return self._contains_predicate(first, self._parse_value().text)
        if self._accept("not", "contains"):
            return _negate(self._contains_predicate(first, self._parse_value().text))
        if self._accept("is", "empty"):
            return self._is_empty_predicate(first)
        if self._accept("is", "not", "empty"):
            return _negate(self._is_empty_predicate(first))
        if self._accept("=="):
            return self._equals_predicate(first, self._parse_value().text)
        if self._accept("!="):
            return _negate(self._equals_predicate(first, self._parse_value().text))
        if self._accept("matches") or self._accept("not", "matches"):
            raise _filter_error('"matches" is not supported; see docs/consul.md')
        raise self._unexpected_token_error()

    def _equals_predicate(self, selector: _Token, text: str) -> Predicate:
        path, kind = self._resolve_selector(selector)
        match kind:
            case ValueType.TEXT:
                return lambda item: _get_path(item, path) == text
            case ValueType.NUMBER:
                try:
                    number = int(text[:20])
                except ValueError:
                    raise _filter_error(f"{text!r} is not a number") from None
                return lambda item: _get_path(item, path) == number
            case ValueType.FLAG:
                if text not in ("true", "false"):
                    raise _filter_error(f"{text!r} is neither true nor false")
                flag = text == "true"
                return lambda item: _get_path(item, path) is flag
            case _:
                raise _filter_error(f'invalid match operator "Equal" for selector {selector.text!r}')

    def _contains_predicate(self, selector: _Token, text: str) -> Predicate:
        path, kind = self._resolve_selector(selector)
        if kind in (ValueType.NUMBER, ValueType.FLAG):
            raise _filter_error(f'invalid match operator "In" for selector {selector.text!r}')

        def contains(item: Mapping[str, Json]) -> bool:
            value = _get_path(item, path)
            return isinstance(value, str | list | dict) and text in value

        return contains

    def _is_empty_predicate(self, selector: _Token) -> Predicate:
        path, kind = self._resolve_selector(selector)
        if kind in (ValueType.NUMBER, ValueType.FLAG):
            raise _filter_error(f'invalid match operator "Is Empty" for selector {selector.text!r}')
        return lambda item: not _get_path(item, path)

    def _resolve_selector(self, token: _Token) -> tuple[tuple[str, ...], ValueType]:
        """Returns a selector's path and the type of its field. The last name after a map is a key of that map."""
        path = _parse_selector(token)
        field_type: ValueType | Schema | None = self._schema
        for depth, name in enumerate(path):
            if isinstance(field_type, ValueType):
                if field_type is ValueType.MAP and depth == len(path) - 1:
                    return path, ValueType.TEXT
                field_type = None
            elif field_type is not None:
                field_type = field_type.get(name)
            if field_type is None:
                raise _filter_error(f"Selector {token.text!r} is not valid")
        if not isinstance(field_type, ValueType):
            raise _filter_error(f"Selector {token.text!r} is not valid")
        return path, field_type

    def _parse_value(self) -> _Token:
        if self._next < len(self._tokens) and self._tokens[self._next].kind in ("word", "quoted"):
            self._next += 1
            return self._tokens[self._next - 1]
        raise self._unexpected_token_error()

    def _accept(self, *words: str) -> bool:
        """Consumes these tokens if all of them come next, and returns whether it did."""
        following = self._tokens[self._next : self._next + len(words)]
        if len(following) < len(words):
            return False
        if any(token.kind == "quoted" or token.text != word for token, word in zip(following, words, strict=True)):
            return False
        self._next += len(words)
        return True

    def _unexpected_token_error(self) -> HttpError:
        if self._next >= len(self._tokens):
            return _filter_error("it ends too early")
        token = self._tokens[self._next]
        return _filter_error(f"{token.text!r} was not expected at character {token.position + 1}")


def _parse_selector(token: _Token) -> tuple[str, ...]:
    """Parses a selector: `Service.Meta.zone`, `Service.Meta["my zone"]` or `"/Service/Meta/my zone"`."""
    if token.kind == "quoted":
        if not token.text.startswith("/"):
            raise _filter_error(f"Selector {token.text!r} is not valid")
        parts = token.text[1:].split("/")
        return tuple(part.replace("~1", "/").replace("~0", "~") for part in parts)
    matches = re.finditer(r'(?P<dotted>[^.\[\]"]+)|\["(?P<bracketed>[^"]*)"\]', token.text)
    return tuple(match["dotted"] or match["bracketed"] for match in matches)


def _negate(predicate: Predicate) -> Predicate:
    return lambda item: not predicate(item)


def _get_path(item: Mapping[str, Json], path: Sequence[str]) -> Json:
    value: Json = None
    for name in path:
        value = item.get(name)
        if isinstance(value, dict):
            item = value
    return value
