"""Parses a subset of PartiQL by rewriting its clauses as expressions with placeholders.

The subset is SELECT, INSERT, UPDATE with SET and REMOVE, DELETE, and EXISTS. WHERE accepts what a condition expression
accepts, and `IS [NOT] MISSING`, `IS [NOT] NULL`, `NOT IN` and `NOT BETWEEN`.
"""

import re
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from services.documents.expressions.binding import Bindings
from services.documents.expressions.program import Action, Path, Program
from services.documents.model.errors import RequestError, invalid
from services.documents.model.values import DEPTH_MAX, SET_TYPES, TOO_DEEP, Item, Normalizer

_TOKEN = re.compile(
    r"""--[^\r\n]*|/\*(?>[^*]|\*(?!/))*+(?:\*/)?|'[^']*'?|"[^"]*"?"""
    r"|(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?|\w+|<<|>>|<>|<=|>=|!=|\S"
)
"""A comment, a quoted string or name, a number, a word, or an operator. Comments and quotations may be unterminated."""
_OPERATORS = ("AND", "OR", "NOT", "BETWEEN", "IN", "=", "<>", "<", "<=", ">", ">=", "(", ")", ",", "+", "-")
_SIGNS = ("+", "-")
_CLOSING_BRACKETS = {"{": "}", "[": "]", "<<": ">>"}
"""The closing brackets of a map, a list and a set."""
_CLAUSES = ("FROM", "WHERE", "SET", "REMOVE", "ORDER", "RETURNING", "")
"""The tokens that end an expression. The empty string is the end of the statement."""
_CONSTANTS = {"TRUE": {"BOOL": True}, "FALSE": {"BOOL": False}, "NULL": {"NULL": True}}
_SET_FUNCTIONS = {"SET_ADD": "ADD", "SET_DELETE": "DELETE"}
"""The clause of an update expression that implements each set function."""
_PLACEHOLDER = re.compile(r"[#:][0-9]+")
Ordering = dict[str, bool]
"""The attributes of an ORDER BY clause, each with whether its order is descending."""


class ParsedStatement(Struct, frozen=True):
    """A statement before it is checked against its table. `kind` is select, insert, update, delete or exists."""

    kind: str
    table: str
    index: str
    item: Item
    where: Program
    actions: tuple[Action, ...]
    projection: tuple[Path, ...]
    order: Ordering
    return_values: str
    """The RETURNING clause, as a value of the parameter ReturnValues."""


