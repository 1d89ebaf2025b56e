"""Compiles `simple_query_string`. As in Lucene, syntax that is not valid is ignored or searched as text."""

import re
from collections.abc import Callable

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.options import Options
from services.search.query.combining import as_one_clause, best_of, boosted, combine, with_minimum
from services.search.query.field_selection import select_fields
from services.search.query.full_text import MatchKind, match_analyzed_prefix, match_text
from services.search.query.leaves import Leaves, normalized
from services.search.query.limits import EXPRESSION_DEPTH_MAX, SLOP_MAX, check_text_length
from services.search.query.match_options import read_query_string_options

_FLAG_BITS = {
    "AND": 1, "NOT": 2, "OR": 4, "PREFIX": 8, "PHRASE": 16, "PRECEDENCE": 32, "ESCAPE": 64, "WHITESPACE": 128,
    "FUZZY": 256, "NEAR": 512, "SLOP": 512, "NONE": 0, "ALL": -1,
}  # fmt: skip
_SEPARATORS_BY_FLAG = {"AND": "+", "OR": "|", "PHRASE": '"', "PRECEDENCE": "()", "WHITESPACE": " \t\n\r"}
"""The characters that end a word if their flag is enabled."""
_OPERATORS = {"+": "and", "|": "or"}
_DEFAULT_DISTANCE = 2
"""The edits or the slop of a `~` without a number. A fuzzy term cannot have more edits."""
_DISTANCE = re.compile(r"[0-9]{1,9}")
_ESCAPE = re.compile(r"\\(.?)", re.DOTALL)


def parse_simple_query_string(leaves: Leaves, options: Options) -> q.Query:
    """Compiles the body of a `simple_query_string` query."""
    text = options.text("query")
    minimum = options.text("minimum_should_match", "").strip()
    check_text_length(text)
    parser = _Parser(leaves, options)
    if text.strip() == "*":
        return q.All()
    query = parser.parse_group(text, depth=0).query()
    if query is None:
        return q.NOTHING
    return with_minimum(query, minimum)


def _enabled_flags(value: object) -> set[str]:
    """Returns the names of the flags in a number, or in a list such as `OR|PREFIX`."""
    if value in (None, ""):
        bits = _FLAG_BITS["ALL"]
    elif type(value) is int:
        bits = value
    else:
        bits = _parse_flag_names(str(value))
    return {name for name, bit in _FLAG_BITS.items() if bits & bit}


def _parse_flag_names(text: str) -> int:
    names = [name.upper() for name in text.split("|") if name]
    if unknown := set(names) - _FLAG_BITS.keys():
        raise SearchError(ILLEGAL_ARGUMENT, f"Unknown simple_query_string flag [{min(unknown)}]")
    bits = 0
    for name in names:
        if name in ("ALL", "NONE"):  # The first of these overrides all other flags.
            return _FLAG_BITS[name]
        bits |= _FLAG_BITS[name]
    return bits


def _parse_distance(text: str) -> int:
    """Returns the number that follows `~`, or 0 if the text is not a number."""
    if not text:
        return _DEFAULT_DISTANCE
    return int(text) if _DISTANCE.fullmatch(text) else 0


def _any_except(characters: str) -> str:
    """Returns a regular expression for one character that is not among the given, already escaped, ones."""
    return f"[^{characters}]" if characters else "."


