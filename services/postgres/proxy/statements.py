"""Finds the verb and the tables of SQL statements. It is a scanner, not a parser: literals never reach its results."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice, pairwise

from cluster.pipeline.core import UNKNOWN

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
_ESCAPED = r"'(?>[^'\\]++|\\.?|'')*+'?"
_TOKEN = re.compile(
    rf"""(?>\s++|--[^\n\r]*+)*+(?:
        (?P<literal> [eE]{_ESCAPED}(?>(?>\s++|--[^\n\r]*+)*+{_ESCAPED})*+ | '[^']*+'? | [0-9]++
            | (?P<tag>\$(?:[A-Za-z_\x80-\xff][\w\x80-\xff]*+)?\$) .*? (?:(?P=tag)|\Z) )
        | (?P<word> [A-Za-z_\x80-\xff][\w$\x80-\xff]*+ )
        | (?P<other> "(?>[^"]++|"")*+"? | /\* | . ))""".encode(),
    re.VERBOSE | re.DOTALL,
)
_PLAIN_ROWS = re.compile(rb"(?>\s*+\((?>[\w\s,.:+]++|-(?!-)|\$[0-9]|'[^'\\]*+')*+\)\s*+,)*+")
"""The rows of VALUES that have only constants and parameters, except the last. Skipping them speeds up bulk inserts."""
_COMMENT_MARK = re.compile(rb"/\*|\*/")
_NAME = re.compile(r'[^\W\d]|".+"\Z')


@dataclass(frozen=True, slots=True)
class Statement:
    """The description of one statement."""

    verb: str = UNKNOWN
    offset: int = 0
    """The position of its first keyword in the query."""
    tables: tuple[str, ...] = ()
    """The tables that it writes, or else the main one that it reads, without their schemas."""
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


def scan(query: bytes) -> tuple[Statement, ...]:
    """Returns the statements of a query, which may be truncated."""
    return _scan_cached(query) if len(query) <= CACHED_BYTES_MAX else _scan_large_cached(query)


def isolation_level(text: str) -> str:
    """Returns the isolation level that a statement or the startup options name, or an empty string."""
    _, found, rest = text.lower().rpartition("isolation")
    return next((level for level in _LEVELS if found and level in rest[:40]), "")


def _scan(query: bytes) -> tuple[Statement, ...]:
    return tuple(_describe(query, words, offsets) for words, offsets in islice(_split(query), STATEMENTS_MAX))


_scan_cached = lru_cache(maxsize=1024)(_scan)
_scan_large_cached = lru_cache(maxsize=32)(_scan)


def _split(query: bytes) -> Iterator[tuple[list[str], list[int]]]:
    """Yields the words and symbols of each statement in upper case, their offsets, and its end. A literal is `'`."""
    words: list[str] = []
    offsets: list[int] = []
    position = depth = 0
    while found := _TOKEN.match(query, position):
        kind = found.lastgroup or ""
        position = found.end()
        text = b"'" if kind == "literal" else found[kind].upper() if kind == "word" else found[kind]
        word = text.decode(errors="replace")
        if word == "/*":
            nesting = 1
            while nesting and (mark := _COMMENT_MARK.search(query, position)):
                nesting = nesting + (1 if mark[0] == b"/*" else -1)
                position = mark.end()
            position = len(query) if nesting else position
        elif word != ";" or depth > 0:
            # The body of an SQL function (BEGIN ATOMIC ... END) contains semicolons.
            depth += word in ("(", "CASE") or (word == "ATOMIC" and words[-1:] == ["BEGIN"])
            depth -= word in (")", "END") and depth > 0
            words.append(word)
            offsets.append(found.start(kind))
            if word == "VALUES" and (rows := _PLAIN_ROWS.match(query, position)):
                position = rows.end()
        elif words:
            yield words, [*offsets, position]
            words = []
            offsets = []
    if words:
        yield words, [*offsets, len(query)]


def _describe(query: bytes, words: list[str], offsets: list[int]) -> Statement:
    verb = _SYNONYMS.get(words[0], words[0])
    offset = offsets[0]
    text = query[offsets[0] : offsets[-1]]
    if verb in _QUERIES or verb in ("WITH", "("):
        return _describe_query(words, offset)
    if verb in ("COMMIT", "ROLLBACK"):
        is_prepared = "PREPARED" in words
        ends = not is_prepared and "TO" not in words
        is_chained = words[-2:] == ["AND", "CHAIN"]
        return Statement(verb, offset, is_write=is_prepared, ends_transaction=ends, is_chained=is_chained)
    if verb in ("BEGIN", "SET"):
        is_for_session = "CHARACTERISTICS" in words or "DEFAULT_TRANSACTION_ISOLATION" in words
        return Statement(verb, offset, isolation=isolation_level(text.decode("latin-1")), is_for_session=is_for_session)
    if verb in ("PREPARE", "EXECUTE"):
        body = query[offsets[words.index("AS") + 1] : offsets[-1]] if verb == "PREPARE" and "AS" in words else b""
        return Statement(verb, offset, name="".join(_table_at(words, 1)).encode(), body=body)
    start = 1 if verb in ("COPY", "TRUNCATE", "LOCK") else words.index("TABLE") if "TABLE" in words[:4] else 0
    is_load = verb == "COPY" and words[1:2] != ["("] and "FROM" in words
    tables = _table_at(words, start) if start and verb in VERBS else ()
    return Statement(verb if verb in VERBS else UNKNOWN, offset, tables, is_load or verb in WRITES, not is_load)


def _describe_query(words: list[str], offset: int) -> Statement:
    verb = UNKNOWN
    verb_depth = len(words)
    levels = [""]  # The verb in each open parenthesis, or SET within assignments.
    written: list[str] = []
    read: list[tuple[int, str]] = []
    aliases: set[str] = set()
    inserts = 0
    accumulates = False
    for at, (previous, word) in enumerate(pairwise(["(", *words])):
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
                written += _table_at(words, at + 1)
                inserts += word == "INSERT"
        elif levels[-1] == "WITH" and previous in ("WITH", "RECURSIVE", ","):
            aliases.update(_table_at(words, at))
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
        if (word == "FROM" and levels[-1] == "SELECT" and previous != "DISTINCT") or word == levels[-1] == "TABLE":
            read += [(len(levels), name) for name in _table_at(words, at + 1, is_call_possible=True)]
    main = [name for _, name in sorted(read, key=lambda each: each[0]) if name not in aliases][:1]
    is_idempotent = not accumulates and inserts <= words.count("CONFLICT")
    return Statement(verb, offset, tuple(dict.fromkeys(written or main)), bool(written), is_idempotent)


def _table_at(words: list[str], at: int, *, is_call_possible: bool = False) -> tuple[str, ...]:
    """Returns the name that follows any keywords at a position, or nothing. Only a system schema is kept."""
    words = words[at : at + 12]
    at = 0
    while at < len(words) and words[at] in _BEFORE_TABLE:
        at += 1
    schema = ""
    while words[at + 1 : at + 2] == ["."]:
        schema = words[at].strip('"').lower()
        at = at + 2
    if at >= len(words) or not _NAME.match(words[at]) or (is_call_possible and words[at + 1 : at + 2] == ["("]):
        return ()
    name = words[at][1:-1].replace('""', '"') if words[at][0] == '"' else words[at].encode().lower().decode()
    return (f"{schema}.{name}" if schema == "information_schema" else name,)
