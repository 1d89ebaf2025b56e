"""Compiles `simple_query_string`. As in Lucene, syntax that is not valid is ignored or searched as text."""

import re
from collections.abc import Callable

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.options import Options
from services.search.query import leaves as build
from services.search.query.query_string import with_minimum

LEVELS_MAX = 40
"""The limit on the depth of the result. Each change of the operator adds a level."""
_FLAGS = {
    "AND": 1, "NOT": 2, "OR": 4, "PREFIX": 8, "PHRASE": 16, "PRECEDENCE": 32, "ESCAPE": 64, "WHITESPACE": 128,
    "FUZZY": 256, "NEAR": 512, "SLOP": 512, "NONE": 0, "ALL": -1,
}  # fmt: skip
_SEPARATORS = {"AND": "+", "OR": "|", "PHRASE": '"', "PRECEDENCE": "()", "WHITESPACE": " \t\n\r"}
_SYNTAX = _SEPARATORS | {"NOT": "-", "PREFIX": "*", "ESCAPE": "\\", "FUZZY": "~"}


def _enabled_flags(value: object) -> set[str]:
    """Returns the names of the flags in a number, or in a list such as `OR|PREFIX`."""
    if type(value) is not int:
        names = [name.upper() for name in str("ALL" if value in (None, "") else value).split("|") if name]
        if unknown := set(names) - _FLAGS.keys():
            raise SearchError(ILLEGAL_ARGUMENT, f"Unknown simple_query_string flag [{min(unknown)}]")
        overriding = [name for name in names if name in ("ALL", "NONE")]
        value = sum({_FLAGS[name] for name in overriding[:1] or names})
    return {name for name, bit in _FLAGS.items() if value & bit}


def _number(suffix: str) -> int:
    """Returns the number that follows `~`."""
    if not suffix:
        return 2
    return int(suffix) if re.fullmatch(r"[0-9]{1,9}", suffix) else 0