class _Syntax:
    """The tokens of the syntax. A character whose flag is disabled is ordinary text."""

    def __init__(self, flags: set[str]) -> None:
        self.flags = flags
        self.separators = "".join(characters for flag, characters in _SEPARATORS_BY_FLAG.items() if flag in flags)
        separators = re.escape(self.separators)
        # Each of these three fragments is empty if its flag is disabled.
        backslash = r"\\" if "ESCAPE" in flags else ""
        escape_or = r"\\.?|" if "ESCAPE" in flags else ""
        tilde = "~" if "FUZZY" in flags else ""
        word_character = _any_except(separators + backslash + tilde)
        # A word is any first character, followed by escapes and word characters.
        self.word = re.compile(f"(?:{escape_or}.)(?>{escape_or}{word_character})*+", re.DOTALL)
        self.phrase = re.compile(f'"((?>{escape_or}[^"{backslash}])*+)"', re.DOTALL)
        self.distance = re.compile(f"~({_any_except(separators)}*)", re.DOTALL)
        self._parenthesis = re.compile(f"{escape_or}[()]", re.DOTALL)

    def unescape(self, text: str) -> str:
        return _ESCAPE.sub(r"\1", text) if "ESCAPE" in self.flags else text

    def has_prefix_operator(self, word: str) -> bool:
        """Returns whether a word ends with a `*` that is not escaped."""
        if "PREFIX" not in self.flags or not word.endswith("*"):
            return False
        stem = word[:-1]
        backslashes = len(stem) - len(stem.rstrip("\\"))
        return "ESCAPE" not in self.flags or backslashes % 2 == 0

    def closing_parentheses(self, text: str) -> dict[int, int]:
        """Returns the position of each closing parenthesis by that of the opening one."""
        unclosed: list[int] = []
        closing = {}
        for match in self._parenthesis.finditer(text):
            if match[0] == "(":
                unclosed.append(match.start())
            elif match[0] == ")" and unclosed:
                closing[unclosed.pop()] = match.start()
        return closing


class _Group:
    """Collects the clauses of one pair of parentheses. Operators have equal precedence and associate to the left."""

    def __init__(self, default_operator: str, depth: int) -> None:
        self.depth = depth
        """The deepest level of the clauses so far. Each change of the operator adds a level."""
        self.is_next_negated = False
        self._default_operator = default_operator
        self._clauses: list[q.Query] = []
        self._operator = ""
        """The operator between all of `_clauses`."""
        self._next_operator = ""
        """The first operator that has been read since the last clause, if any."""

    def add_operator(self, operator: str) -> None:
        if self._clauses and not self._next_operator:
            self._next_operator = operator

    def discard_operator(self) -> None:
        self._next_operator = ""

    def add_clause(self, query: q.Query | None) -> None:
        """Appends a clause, unless it is None because its text has no terms."""
        if query is None:
            return
        operator = self._next_operator or self._default_operator
        if len(self._clauses) > 1 and operator != self._operator:
            self._clauses = [combine(self._clauses, self._operator)]
            self.depth += 1
        if self.is_next_negated:
            query = q.Bool(should=(q.All(),), must_not=(query,), minimum=1)
        self._clauses.append(query)
        self._operator = operator
        self._next_operator = ""

    def query(self) -> q.Query | None:
        return combine(self._clauses, self._operator) if self._clauses else None


