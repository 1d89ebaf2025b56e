"""Finds the verb and the tables of SQL statements. It is a scanner, not a parser: literals never become names."""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import islice, pairwise
from operator import itemgetter
from typing import NamedTuple

from cluster.pipeline.core import UNKNOWN
from cluster.sql.identity import LITERAL, NormalizedStatement, TokenMatcher, normalize
from net.trace_context import parse_trace_context

ROW_WRITES = frozenset({"INSERT", "UPDATE", "DELETE", "MERGE"})
WRITES = ROW_WRITES | set("ALTER CALL COMMENT CREATE DO DROP GRANT IMPORT NOTIFY REFRESH REVOKE TRUNCATE".split())  # noqa: SIM905
VERBS = WRITES | set(
    """ANALYZE BEGIN CHECKPOINT CLOSE CLUSTER COMMIT COPY DEALLOCATE DECLARE DISCARD EXECUTE EXPLAIN FETCH LISTEN LOAD
    LOCK MOVE PREPARE REASSIGN REINDEX RELEASE RESET ROLLBACK SAVEPOINT SECURITY SELECT SET SHOW UNLISTEN
    VACUUM""".split()  # noqa: SIM905
)
CACHED_BYTES_MAX = 4096
STATEMENTS_MAX = 256

_SYNONYMS = {"END": "COMMIT", "START": "BEGIN", "ABORT": "ROLLBACK", "VALUES": "SELECT", "TABLE": "SELECT"}
_QUERIES = ROW_WRITES | {"SELECT", "VALUES", "TABLE"}
_BEFORE_TABLE = frozenset({"INTO", "FROM", "ONLY", "TABLE", "IF", "NOT", "EXISTS", "LATERAL"})
_LEVELS = ("serializable", "repeatable", "committed")
_LEVEL_DISTANCE = 40
"""The number of characters after the word `isolation` that are searched for a level."""
_TABLE_WORDS = 12
"""The number of words that are searched for a table's name, including the keywords and schemas before it."""
_COMMENT_MARK = re.compile(rb"/\*|\*/")
_TRACEPARENT = re.compile(rb"traceparent='([-0-9a-f]{55})'")
_NOT_NORMALIZED = NormalizedStatement()
_VERBS_WITH_GENERATED_NAMES = frozenset({"CLOSE", "DEALLOCATE", "FETCH", "MOVE", "RELEASE", "SAVEPOINT"})
"""The verbs that are not normalized, because drivers give each cursor and savepoint a new name."""
_NAME = re.compile(r'[^\W\d]|".+"\Z')


@dataclass(frozen=True, slots=True, eq=False)
class Syntax:
    """The parts of the language that differ between servers."""

    match_token: TokenMatcher
    """Skips spaces and line comments, and matches one token as the group `literal`, `word` or `other`."""
    match_plain_rows: Callable[[bytes, int], re.Match[bytes] | None]
    """Matches the rows of VALUES that have only constants and parameters, except the last. Bulk inserts skip them."""
    calls_writing_function: Callable[[Sequence[str], Collection[str]], bool]
    """Decides from a query's words, and the names that its WITH defines, whether it has a call that may write."""


class Table(NamedTuple):
    """A table as a statement names it."""

    name: str
    schema: str
    """Empty if the statement leaves it to the search path."""


@dataclass(frozen=True, slots=True)
class Statement:
    """The description of one statement."""

    verb: str = UNKNOWN
    offset: int = 0
    """The position of its first keyword in the query."""
    tables: tuple[Table, ...] = ()
    """The tables that it writes, or else the main one that it reads."""
    is_write: bool = False
    is_idempotent: bool = True
    ends_transaction: bool = False
    is_chained: bool = False
    """Whether it starts a new transaction with the settings of the one that it ends."""
    isolation: str = ""
    """The isolation level that it sets: `serializable`, `repeatable` or `committed`."""
    is_for_session: bool = False
    """Whether `isolation` becomes the session's default."""
    name: bytes = b""
    """The name in PREPARE or EXECUTE."""
    body: bytes = b""
    """The statement in PREPARE."""
    normalized: NormalizedStatement = _NOT_NORMALIZED
    """The form that may be logged. It is empty unless the statement can access rows."""
    trace_id: str = ""
    """The trace that sqlcommenter's `traceparent` names, in a comment before or after the query."""


def scan(query: bytes, syntax: Syntax) -> tuple[Statement, ...]:
    """Returns the statements of a query, which may be truncated."""
    if len(query) <= CACHED_BYTES_MAX:
        return _scan_cached(query, syntax)
    return _scan_large_cached(query, syntax)


