"""The PostgreSQL protocol's part of fault injection. See docs/faults/postgres.md.

A statement that must fail is replaced with one that names a missing portal, so that no prepared statement or portal of
the client changes.
"""

from collections.abc import Mapping

from cluster.sql.dialect import Dialect, InjectableError
from cluster.sql.requests import StatementRequest
from services.postgres.proxy import messages as m
from services.postgres.proxy.messages import Framer, encode_error, encode_message
from services.postgres.proxy.requests import DEADLOCK, SERIALIZATION_FAILURE, SHUTDOWN

_NAME = b"injected by an Orrery fault rule"
_EXECUTE = encode_message(b"E", _NAME + bytes(5))
"""An Execute of the portal `_NAME`, without a row limit."""
_EXTENDED_ROLLBACK = (
    encode_message(b"P", _NAME + b"\0ROLLBACK" + bytes(3))
    + encode_message(b"B", _NAME + b"\0" + _NAME + bytes(7))
    + _EXECUTE
    + encode_message(b"C", b"S" + _NAME + b"\0")
)
"""Parse, Bind, Execute and Close of a ROLLBACK statement with the name `_NAME`."""
_ROLLED_BACK = encode_message(b"C", b"ROLLBACK\0")
_EXTENDED_ROLLED_BACK = (encode_message(b"1"), encode_message(b"2"), _ROLLED_BACK, encode_message(b"3"))
"""The responses to `_EXTENDED_ROLLBACK`: ParseComplete, BindComplete, CommandComplete and CloseComplete."""
_HEADER_BYTES = 5


def _error(severity: str, sqlstate: str, message: str) -> InjectableError:
    return InjectableError(sqlstate, message, encode_error(severity, sqlstate, message))


class PostgresDialect(Dialect):
    """The simple and the extended query protocol."""

    statement_kinds = (m.QUERY, m.EXECUTE)
    sync_kind = m.SYNC
    ready_kind = m.READY
    error_kind = m.ERROR_RESPONSE
    errors: Mapping[str, InjectableError] = {
        SERIALIZATION_FAILURE: _error("ERROR", "40001", "could not serialize access due to concurrent update"),
        DEADLOCK: _error("ERROR", "40P01", "deadlock detected"),
        SHUTDOWN: _error("FATAL", "57P01", "terminating connection due to administrator command"),
    }
    fatal_error = SHUTDOWN

    def new_framers(self) -> tuple[Framer, Framer]:
        return Framer(m.CLIENT_KINDS), Framer(m.SERVER_KINDS)

    def is_result(self, request: StatementRequest, kind: int) -> bool:
        # The client of COPY FROM STDIN needs the first response to send its rows.
        return request.operation.name != "COPY" or kind in (m.COMPLETE, m.ERROR_RESPONSE)

    def failing_replacement(self, request: StatementRequest, message: bytes, *, is_closing: bool) -> bytes:
        is_commit = request.operation.name == "COMMIT" and not is_closing  # A failed COMMIT ends the transaction.
        if message[0] == m.QUERY:
            # The statements before the faulted one still run. Closing a missing cursor causes the error.
            preceding_sql = message[_HEADER_BYTES : _HEADER_BYTES + request.offset]
            if is_commit:
                preceding_sql += b"ROLLBACK;"
            return encode_message(b"Q", preceding_sql + b'CLOSE "' + _NAME + b'"\0')
        rollback = _EXTENDED_ROLLBACK if is_commit else b""
        sync = encode_message(b"S") if is_closing else b""
        return rollback + _EXECUTE + sync

    def is_replacement_error(self, error: bytes) -> bool:
        return _NAME in error

    def strip_replacement_responses(self, request: StatementRequest, responses: bytes) -> bytes:
        if request.operation.name == "COMMIT":
            rollback_responses = (_ROLLED_BACK,) if request.is_in_simple_query else _EXTENDED_ROLLED_BACK
            for response in rollback_responses:
                before, _, after = responses.rpartition(response)
                responses = before + after
        return responses
