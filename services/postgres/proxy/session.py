"""Follows one connection's messages, and reports each statement to the pipeline with the server's result. No I/O."""

import re
from collections import deque
from collections.abc import Iterable, Sequence

from cluster.pipeline import CANCELLED, DENIED, FAILED, OK, REJECTED, Outcome
from cluster.pipeline.faults.rule import ERROR
from cluster.pipeline.log_entry import identity_digest
from cluster.sql.dialect import Message, Read
from cluster.sql.requests import CONNECT, PLAIN_VERBS, StatementRequest
from cluster.sql.statements import CACHED_BYTES_MAX, Statement, Table, isolation_level, scan
from services.postgres.proxy import messages as m
from services.postgres.proxy.requests import SHUTDOWN, PostgresProtocol
from services.postgres.proxy.syntax import SYNTAX

QUERIES_BYTES_MAX = 4 << 20
"""The memory in which a session remembers its prepared statements, and likewise its portals."""
ENTRY_BYTES = 200
"""The memory that a remembered name needs besides its query."""
NAME_BYTES_MAX = 63
"""The length up to which the server compares names."""
TABLES_MAX = 64
"""The number of written tables that a transaction remembers, and likewise of distinct writes."""
SERVER_BLOCK_BYTES = 8192
"""The size of the server's send buffer. It sends an incomplete message only when this buffer is full."""

_HEADER_BYTES = 5
"""The size of a message's type and length."""
_PREFIX_BYTES = 7
"""The length of the start of a query that is looked up in `_BY_PREFIX`: a verb and a space, or `MERGE I`."""
_SUCCESS_BYTES_MAX = 32
"""The number of bytes at the end of a response in which `_SUCCESS` is searched."""
_PREFIXES = {verb: f"{verb} INTO".encode()[:_PREFIX_BYTES] for verb in PLAIN_VERBS}
_BY_PREFIX = {start: Statement(verb) for verb, prefix in _PREFIXES.items() for start in (prefix, prefix.lower())}
_BY_TEXT = {
    word + end: scan(word, SYNTAX)[0]
    for word in (b"BEGIN", b"begin", b"COMMIT", b"commit", b"END")
    for end in (b"", b";")
}
_SUCCESS = re.compile(rb"C\0\0\0.(?!ROLLBACK)[A-Z][A-Z\d ]*+\0Z\0\0\0\x05[IT]\Z", re.DOTALL)
"""CommandComplete and ReadyForQuery at the end of a response."""
_EXECUTE_AND_SYNC = m.encode_message(b"E", bytes(5)) + m.encode_message(b"S")
_AFTER_BIND = (m.encode_message(b"D", b"P\0") + _EXECUTE_AND_SYNC, _EXECUTE_AND_SYNC)
"""The messages that run the unnamed portal after a Bind, with and without a Describe."""
_UNKNOWN = (Statement(),)
_OUTCOMES: dict[str, Outcome] = {"28": DENIED, "42501": DENIED, "57014": CANCELLED}
_OUTCOMES |= dict.fromkeys(("08", "53", "57", "58", "XX"), FAILED)
"""The outcome of an error, by its SQLSTATE or the SQLSTATE's class. Any other error is REJECTED."""
_SQLSTATE = re.compile(rb"(?>[^C\0][^\0]*+\0)*+C(\w{5})\0")
_BACKSLASH_SETTING = re.compile(rb"standard_conforming_strings\0off|client_encoding\0(?:S\w*JIS|BIG5|GB|UHC|JOHAB)")
"""The settings with which the scanner could miss the end of a string that contains a backslash."""


class _Queries(dict[bytes, bytes]):
    """The queries of prepared statements or portals, by name. Above QUERIES_BYTES_MAX, the oldest are forgotten."""

    _bytes = 0

    def remember(self, name: bytes, query: bytes) -> None:
        if name:
            self.forget(name)
            self._bytes += ENTRY_BYTES + len(query)
        self[name] = query
        while self._bytes > QUERIES_BYTES_MAX:
            oldest_named = next(filter(None, self))
            self.forget(oldest_named)

    def forget(self, name: bytes) -> None:
        query = self.pop(name, None)
        if query is not None and name:  # The unnamed entry is not counted.
            self._bytes -= ENTRY_BYTES + len(query)