def isolation_level(text: str) -> str:
    """Returns the isolation level that a statement or the startup options name, or an empty string."""
    _, keyword, rest = text.lower().rpartition("isolation")
    if keyword:
        for level in _LEVELS:
            if level in rest[:_LEVEL_DISTANCE]:
                return level
    return ""


def _scan(query: bytes, syntax: Syntax) -> tuple[Statement, ...]:
    parts = list(islice(split_statements(query, syntax), STATEMENTS_MAX))
    statements = [_describe(query, words, offsets, syntax) for words, offsets in parts]
    if parts and b"traceparent" in query:
        _, first_offsets = parts[0]
        _, last_offsets = parts[-1]
        trace_id = _find_trace_id(query, first_offsets[0], last_offsets[-2], syntax)
        statements = [replace(statement, trace_id=trace_id) for statement in statements]
    return tuple(statements)


def _find_trace_id(query: bytes, first_offset: int, last_offset: int, syntax: Syntax) -> str:
    """Returns the trace ID before the first token or after the last one, where no literal is, or an empty string."""
    last_token = syntax.match_token(query, last_offset)
    assert last_token is not None
    match = _TRACEPARENT.search(query, 0, first_offset) or _TRACEPARENT.search(query, last_token.end())
    if match is None:
        return ""
    context = parse_trace_context(match[1].decode())
    return context.trace_id if context else ""


_scan_cached = lru_cache(maxsize=1024)(_scan)
_scan_large_cached = lru_cache(maxsize=32)(_scan)


def split_statements(query: bytes, syntax: Syntax) -> Iterator[tuple[list[str], list[int]]]:
    """Yields the words and symbols of each statement in upper case, their offsets, and its end."""
    words: list[str] = []
    offsets: list[int] = []
    position = 0
    depth = 0  # The open parentheses and blocks. A semicolon within them does not end the statement.
    while token := syntax.match_token(query, position):
        kind = token.lastgroup or ""
        position = token.end()
        if kind == "literal":
            word = LITERAL
        elif kind == "word":
            word = token[kind].upper().decode(errors="replace")
        else:
            word = token[kind].decode(errors="replace")

        if word == "/*":
            position = _end_of_comment(query, position)
            continue
        if word == ";" and depth == 0:
            if words:
                yield words, [*offsets, position]
                words = []
                offsets = []
            continue

        # The body of an SQL function (BEGIN ATOMIC ... END) contains semicolons.
        if word in ("(", "CASE") or (word == "ATOMIC" and words[-1:] == ["BEGIN"]):
            depth += 1
        elif word in (")", "END") and depth > 0:
            depth -= 1
        words.append(word)
        offsets.append(token.start(kind))
        if word == "VALUES":
            rows = syntax.match_plain_rows(query, position)
            if rows:
                position = rows.end()
    if words:
        yield words, [*offsets, len(query)]


def _end_of_comment(query: bytes, position: int) -> int:
    """Returns the position after the block comment that is open at `position`. Block comments can be nested."""
    nesting = 1
    for mark in _COMMENT_MARK.finditer(query, position):
        if mark[0] == b"/*":
            nesting += 1
        else:
            nesting -= 1
        if nesting == 0:
            return mark.end()
    return len(query)


def _describe(query: bytes, words: list[str], offsets: list[int], syntax: Syntax) -> Statement:
    verb = _SYNONYMS.get(words[0], words[0])
    offset = offsets[0]
    end = offsets[-1]
    if verb in _QUERIES or verb in ("WITH", "("):
        return _describe_query(words, offset, normalize(query, words, offsets, syntax.match_token), syntax)
    if verb in ("COMMIT", "ROLLBACK"):
        is_prepared = "PREPARED" in words
        ends_transaction = not is_prepared and "TO" not in words
        is_chained = words[-2:] == ["AND", "CHAIN"]
        return Statement(verb, offset, is_write=is_prepared, ends_transaction=ends_transaction, is_chained=is_chained)
    if verb in ("BEGIN", "SET"):
        isolation = isolation_level(query[offset:end].decode("latin-1"))
        is_for_session = "CHARACTERISTICS" in words or "DEFAULT_TRANSACTION_ISOLATION" in words
        return Statement(verb, offset, isolation=isolation, is_for_session=is_for_session)
    if verb in ("PREPARE", "EXECUTE"):
        name = "".join(table.name for table in _table_at(words, 1))
        body = b""
        if verb == "PREPARE" and "AS" in words:
            body_offset = offsets[words.index("AS") + 1]
            body = query[body_offset:end]
        return Statement(verb, offset, name=name.encode(), body=body)
    if verb not in VERBS:
        return Statement(UNKNOWN, offset)
    if verb in _VERBS_WITH_GENERATED_NAMES:
        return Statement(verb, offset)

    tables: tuple[Table, ...] = ()
    if verb in ("COPY", "TRUNCATE", "LOCK"):
        tables = _table_at(words, 1)
    elif "TABLE" in words[:4]:  # As in CREATE GLOBAL TEMPORARY TABLE.
        tables = _table_at(words, words.index("TABLE"))
    is_load = verb == "COPY" and words[1:2] != ["("] and "FROM" in words
    is_write = is_load or verb in WRITES
    normalized = normalize(query, words, offsets, syntax.match_token)
    return Statement(verb, offset, tables, is_write=is_write, is_idempotent=not is_load, normalized=normalized)


