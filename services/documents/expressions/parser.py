"""Parses expressions with the shunting-yard algorithm, which needs no recursion.

The results are cached by text. They still contain `#name` and `:value` placeholders, which `binding` resolves.
"""

import re

from services.documents.expressions.program import COMPARATORS, Action, Path, Program, Step
from services.documents.expressions.reserved import RESERVED_WORDS
from services.documents.model.values import DEPTH_MAX, text_size
from structures.memoize import memoize

EXPRESSION_BYTES_MAX = 4096
OPERATORS_MAX = 300
CACHED_BYTES_MAX = 64 << 20
IN_OPERANDS_MAX = 100
CACHED_EXPRESSIONS_MAX = 256
END = "<EOF>"
CLAUSES = ("SET", "REMOVE", "ADD", "DELETE")

_TOKEN = re.compile(r"[#:]?[A-Za-z0-9_]+|<>|<=|>=|\S")
_NAME = re.compile(r"#[A-Za-z0-9_]+|[A-Za-z][A-Za-z0-9_]*")
_KEYWORDS = frozenset(("AND", "OR", "NOT", "BETWEEN", "IN", "SET", "ADD", "DELETE"))
_PREDICATES = {"attribute_exists": 1, "attribute_not_exists": 1, "attribute_type": 2, "begins_with": 2, "contains": 2}
_CONDITION_FUNCTIONS = {**_PREDICATES, "size": 1}
_UPDATE_FUNCTIONS = {"if_not_exists": 2, "list_append": 2}
_FUNCTION_ARITIES = {**_CONDITION_FUNCTIONS, **_UPDATE_FUNCTIONS}
_PATH_FUNCTIONS = ("attribute_exists", "attribute_not_exists", "if_not_exists")
_LOGICAL = ("OR", "AND", "NOT")
_ARITHMETIC = ("+", "-")
_CONDITION_OPERATORS = (*COMPARATORS, "AND", "OR", "BETWEEN", "IN")
_LOWEST_PRECEDENCE = 1
_HIGHEST_PRECEDENCE = 4
_PRECEDENCE = {
    "OR": _LOWEST_PRECEDENCE,
    "AND": 2,
    "NOT": 3,
    **dict.fromkeys((*COMPARATORS, "BETWEEN", *_ARITHMETIC), _HIGHEST_PRECEDENCE),
}
"""The precedence of each operator. Other pending entries (`(`, functions, IN and `_LOWER_BOUND`) stop a reduction."""
_CONDITIONS = frozenset((*_LOGICAL, *COMPARATORS, "BETWEEN", "IN", *_PREDICATES))
"""The operators and functions whose result is true or false."""
_LOWER_BOUND = "BETWEEN without AND"
"""The pending entry of a BETWEEN while its lower bound is read. The following AND turns it into BETWEEN."""
_INDEX_DIGITS_MAX = 10


class ExpressionError(Exception):
    """An expression is invalid. The message lacks the name of the request parameter."""