class Session:
    """The prepared statements, the transaction and the unanswered requests of a connection."""

    def __init__(self, protocol: PostgresProtocol, connection: str, parameters: dict[str, str]) -> None:
        self._pipeline = protocol.pipeline
        self._count = protocol.count
        self._durations = protocol.durations
        self._operations = protocol.operations
        self._connection = connection
        self._user = parameters.get("user", "")
        self.pending: deque[StatementRequest | None] = deque()
        self.replayed_s: float | None = None
        self._awaits_sync = False
        """Whether the server ignores all messages until the next Sync, because an extended query has failed."""
        database = parameters.get("database") or self._user
        self.login = self._new_request(CONNECT, [Table(database, "")])
        self._last: StatementRequest | None = self.login
        """The last request that succeeded. Its commit can still fail, until ReadyForQuery."""
        self._is_logged_in = False
        self._prepared = _Queries()
        self._portals = _Queries()
        self._parsed = b""
        """The last query that was parsed or bound and not executed, to which an error without a request belongs."""
        self._is_copying = False
        """Whether COPY FROM STDIN is in progress."""
        self._backslash_settings: dict[bytes, bool] = {}
        """The names of the settings that currently match `_BACKSLASH_SETTING`."""
        self._status = "I"
        """The transaction status that is expected after the pending requests."""
        startup_options = " ".join(f"{name}={value}" for name, value in parameters.items())
        self._default_isolation = isolation_level(startup_options)
        self._isolation = self._default_isolation
        self._written: dict[Table, None] = {}
        """The tables that the current transaction has written, as an ordered set."""
        self._write_identities: set[bytes] = set()
        """The identities of the current transaction's writes, which determine that of its COMMIT."""
        self._has_written = False
        self._is_idempotent = True
        """Whether all writes of the current transaction are idempotent."""

    def track_requests(self, data: bytes, messages: Iterable[Message]) -> None:
        """Follows messages of the client. The protocol allows no request before the first ReadyForQuery."""
        if not self._is_logged_in:
            return
        for kind, start, end in messages:
            if kind in (m.SYNC, m.FUNCTION_CALL):
                if not self._is_copying:  # The server ignores Sync during COPY FROM STDIN.
                    self.pending.append(None)
                continue
            body_end = end if end - start < m.HEAD_BYTES_MAX else start + m.HEAD_BYTES_MAX
            body = data[start + _HEADER_BYTES : body_end]
            first, _, rest = body.partition(b"\0")
            name = first[:NAME_BYTES_MAX]
            if kind == m.QUERY:
                statements = self._scan(self._unambiguous(first))
                self._start(statements, is_simple=True)
                self.pending.append(None)
            elif kind == m.EXECUTE:
                self._parsed = b""
                statements = self._scan(self._portals.get(name, b""))
                self._start(statements[:1] or _UNKNOWN, is_simple=False)
            elif kind == m.BIND:
                statement_name = rest[:NAME_BYTES_MAX].partition(b"\0")[0]
                self._parsed = self._prepared.get(statement_name, b"")
                self._portals.remember(name, self._parsed)
            elif kind == m.PARSE:
                self._parsed = self._unambiguous(rest.partition(b"\0")[0])
                self._prepared.remember(name, self._parsed)
            elif kind == m.CLOSE:
                # The name follows one byte, which is S for a statement and P for a portal.
                queries = self._prepared if first[:1] == b"S" else self._portals
                queries.forget(first[1 : 1 + NAME_BYTES_MAX])
            else:  # A client may end its rows before the server has asked for them.
                copy = self.pending[-2] if len(self.pending) > 1 else None
                if copy and copy.operation.name == "COPY" and not copy.is_in_simple_query:
                    self._is_copying = True
                self._end_copy()
            if self._awaits_sync:
                self._skip()

    def track_responses(self, data: bytes, messages: Iterable[Message]) -> None:
        pending = self.pending
        for kind, start, end in messages:
            if kind == m.READY:
                self._on_ready(chr(data[end - 1]))
            elif kind == m.ERROR_RESPONSE:
                sqlstate = _SQLSTATE.match(data, start + _HEADER_BYTES, min(end, start + m.HEAD_BYTES_MAX))
                self.fail(sqlstate[1].decode() if sqlstate else "XX000")
            elif kind == m.COPY_IN:
                self._is_copying = True
            elif kind == m.PARAMETER:
                name = data[start + _HEADER_BYTES : end].partition(b"\0")[0]
                self._backslash_settings.pop(name, None)
                if _BACKSLASH_SETTING.match(data, start + _HEADER_BYTES):
                    self._backslash_settings[name] = True
            elif pending and pending[0] is not None:  # The oldest request has succeeded.
                request = pending[0]
                if self._last is not None:
                    self._end(self._last)
                self._last = pending.popleft()
                self._is_copying = False
                if request.operation.name == "COMMIT" and data.startswith(b"ROLLBACK", start + _HEADER_BYTES):
                    request.code = "25P02"  # The transaction had failed.

    def count_round_trips(self, reads: Sequence[Read], at: int) -> int:
        """Counts the successful executions of single frequent statements from a position at which both directions are
        between messages, and returns the position of the first other read.

        This is several times faster than following the messages, because it examines only the end of a response. Rows
        could imitate that end, so the response must be shorter than the server's buffer, and a request must follow it.
        """
        if self.pending or self._last is not None or self._awaits_sync:
            return at
        durations = self._durations
        last = len(reads) - 2
        while at < last:
            is_request, request, sent_s = reads[at]
            is_pipelined, response, received_s = reads[at + 1]
            is_followed_by_request, _, _ = reads[at + 2]
            is_round_trip = is_request and not is_pipelined and is_followed_by_request
            if not is_round_trip or len(request) < _HEADER_BYTES:
                break
            kind, length = m.read_header(request)
            message_end = length + 1
            if kind == m.QUERY and message_end == len(request):
                has_several_statements = request.find(b";", _HEADER_BYTES, -3) >= 0  # A trailing semicolon is allowed.
                if has_several_statements:
                    break
                query = request[_HEADER_BYTES:-1]
            elif kind == m.BIND and request[message_end:] in _AFTER_BIND:
                has_named_portal = request[_HEADER_BYTES] != 0
                if has_named_portal:
                    break
                name_start = _HEADER_BYTES + 1
                statement_name = request[name_start : request.find(0, name_start)]
                query = self._prepared.get(statement_name, b"")
                self._portals[b""] = query
            else:
                break
            response_bytes = len(response)
            if response_bytes >= SERVER_BLOCK_BYTES:
                break
            if not _SUCCESS.search(response, response_bytes - _SUCCESS_BYTES_MAX):
                break
            statement = _BY_PREFIX.get(query[:_PREFIX_BYTES])
            if statement is None:
                statement = _BY_TEXT.get(query)
                if statement is None:
                    break
                self._follow_transaction(statement)
            durations[statement.verb].add(received_s - sent_s)
            at += 2
        return at

    def fail(self, sqlstate: str) -> None:
        """Ends the request that has caused an error."""
        self._end_copy()
        request = self._last
        self._last = None
        if self.pending and self.pending[0] is not None:
            if request is not None:
                self._end(request)
            request = self.pending.popleft()
        elif request is None:
            statements = self._scan(self._parsed)
            if statements:
                request = self._new_request(statements[0].verb, statements[0].tables)
        self._parsed = b""
        if request is not None:
            request.code = sqlstate
            self._end(request)
        self._awaits_sync = not (request and request.is_in_simple_query)
        self._skip()

    def close(self) -> None:
        """Ends the requests that have no result, because the connection is closed."""
        if self._last is not None:
            self._end(self._last, OK if self._last.status_before == "T" else CANCELLED)
        for request in filter(None, self.pending):
            self._end(request, CANCELLED)
        self._last = None
        self.pending.clear()

    def _end(self, request: StatementRequest, outcome: Outcome = OK) -> None:
        """Finishes a request. If it has an error code, that determines the outcome."""
        if code := request.code:
            outcome = _OUTCOMES.get(code) or _OUTCOMES.get(code[:2], REJECTED)
        if self.replayed_s is not None:
            request.outcome = outcome
            request.duration_s = self.replayed_s - request.started_s
            self._count(request)
            return
        if request.finished is not None:
            request.finished.set()
        if request.fault is not None:
            request.fault.is_applied = False  # The outcome is exact, also after a delay.
        request.finish(outcome)

    def _on_ready(self, status: str) -> None:
        if self._last is not None:
            self._end(self._last)
        self._last = None
        self._awaits_sync = False
        self._is_logged_in = True
        self._skip()
        if self.pending:
            self.pending.popleft()
        if not self.pending:
            if status == "I" and self._status != "I":
                self._end_transaction()
            self._status = status
            self._parsed = b""

    def _skip(self) -> None:
        """Ends the requests before the next ReadyForQuery, which the server does not execute."""
        pending = self.pending
        while pending and (request := pending[0]) is not None:
            pending.popleft()
            if request.fault is not None and request.fault.kind == ERROR and request.fault.code != SHUTDOWN:
                request.fault.withdraw()
            request.code = request.code or "skipped"
            self._end(request)
            is_ignored_query = self._awaits_sync and request.is_in_simple_query
            if is_ignored_query and pending and pending[0] is None:
                pending.popleft()  # An ignored Query gets no ReadyForQuery.

    def _end_copy(self) -> None:
        """Forgets the Sync messages that the server has ignored during COPY FROM STDIN."""
        oldest = self.pending[0] if self.pending else None
        is_simple = oldest is not None and oldest.is_in_simple_query
        if self._is_copying and not is_simple:
            while self.pending and self.pending[-1] is None:
                self.pending.pop()
        self._is_copying = False

    def _scan(self, query: bytes) -> tuple[Statement, ...]:
        if self.replayed_s is not None:  # The metrics need only the verb.
            statement = _BY_PREFIX.get(query[:_PREFIX_BYTES])
            if statement and query.find(b";", 0, -2) < 0:  # No other statement follows.
                return (statement,)
            query = query[:CACHED_BYTES_MAX]
        return scan(query, SYNTAX)

    def _unambiguous(self, query: bytes) -> bytes:
        """Cuts a query at a backslash that a setting affects. The server reports a change only with ReadyForQuery."""
        is_certain = not self._backslash_settings and not self.pending and self._last is None
        return query if is_certain else query.partition(b"\\")[0]

    def _new_request(self, verb: str, tables: Iterable[Table]) -> StatementRequest:
        request = StatementRequest(self._operations[verb], self._connection)
        request.user = self._user
        request.tables = tuple(tables)
        request.find_resources(iter, (table.name for table in request.tables))
        return request

    def _start(self, statements: Iterable[Statement], is_simple: bool) -> None:
        for statement in statements:
            offset = statement.offset
            if statement.body:
                self._prepared.remember(statement.name[:NAME_BYTES_MAX], statement.body)
            elif statement.verb == "EXECUTE":
                statement = self._resolve_execute(statement)  # noqa: PLW2901
            if self.replayed_s is None:
                request = self._describe(statement)
                request.offset = offset
            else:
                request = StatementRequest(self._operations[statement.verb], self._connection)
                request.user = self._user
                request.started_s = self.replayed_s
            request.is_in_simple_query = is_simple
            self.pending.append(request)
            self._follow_transaction(statement)

    def _resolve_execute(self, execute: Statement) -> Statement:
        """Returns the prepared statement that an EXECUTE runs, or the EXECUTE itself if that is unknown."""
        query = self._prepared.get(execute.name[:NAME_BYTES_MAX], b"")
        statements = self._scan(query)
        return statements[0] if statements else execute

    def _follow_transaction(self, statement: Statement) -> None:
        if (statement.verb, self._status) in (("BEGIN", "I"), ("ROLLBACK", "E")):  # It may be ROLLBACK TO.
            self._status = "T"
        if statement.isolation and statement.is_for_session:
            self._default_isolation = statement.isolation
        if statement.isolation:
            # A session's default applies at once outside a transaction, and a transaction's own level only inside one.
            is_idle = self._status == "I"
            if statement.is_for_session == is_idle:
                self._isolation = statement.isolation
        if statement.ends_transaction:
            self._end_transaction(is_chained=statement.is_chained)

    def _describe(self, statement: Statement) -> StatementRequest:
        """Returns a request with all attributes, and records the statement's writes in the current transaction."""
        is_commit = statement.ends_transaction and statement.verb == "COMMIT"
        request = self._new_request(statement.verb, self._written if is_commit else statement.tables)
        request.statement = statement
        request.status_before = self._status
        request.isolation = self._isolation
        request.is_write = self._has_written if is_commit else statement.is_write
        if self._pipeline.fault_injector is not None:
            if is_commit:
                request.identity = identity_digest(self._write_identities)
            else:
                request.identity = statement.normalized.identity
        if is_commit or self._status == "I":
            request.has_effects = request.is_write
            request.is_idempotent = self._is_idempotent if is_commit else statement.is_idempotent
        elif statement.is_write:
            self._has_written = True
            self._is_idempotent = self._is_idempotent and statement.is_idempotent
            free_slots = TABLES_MAX - len(self._written)
            self._written |= dict.fromkeys(statement.tables[:free_slots])
            if len(self._write_identities) < TABLES_MAX:
                self._write_identities.add(request.identity.encode())
        return request

    def _end_transaction(self, *, is_chained: bool = False) -> None:
        if is_chained:
            self._status = "T"
        else:
            self._status = "I"
            self._isolation = self._default_isolation
        self._written = {}
        self._write_identities.clear()
        self._has_written = False
        self._is_idempotent = True