def _describe_query(words: list[str], offset: int, normalized: NormalizedStatement, syntax: Syntax) -> Statement:
    """Describes a query or a write of rows. Its verb is that of the first clause in the fewest parentheses."""
    verb = UNKNOWN
    verb_depth = len(words)
    levels = [""]  # The verb in each open parenthesis, or SET within assignments. It is never empty.
    written: list[Table] = []
    read: list[tuple[int, Table]] = []  # Each table that is read, with its depth.
    aliases: set[str] = set()  # The names that WITH defines.
    inserts = 0
    accumulates = False  # Whether an assignment may depend on the old value, as in SET n = n + 1.
    for index, (previous, word) in enumerate(pairwise(["(", *words])):
        if word == "(":
            levels.append("")
        elif word == ")" and len(levels) > 1:
            levels.pop()
        elif word == "WITH" and previous == "(":
            levels[-1] = word
        elif word in _QUERIES and (previous == "(" or (previous == ")" and levels[-1] == "WITH")):
            levels[-1] = word
            if len(levels) < verb_depth or verb == UNKNOWN:
                verb = _SYNONYMS.get(word, word)
                verb_depth = len(levels)
            if word in ROW_WRITES:
                written += _table_at(words, index + 1)
            if word == "INSERT":
                inserts += 1
        elif levels[-1] == "WITH" and previous in ("WITH", "RECURSIVE", ","):
            aliases.update(table.name for table in _table_at(words, index))
        elif levels[-1] == "WITH" and word == "SELECT":  # It follows a SEARCH or CYCLE clause.
            verb_depth = len(levels)
            levels[-1] = word
            verb = word
        elif word == "SET" and levels[-1] in ROW_WRITES:
            levels[-1] = word
        elif word in ("WHERE", "RETURNING") and levels[-1] == "SET":
            levels[-1] = "UPDATE"
        elif word in ("+", "-", "|") and previous not in ("=", ",", "(") and "SET" in levels[-4:]:
            accumulates = True

        is_from_clause = word == "FROM" and levels[-1] == "SELECT" and previous != "DISTINCT"
        if is_from_clause or (word == "TABLE" and levels[-1] == "TABLE"):
            sources = _table_at(words, index + 1, is_call_possible=True)
            read += [(len(levels), table) for table in sources]

    tables = tuple(dict.fromkeys(written)) if written else _outermost_table(read, aliases)
    is_idempotent = not accumulates and inserts <= words.count("CONFLICT")
    is_write = bool(written) or syntax.calls_writing_function(words, aliases)
    return Statement(verb, offset, tables, is_write=is_write, is_idempotent=is_idempotent, normalized=normalized)


def _outermost_table(read: list[tuple[int, Table]], aliases: set[str]) -> tuple[Table, ...]:
    """Returns the first table of the least depth that is not an alias, or nothing."""
    for _, table in sorted(read, key=itemgetter(0)):
        if table.name not in aliases:
            return (table,)
    return ()


def _table_at(words: list[str], start: int, *, is_call_possible: bool = False) -> tuple[Table, ...]:
    """Returns the table that follows any keywords at a position, or nothing. A name includes only a system schema."""
    words = words[start : start + _TABLE_WORDS]
    index = 0
    while index < len(words) and words[index] in _BEFORE_TABLE:
        index += 1
    schema = ""
    while words[index + 1 : index + 2] == ["."]:
        schema = _identifier(words[index])
        index += 2
    if index >= len(words) or not _NAME.match(words[index]):
        return ()
    if is_call_possible and words[index + 1 : index + 2] == ["("]:
        return ()
    name = _identifier(words[index])
    if schema == "information_schema":
        name = f"{schema}.{name}"
    return (Table(name, schema),)


def _identifier(word: str) -> str:
    if word.startswith('"'):
        return word[1:-1].replace('""', '"')
    # PostgreSQL converts only the ASCII letters of an unquoted name to lower case, as `bytes.lower` does.
    return word.encode().lower().decode()
