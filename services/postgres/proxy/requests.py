"""The errors of each statement, and the faults that are worth exploring. See docs/faults/postgres.md."""

from collections.abc import Sequence

from cluster.pipeline import OK, ClientRequest, Operation
from cluster.pipeline.faults.rule import DELAY_RESPONSE, DROP_REQUEST, DROP_RESPONSE, ERROR, FaultKind
from cluster.sql.requests import PLAIN_VERBS, SqlProtocol, StatementRequest
from cluster.sql.statements import ROW_WRITES, VERBS

SERIALIZATION_FAILURE = "serialization_failure"
DEADLOCK = "deadlock_detected"
SHUTDOWN = "admin_shutdown"

_DATA_VERBS = PLAIN_VERBS | {"COPY", "CALL", "COMMIT"}
_ERRORS = {
    **dict.fromkeys(("ALTER", "CREATE", "DROP", "LOCK", "TRUNCATE"), (DEADLOCK, SHUTDOWN)),
    **dict.fromkeys((*ROW_WRITES, "CALL", "COPY", "DO"), (DEADLOCK, SERIALIZATION_FAILURE, SHUTDOWN)),
    **dict.fromkeys(("SELECT", "FETCH", "COMMIT"), (SERIALIZATION_FAILURE, DEADLOCK, SHUTDOWN)),
}
_WITH_TABLES = (_DATA_VERBS - {"CALL"}) | {"ALTER", "CREATE", "DROP", "LOCK", "TRUNCATE", "EXPLAIN"}


class PostgresProtocol(SqlProtocol):
    """The operations and faults of the protocol `postgres`."""

    name = "postgres"
    operations_without_resources = frozenset(VERBS - _WITH_TABLES)

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return _ERRORS.get(operation.name, (SHUTDOWN,)) if kind == ERROR else ()

    def error_applies(self, request: ClientRequest, code: str) -> bool:
        assert isinstance(request, StatementRequest)
        if code == SHUTDOWN:
            return True
        if request.status_before == "E":  # The transaction has already failed.
            return False
        if code == SERIALIZATION_FAILURE and request.isolation == "committed":
            return False
        return request.operation.name != "COMMIT" or request.status_before == "T"

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        assert isinstance(request, StatementRequest)
        verb = request.operation.name
        tables = request.statement.tables
        is_catalog = any(table.name.startswith(("pg_", "information_schema.")) for table in tables)
        accesses_user_data = verb in _DATA_VERBS and not is_catalog and (tables or request.is_write)
        if request.outcome != OK or not accesses_user_data:
            return False
        if kind == ERROR:  # The explorer uses the default error, which is a deadlock for a write.
            return request.isolation == "serializable" or (bool(request.is_write) and verb != "COMMIT")
        if request.has_effects:
            return True
        if request.is_write:
            return kind == DROP_REQUEST
        return kind in (DROP_RESPONSE, DELAY_RESPONSE)