class _Reader:
    """A tokenizer and parser for one statement. It collects the names and values that placeholders stand for."""

    def __init__(self, text: str, parameters: list[Any]) -> None:
        self.tokens: list[str] = []
        """The unread tokens. After construction they are in reverse order, so `pop` reads the next one."""
        previous_end = -1
        for match in _TOKEN.finditer(text):
            lexeme = match[0]
            if lexeme.startswith("/*") and not lexeme.endswith("*/", 2):
                raise invalid("Statement wasn't well formed, can't be processed: Unterminated comment")
            if lexeme.startswith(("--", "/*")):
                continue
            is_quoted = lexeme[0] in "'\""
            if is_quoted and (len(lexeme) == 1 or lexeme[-1] != lexeme[0]):
                raise invalid("Statement wasn't well formed, can't be processed: Unterminated quotation")
            continues_quotation = is_quoted and match.start() == previous_end and self.tokens[-1][0] == lexeme[0]
            if continues_quotation:
                self.tokens[-1] = self.tokens[-1][:-1] + lexeme  # A doubled quote stands for one quote.
            else:
                self.tokens.append(lexeme)
            previous_end = match.end()
        if self.tokens.count("?") != len(parameters):
            raise invalid("Number of parameters in request and statement don't match.")
        if self.tokens[-1:] == [";"]:
            self.tokens.pop()
        self.tokens.reverse()
        self.parameters = iter(parameters)
        self.names: dict[str, Any] = {}
        """The attribute names by placeholder, such as `#0`."""
        self.values: dict[str, Any] = {}
        """The attribute values by placeholder, such as `:0`."""

    def peek(self, distance: int = 1) -> str:
        """Returns an unread token in upper case, or an empty string past the end. The next token has distance 1."""
        lexeme = self.tokens[-distance] if len(self.tokens) >= distance else ""
        return lexeme.upper() if lexeme.isascii() else lexeme  # Some other letters have an ASCII capital.

    def error(self) -> RequestError:
        lexeme = self.tokens[-1] if self.tokens else "end of statement"
        return invalid(f"Statement wasn't well formed, can't be processed: Unexpected {lexeme}")

    def accept(self, word: str) -> bool:
        """Consumes the next token if it is `word`, and returns whether it was."""
        if self.peek() != word:
            return False
        self.tokens.pop()
        return True

    def expect(self, word: str) -> None:
        if not self.accept(word):
            raise self.error()

    def quoted(self, quote: str) -> str:
        if not self.peek().startswith(quote):
            raise self.error()
        return self.tokens.pop()[1:-1]

    def identifier(self) -> str:
        return self.tokens.pop() if self.peek().isidentifier() else self.quoted('"')

    def literal(self, depth: int = 1) -> Any:
        """Reads a constant and returns it as an attribute value that is not yet validated."""
        if depth > DEPTH_MAX + 1:
            raise invalid(TOO_DEEP)
        if self.accept("?"):
            return next(self.parameters)
        if self.peek() in _CONSTANTS:
            return _CONSTANTS[self.tokens.pop().upper()]
        if self.peek() in _CLOSING_BRACKETS:
            opening = self.tokens.pop()
            return self.collection(_CLOSING_BRACKETS[opening], depth)
        signs: list[str] = []
        while self.peek() in _SIGNS:
            signs.append(self.tokens.pop())
        is_number = self.peek().removeprefix(".")[:1].isdigit()
        if is_number:
            is_negative = signs.count("-") % 2 == 1
            digits = self.tokens.pop()
            return {"N": f"-{digits}" if is_negative else digits}
        if signs:
            raise self.error()
        return {"S": self.quoted("'")}

    def collection(self, closing: str, depth: int) -> Any:
        """Reads a map, a list or a set whose opening bracket has been consumed."""
        names: list[str] = []
        elements: list[Any] = []
        while not self.accept(closing):
            if elements:
                self.expect(",")
            if closing == "}":
                names.append(self.quoted("'"))
                self.expect(":")
            elements.append(self.literal(depth + 1))
        if len(set(names)) != len(names):
            raise invalid("Statement wasn't well formed, can't be processed: Duplicate attribute name in a map")
        if closing == "]":
            return {"L": elements}
        if closing == "}":
            return {"M": dict(zip(names, elements, strict=True))}
        for kind in ("S", "N", "B"):
            if all(isinstance(element, dict) and kind in element for element in elements):
                return {kind + "S": [element[kind] for element in elements]}
        raise invalid("The members of a set must all be strings, all be numbers, or all be binary")

    def path(self) -> str:
        """Reads a document path, and returns it with placeholders for its names."""
        if self.peek() == "MISSING":  # This is a constant, so it must not be read as the name of an attribute.
            raise self.error()
        text = self.name(self.identifier())
        while self.peek() in (".", "["):
            if self.tokens.pop() == ".":
                text += f".{self.name(self.identifier())}"
                continue
            if self.peek().isdigit():
                text += f"[{self.tokens.pop()}]"
            else:
                text += "." + self.name(self.quoted("'"))
            self.expect("]")
        return text

    def name(self, name: str) -> str:
        placeholder = f"#{len(self.names)}"
        self.names[placeholder] = name
        return placeholder

    def constant(self, value: Any) -> str:
        placeholder = f":{len(self.values)}"
        self.values[placeholder] = value
        return placeholder

    def without_placeholders(self, error: RequestError) -> RequestError:
        """Returns `error`, with attribute names and `?` in place of the placeholders that a syntax error quotes."""
        if not re.match(r"Invalid [\w ]+: Syntax error;", error.message):
            return error
        return invalid(_PLACEHOLDER.sub(lambda match: self.names.get(match[0], "?"), error.message))

    def type_test(self, path: str) -> str:
        """Rewrites the rest of an IS predicate."""
        is_negated = self.accept("NOT")
        if self.one_of("MISSING", "NULL") == "MISSING":
            return f"attribute_exists({path})" if is_negated else f"attribute_not_exists({path})"
        null_type = self.constant({"S": "NULL"})
        test = f"attribute_type({path},{null_type})"
        return f"NOT {test}" if is_negated else test

    def actions(self) -> Iterator[tuple[str, str]]:
        """Yields the clause and the text of each action of an UPDATE's SET and REMOVE clauses."""
        while self.peek() in ("SET", "REMOVE"):
            clause = self.tokens.pop().upper()
            while True:
                yield self.assignment() if clause == "SET" else (clause, self.path())
                if not self.accept(","):
                    break

    def assignment(self) -> tuple[str, str]:
        target = self.path()
        self.expect("=")
        if self.peek() not in _SET_FUNCTIONS or self.peek(2) != "(":
            return "SET", f"{target} = {self.expression(ends_at_comma=True)}"
        function = self.tokens.pop().upper()
        self.expect("(")
        source = self.path()
        self.expect(",")
        members = self.literal()
        self.expect(")")
        if self.resolve(source) != self.resolve(target):
            raise invalid(f"The first argument of {function} must be the attribute that is assigned")
        if not isinstance(members, dict) or not any(members.get(kind) for kind in SET_TYPES):
            raise invalid(f"The second argument of {function} must be a set that is not empty")
        return _SET_FUNCTIONS[function], f"{target} {self.constant(members)}"

    def resolve(self, path: str) -> list[str]:
        """Returns the parts of a path with names in place of placeholders, so that two paths can be compared."""
        return [str(self.names.get(part, part)) for part in re.split(r"(#[0-9]+)", path)]

    def expression(self, *, ends_at_comma: bool = False) -> str:
        """Rewrites the tokens up to the next clause, or with `ends_at_comma` up to a comma outside parentheses."""
        parts: list[str] = []
        depth = 0
        while (lexeme := self.peek()) not in _CLAUSES:
            if ends_at_comma and lexeme == "," and depth == 0:
                break
            previous = parts[-1] if parts else "("
            is_unary_sign = lexeme in _SIGNS and previous in _OPERATORS and previous != ")"
            if lexeme == "(":
                depth += 1
            elif lexeme == ")":
                depth -= 1
            if lexeme == "[" and previous == "IN":
                candidates = self.literal()["L"]
                placeholders = ",".join(map(self.constant, candidates))
                parts.append(f"({placeholders})")
            elif lexeme == "NOT" and self.peek(2) in ("IN", "BETWEEN"):
                # `a NOT IN b` becomes `NOT a IN b`.
                parts.insert(_last_operand_start(parts), self.tokens.pop().upper())
            elif lexeme == "!=":
                self.tokens[-1] = "<>"
            elif lexeme in _OPERATORS and not is_unary_sign:
                parts.append(self.tokens.pop().upper())
            elif lexeme == "IS" and previous.startswith("#"):
                self.tokens.pop()
                parts[-1] = self.type_test(previous)
            elif lexeme.isidentifier() and self.peek(2) == "(":  # A function call.
                parts.append(self.tokens.pop().lower())
            elif lexeme[0] == '"' or (lexeme.isidentifier() and lexeme not in _CONSTANTS):
                parts.append(self.path())
            else:
                parts.append(self.constant(self.literal()))
        return " ".join(parts)

    def one_of(self, *words: str) -> str:
        if self.peek() not in words:
            raise self.error()
        return self.tokens.pop().upper()

    def ordering(self) -> Ordering:
        """Reads the rest of an ORDER BY clause."""
        self.expect("BY")
        order: Ordering = {}
        while not order or self.accept(","):
            name = self.identifier()
            is_descending = not self.accept("ASC") and self.accept("DESC")
            order.setdefault(name, is_descending)
        return order

    def returning(self, kind: str) -> str:
        """Reads the rest of a RETURNING clause."""
        scope = self.one_of("ALL", "MODIFIED")
        image = self.one_of("OLD", "NEW")
        self.expect("*")
        if kind == "delete" and (scope, image) != ("ALL", "OLD"):
            raise invalid(
                f"Invalid returning clause: RETURNING {scope} {image} *. "
                "Only RETURNING ALL OLD * is allowed in DELETE statements."
            )
        return f"{'ALL' if scope == 'ALL' else 'UPDATED'}_{image}"