class _Parser:
    def __init__(self, text: str) -> None:
        size = text_size(text)
        if size > EXPRESSION_BYTES_MAX:
            raise ExpressionError(f"Expression size has exceeded the maximum allowed size; expression size: {size}")
        self.text = text
        self.matches = list(_TOKEN.finditer(text))
        if not self.matches:
            raise ExpressionError("The expression can not be empty;")
        self.tokens = [*(match[0] for match in self.matches), END, END]
        self.position = 0
        self.operator_count = 0
        self.first_error: str | None = None
        """The first semantic error. It is raised at the end because a syntax error takes precedence."""
        self.steps: list[Step] = []
        self.results: list[str] = []
        """The instruction that produces each entry of the evaluation stack."""
        self.pending: list[tuple[str, int]] = []
        """The operators and open parentheses that wait for operands, each with its operand count."""

    @property
    def lexeme(self) -> str:
        return self.tokens[self.position]

    @property
    def pending_op(self) -> str | None:
        """The innermost pending operator, function or parenthesis, or None if there is none."""
        if not self.pending:
            return None
        op, _ = self.pending[-1]
        return op

    def syntax_error(self) -> ExpressionError:
        near = self.matches[max(self.position - 1, 0) : self.position + 2]
        text = self.text[near[0].start() : near[-1].end()]
        return ExpressionError(f'Syntax error; token: "{self.lexeme}", near: "{text}"')

    def defer(self, message: str) -> None:
        self.first_error = self.first_error or message

    def accept(self, lexeme: str) -> bool:
        """Consumes the current token if it is `lexeme`, and returns whether it did."""
        if self.lexeme != lexeme:
            return False
        self.position += 1
        return True

    def expect(self, lexeme: str) -> None:
        if not self.accept(lexeme):
            raise self.syntax_error()

    def finish(self) -> None:
        if self.lexeme != END:
            raise self.syntax_error()
        if self.operator_count > OPERATORS_MAX:
            self.defer(f"The expression contains too many operators; operator count: {self.operator_count}")
        if self.first_error:
            raise ExpressionError(self.first_error)

    def name(self) -> str:
        lexeme = self.lexeme
        if not _NAME.fullmatch(lexeme) or lexeme.upper() in _KEYWORDS:
            raise self.syntax_error()
        if lexeme.upper() in RESERVED_WORDS:
            self.defer(f"Attribute name is a reserved keyword; reserved keyword: {lexeme}")
        self.position += 1
        return lexeme

    def path(self) -> Path:
        path: list[str | int] = [self.name()]
        while self.lexeme in (".", "["):
            if self.accept("."):
                path.append(self.name())
                continue
            self.position += 1
            is_number = self.lexeme.isascii() and self.lexeme.isdigit()
            if not is_number or len(self.lexeme) > _INDEX_DIGITS_MAX:
                raise self.syntax_error()
            path.append(int(self.lexeme))
            self.position += 1
            self.expect("]")
        if len(path) > DEPTH_MAX:
            self.defer(f"The document path has too many nesting levels; nesting levels: {len(path)}")
        return tuple(path)

    def placeholder(self) -> Step:
        lexeme = self.lexeme
        if lexeme[0] != ":" or len(lexeme) == 1:
            raise self.syntax_error()
        self.position += 1
        return Step("value", path=(lexeme,))

    def emit(self, op: str, arity: int) -> None:
        """Checks the operands of an operator or function, and appends its instruction."""
        operands = self.results[-arity:]
        needs_conditions = op in _LOGICAL  # All other operators and functions need values.
        for operand in operands:
            is_condition = operand in _CONDITIONS
            # A sum or difference can only be a whole expression, never an operand.
            if is_condition == needs_conditions and operand not in _ARITHMETIC:
                continue
            if operand not in _CONDITION_FUNCTIONS:
                raise self.syntax_error()
            self.defer(f"The function is not allowed to be used this way in an expression; function: {operand}")
        if op in _PATH_FUNCTIONS and operands[0] != "path":
            self.defer(f"Operator or function requires a document path; operator or function: {op}")
        if op == "IN" and arity - 1 > IN_OPERANDS_MAX:
            self.defer(f"The IN operator is provided with too many operands; number of operands: {arity - 1}")
        if op in _FUNCTION_ARITIES and arity != _FUNCTION_ARITIES[op]:
            self.defer(
                "Incorrect number of operands for operator or function; "
                f"operator or function: {op}, number of operands: {arity}"
            )
        self.results[-arity:] = [op]
        self.steps.append(Step(op, arity))
        self.operator_count += 1

    def reduce(self, precedence: int) -> None:
        """Emits the innermost pending operators that have at least the given precedence."""
        while self.pending:
            op, arity = self.pending[-1]
            if op not in _PRECEDENCE or _PRECEDENCE[op] < precedence:
                return
            self.pending.pop()
            self.emit(op, arity)

    def operand(self, is_update: bool) -> None:
        """Reads any prefix operators, parentheses and function names, and then one path or value."""
        while True:
            lexeme = self.lexeme
            is_negation = not is_update and lexeme.upper() == "NOT"
            precedes_parenthesis = self.tokens[self.position + 1] == "("
            if lexeme == "(" or is_negation:
                self.pending.append((lexeme.upper(), 1))
                self.position += 1
            elif precedes_parenthesis and lexeme[0] != "#" and _NAME.fullmatch(lexeme):  # A function call.
                if lexeme.upper() in _KEYWORDS:
                    raise self.syntax_error()
                if lexeme not in _CONDITION_FUNCTIONS and lexeme not in _UPDATE_FUNCTIONS:
                    raise ExpressionError(f"Invalid function name; function: {lexeme}")
                if (lexeme in _UPDATE_FUNCTIONS) != is_update:
                    place = "an update" if is_update else "a condition"
                    raise ExpressionError(f"The function is not allowed in {place} expression; function: {lexeme}")
                self.pending.append((lexeme, 1))
                self.position += 2
            else:
                step = self.placeholder() if lexeme[0] == ":" else Step("path", path=self.path())
                self.steps.append(step)
                self.results.append(step.op)
                return

    def close_parentheses(self) -> None:
        """Reads closing parentheses. Each ends a group, or the arguments of a function or of IN."""
        has_just_closed_group = False
        while self.lexeme == ")":
            steps_before = len(self.steps)
            self.reduce(_LOWEST_PRECEDENCE)
            if self.pending_op in (None, _LOWER_BOUND):
                raise self.syntax_error()
            op, arity = self.pending.pop()
            is_group = op == "("
            has_own_operator = len(self.steps) > steps_before
            if not is_group:
                self.emit(op, arity)
            elif has_just_closed_group and not has_own_operator:  # The group contains only a group: `((a = b))`.
                self.defer("The expression has redundant parentheses;")
            has_just_closed_group = is_group
            self.position += 1

    def infix(self, is_update: bool) -> bool:
        """Reads a binary operator or a comma between arguments. Returns False at the end of the expression."""
        lexeme = self.lexeme.upper()
        operators = _ARITHMETIC if is_update else _CONDITION_OPERATORS
        if lexeme == ",":
            self.reduce(_LOWEST_PRECEDENCE)
            if not self.pending:
                return False
            op, arity = self.pending.pop()
            if op in ("(", _LOWER_BOUND):
                raise self.syntax_error()
            self.pending.append((op, arity + 1))
        elif lexeme not in operators:
            return False
        elif lexeme == "AND" and self.pending_op == _LOWER_BOUND:  # This AND separates the bounds of BETWEEN.
            self.pending[-1] = ("BETWEEN", 3)
        else:
            self.reduce(_HIGHEST_PRECEDENCE if lexeme == "IN" else _PRECEDENCE[lexeme])
            op = _LOWER_BOUND if lexeme == "BETWEEN" else lexeme
            self.pending.append((op, 2))
        self.position += 1
        if lexeme == "IN":
            self.expect("(")
        return True

    def expression(self, *, is_update: bool) -> Program:
        self.steps = []
        self.results = []
        while True:
            self.operand(is_update)
            self.close_parentheses()
            if not self.infix(is_update):
                break
        self.reduce(_LOWEST_PRECEDENCE)
        if self.pending:  # A parenthesis is still open, or BETWEEN lacks its AND.
            raise self.syntax_error()
        if not is_update and self.results[0] not in _CONDITIONS:
            raise self.syntax_error()
        return tuple(self.steps)

    def action(self, clause: str) -> Action:
        path = self.path()
        if clause == "SET":
            self.expect("=")
            return Action(clause, path, self.expression(is_update=True))
        if clause == "REMOVE":
            return Action(clause, path)
        return Action(clause, path, (self.placeholder(),))