class _Parser:
    def __init__(self, leaves: build.Leaves, options: Options) -> None:
        self._leaves = leaves
        self._fields, is_all = leaves.weighted_fields(options.texts("fields"))
        self._is_lenient = options.flag("lenient", is_all)
        self._analyzes_prefixes = options.flag("analyze_wildcard")
        self._quote_suffix = options.text("quote_field_suffix", "")
        flags = _enabled_flags(options.get("flags"))
        self._syntax = frozenset("".join(own for name, own in _SYNTAX.items() if name in flags))
        self._has_slop = "NEAR" in flags
        self._options = replace(
            leaves.match_options(options, "default_operator"),
            prefix_length=options.integer("fuzzy_prefix_length", 0),
            expansions=options.integer("fuzzy_max_expansions", q.DEFAULT_EXPANSIONS, 1),
        )
        separators = re.escape("".join(own for name, own in _SEPARATORS.items() if name in flags))
        escaped, backslash = (r"\\.?|", r"\\") if "ESCAPE" in flags else ("", "")
        tilde = "~" * ("FUZZY" in flags)

        def none_of(characters: str) -> str:
            return f"[^{characters}]" if characters else "."

        self._token = re.compile(f"(?s)(?:{escaped}.)(?>{escaped}{none_of(separators + backslash + tilde)})*+")
        self._suffix = re.compile(f"(?s)~({none_of(separators)}*)")
        self._phrase = re.compile(f'(?s)"((?>{escaped}[^"{backslash}])*+)"')
        self._parentheses = re.compile(f"(?s){escaped}[()]")

    def _unescape(self, text: str) -> str:
        return re.sub(r"(?s)\\(.?)", r"\1", text) if "\\" in self._syntax else text

    def _closing_parentheses(self, text: str) -> dict[int, int]:
        """Returns the position of each closing parenthesis by that of the opening one."""
        opened = list[int]()
        found = {}
        for match in self._parentheses.finditer(text):
            if match[0] == "(":
                opened.append(match.start())
            elif match[0] == ")" and opened:
                found[opened.pop()] = match.start()
        return found

    def group(self, text: str, depth: int) -> tuple[q.Query | None, int]:
        """Returns the clauses and their deepest level. Operators have the same precedence and associate to the left."""
        closing = self._closing_parentheses(text)
        clauses: list[q.Query] = []
        operator = previous = ""
        at = negations = 0
        deepest = depth
        while at < len(text):
            if deepest > LEVELS_MAX:
                raise unsupported(f"a [simple_query_string] with more than {LEVELS_MAX} levels of operators")
            symbol = text[at] if text[at] in self._syntax else ""
            start = at
            at = at + 1
            query = None
            if symbol == "-":
                negations += 1
                continue
            if symbol == "(" and start in closing:
                self._leaves.count_clauses()
                at = closing[start] + 1
                operator = operator if at > start + 2 else ""
                query, inner = self.group(text[start + 1 : at - 1], depth + 1)
                deepest = max(deepest, inner)
            elif symbol == '"' and (phrase := self._phrase.match(text, start)):
                suffix = self._suffix.match(text, phrase.end()) if self._has_slop else None
                if not phrase[1] or (suffix and phrase.end() + 1 == len(text)):
                    suffix = None
                at = (suffix or phrase).end()
                operator = operator if phrase[1] else ""
                query = (
                    self._quoted(self._unescape(phrase[1]), _number(suffix[1]) if suffix else 0) if phrase[1] else None
                )
            elif symbol in ("+", "|"):
                operator = operator or (("and" if symbol == "+" else "or") if clauses else "")
            elif symbol in ("", "*", "\\", "~") and (token := self._token.match(text, start)):
                suffix = self._suffix.match(text, token.end()) if "~" in self._syntax else None
                at = (suffix or token).end()
                query = self._word(token[0], min(_number(suffix[1]), 2) if suffix else None)
            if query is not None:
                operator = operator or self._options.operator
                if len(clauses) > 1 and operator != previous:
                    clauses = [self._combined(clauses, previous)]
                    deepest = deepest + 1
                clauses.append(q.Bool((), (), (q.All(),), (query,), 1) if negations % 2 else query)
                operator, previous = "", operator
            negations = 0
        return self._combined(clauses, previous) if clauses else None, deepest

    def _combined(self, clauses: list[q.Query], operator: str) -> q.Query:
        return build.combine(clauses, build.MatchOptions(operator))

    def _on_fields(self, make: Callable[[Field], q.Query | None], tie_breaker: float = 1.0) -> q.Query | None:
        self._leaves.count_clauses()
        queries = []
        for field, boost in self._fields:
            try:
                if (query := make(field)) is not None:
                    queries.append(build.boosted(query, boost))
            except SearchError as error:
                if error.error_type != QUERY_SHARD or not self._is_lenient:
                    raise
                queries.append(q.NOTHING)
        return build.best_of(queries, tie_breaker) if queries or not self._fields else None

    def _quoted(self, text: str, slop: int) -> q.Query | None:
        leaves = self._leaves
        options = replace(self._options, slop=min(slop, 10_000))
        return self._on_fields(
            lambda f: leaves.match(leaves.suffixed(f, self._quote_suffix), text, options, "phrase"), 0
        )

    def _word(self, token: str, edits: int | None) -> q.Query | None:
        leaves = self._leaves
        text = self._unescape(token)
        options = self._options
        if not text:
            return None
        is_escaped = "\\" in self._syntax and (len(token) - len(token[:-1].rstrip("\\"))) % 2 == 0
        is_prefix = "*" in self._syntax and len(text) > 1 and token[-1] == "*" and not is_escaped
        if edits:
            options = replace(options, fuzziness=str(edits))
            query = self._on_fields(
                lambda field: leaves.fuzzy(field, leaves.normalized(field, text, options.analyzer), options)
            )
        elif edits is not None or not is_prefix:
            return self._on_fields(lambda field: leaves.match(field, text, options))
        elif self._analyzes_prefixes:
            query = self._on_fields(lambda field: leaves.analyzed_prefix(field, text[:-1], options))
        else:
            query = self._on_fields(
                lambda field: leaves.wildcard(field, [list(leaves.normalized(field, text[:-1], options.analyzer)), []])
            )
        return query and q.Boost(query, 1.0)  # `minimum_should_match` must not apply to its inner clauses.


def parse_simple_query_string(leaves: build.Leaves, options: Options) -> q.Query:
    """Compiles the body of a `simple_query_string` query."""
    text = options.text("query")
    minimum = options.text("minimum_should_match", "").strip()
    if len(text) > build.QUERY_TEXT_LENGTH_MAX:
        raise unsupported(f"a query text of more than {build.QUERY_TEXT_LENGTH_MAX} characters")
    parser = _Parser(leaves, options)
    query = q.All() if text.strip() == "*" else parser.group(text, 0)[0] or q.NOTHING
    return with_minimum(query, minimum) if minimum else query