def _last_operand_start(parts: list[str]) -> int:
    """Returns the index at which the last path, constant, function call or parenthesized expression starts."""
    depth = 0
    for index in reversed(range(len(parts))):
        if parts[index] == ")":
            depth += 1
        elif parts[index] == "(":
            depth -= 1
        if depth <= 0:
            is_call = parts[index] == "(" and index > 0 and parts[index - 1] == "size"
            return index - 1 if is_call else index
    return 0


def parse_statement(text: str, parameters: list[Any], normalizer: Normalizer) -> ParsedStatement:
    """Parses one statement and substitutes its `?` parameters."""
    reader = _Reader(text, parameters)
    if is_exists := reader.accept("EXISTS"):
        reader.expect("(")
        # The tokens are reversed, so index 0 is the last token of the statement.
        if reader.peek() != "SELECT" or reader.tokens.pop(0) != ")":
            raise invalid("Statement wasn't well formed, can't be processed: EXISTS takes one SELECT in parentheses")
    kind = reader.one_of("SELECT", "INSERT", "UPDATE", "DELETE").lower()
    projection = None
    if kind == "select" and not reader.accept("*"):
        projection = reader.expression()
    if kind != "update":
        reader.expect("INTO" if kind == "insert" else "FROM")
    table = reader.identifier()
    index = ""
    if kind == "select" and reader.accept("."):
        index = reader.identifier()
    item: Item = {}
    if kind == "insert":
        reader.expect("VALUE")
        reader.expect("{")
        item = normalizer.item(reader.collection("}", 1)["M"])
    update = None
    if kind == "update":
        clauses: dict[str, list[str]] = {}
        for clause, action in reader.actions():
            clauses.setdefault(clause, []).append(action)
        update = " ".join(f"{clause} {', '.join(parts)}" for clause, parts in clauses.items())
    where = None
    if kind != "insert" and reader.accept("WHERE"):
        where = reader.expression()
    order: Ordering = {}
    if kind == "select" and not is_exists and reader.accept("ORDER"):
        order = reader.ordering()
    return_values = "NONE"
    if kind in ("update", "delete") and reader.accept("RETURNING"):
        return_values = reader.returning(kind)
    if reader.tokens:
        raise reader.error()
    bindings = Bindings(reader.names or None, reader.values or None, normalizer)
    try:
        condition = bindings.condition("WHERE clause", where)
        actions = bindings.update(update)
        paths = bindings.projection(projection)
    except RequestError as error:
        raise reader.without_placeholders(error) from None
    if is_exists:
        kind = "exists"
    return ParsedStatement(kind, table, index, item, condition, actions, paths, order, return_values)