def _weigh_expression(text: str) -> int:
    """Estimates the bytes of a parsed expression. The densest one, `SET a=b,a=b,...`, takes 69 per character."""
    return 70 * len(text)


@memoize(CACHED_EXPRESSIONS_MAX, CACHED_BYTES_MAX, weigh=_weigh_expression)
def parse_condition(text: str) -> Program:
    """Parses a condition, filter or key condition expression."""
    parser = _Parser(text)
    program = parser.expression(is_update=False)
    parser.finish()
    return program


@memoize(CACHED_EXPRESSIONS_MAX, CACHED_BYTES_MAX, weigh=_weigh_expression)
def parse_projection(text: str) -> tuple[Path, ...]:
    """Parses a projection expression."""
    parser = _Parser(text)
    paths = [parser.path()]
    while parser.accept(","):
        paths.append(parser.path())
    parser.finish()
    return tuple(paths)


@memoize(CACHED_EXPRESSIONS_MAX, CACHED_BYTES_MAX, weigh=_weigh_expression)
def parse_update(text: str) -> tuple[Action, ...]:
    """Parses an update expression."""
    parser = _Parser(text)
    actions: list[Action] = []
    while (clause := parser.lexeme.upper()) in CLAUSES:
        if any(action.op == clause for action in actions):
            parser.defer(f'The "{clause}" section can only be used once in an update expression;')
        parser.position += 1
        actions.append(parser.action(clause))
        while parser.accept(","):
            actions.append(parser.action(clause))
    parser.finish()
    return tuple(actions)