class _Parser:
    """Parses the text, and builds the query for each word and phrase on all selected fields."""

    def __init__(self, leaves: Leaves, options: Options) -> None:
        self._leaves = leaves
        selection = select_fields(leaves, options.texts("fields"))
        self._fields = selection.fields
        self._is_lenient = options.flag("lenient", selection.is_all)
        self._analyzes_prefixes = options.flag("analyze_wildcard")
        self._quote_suffix = options.text("quote_field_suffix", "")
        self._syntax = _Syntax(_enabled_flags(options.get("flags")))
        self._options = read_query_string_options(leaves.mapping, options)

    def parse_group(self, text: str, depth: int) -> _Group:
        """Parses the whole query, or the text within a pair of parentheses."""
        group = _Group(self._options.operator, depth)
        closing_parentheses = self._syntax.closing_parentheses(text)
        position = 0
        while position < len(text):
            if group.depth > EXPRESSION_DEPTH_MAX:
                raise unsupported(f"a [simple_query_string] with more than {EXPRESSION_DEPTH_MAX} levels of operators")
            character = text[position]
            if character == "-" and "NOT" in self._syntax.flags:
                group.is_next_negated = not group.is_next_negated
                position += 1
                continue
            if character not in self._syntax.separators:
                position = self._read_word(group, text, position)
            elif character == '"':
                position = self._read_phrase(group, text, position)
            elif position in closing_parentheses:
                end = closing_parentheses[position]
                self._add_subgroup(group, text[position + 1 : end], depth + 1)
                position = end + 1
            elif character in _OPERATORS:
                group.add_operator(_OPERATORS[character])
                position += 1
            else:  # It is whitespace or an unmatched parenthesis.
                position += 1
            group.is_next_negated = False
        return group

    def _add_subgroup(self, group: _Group, text: str, depth: int) -> None:
        self._leaves.count_clauses()
        if not text:
            group.discard_operator()
        subgroup = self.parse_group(text, depth)
        group.depth = max(group.depth, subgroup.depth)
        group.add_clause(subgroup.query())

    def _read_phrase(self, group: _Group, text: str, start: int) -> int:
        """Adds the phrase at `start` to a group, and returns the position after it and its slop."""
        phrase = self._syntax.phrase.match(text, start)
        if phrase is None:  # An unmatched quotation mark is ignored.
            return start + 1
        end = phrase.end()
        quoted_text = phrase[1]
        if not quoted_text:
            group.discard_operator()
            return end
        slop = 0
        distance = self._syntax.distance.match(text, end)
        # As in Lucene, a `~` at the very end of the text is a word of its own.
        has_text_after_tilde = end + 1 < len(text)
        if distance and "NEAR" in self._syntax.flags and has_text_after_tilde:
            slop = min(_parse_distance(distance[1]), SLOP_MAX)
            end = distance.end()
        group.add_clause(self._phrase(self._syntax.unescape(quoted_text), slop))
        return end

    def _read_word(self, group: _Group, text: str, start: int) -> int:
        """Adds the word at `start` to a group, and returns the position after it and its edit distance."""
        word = self._syntax.word.match(text, start)
        assert word is not None
        end = word.end()
        edits = None
        distance = self._syntax.distance.match(text, end)
        if distance and "FUZZY" in self._syntax.flags:
            edits = min(_parse_distance(distance[1]), _DEFAULT_DISTANCE)
            end = distance.end()
        group.add_clause(self._word(word[0], edits))
        return end

    def _phrase(self, text: str, slop: int) -> q.Query | None:
        options = replace(self._options, slop=slop)

        def build(field: Field) -> q.Query | None:
            quote_field = self._leaves.suffixed(field, self._quote_suffix)
            return match_text(self._leaves, quote_field, text, options, MatchKind.PHRASE)

        return self._on_fields(build, tie_breaker=0)

    def _word(self, word: str, edits: int | None) -> q.Query | None:
        """Returns the query for a word. `edits` is None if no `~` follows it."""
        text = self._syntax.unescape(word)
        if not text:
            return None
        if edits:
            return as_one_clause(self._fuzzy(text, edits))
        if edits is None and len(text) > 1 and self._syntax.has_prefix_operator(word):
            return as_one_clause(self._prefix(text[:-1]))
        return self._on_fields(lambda field: match_text(self._leaves, field, text, self._options))

    def _fuzzy(self, term: str, edits: int) -> q.Query | None:
        options = replace(self._options, fuzziness=str(edits))

        def build(field: Field) -> q.Query:
            return self._leaves.fuzzy(field, normalized(field, term, options.analyzer), options)

        return self._on_fields(build)

    def _prefix(self, text: str) -> q.Query | None:
        def build(field: Field) -> q.Query | None:
            if self._analyzes_prefixes:
                return match_analyzed_prefix(self._leaves, field, text, self._options)
            return self._leaves.prefix(field, normalized(field, text, self._options.analyzer))

        return self._on_fields(build)

    def _on_fields(self, build: Callable[[Field], q.Query | None], tie_breaker: float = 1.0) -> q.Query | None:
        """Combines the queries for all fields. Returns None if the text has no terms in any of them."""
        self._leaves.count_clauses()
        queries: list[q.Query] = []
        for field, boost in self._fields:
            try:
                query = build(field)
            except SearchError as error:
                if error.error_type != QUERY_SHARD or not self._is_lenient:
                    raise
                queries.append(q.NOTHING)
                continue
            if query is not None:
                queries.append(boosted(query, boost))
        if self._fields and not queries:
            return None
        return best_of(queries, tie_breaker)
