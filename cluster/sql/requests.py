"""Statements as requests of the pipeline, and their hints for the explorer."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import ClassVar

from cluster.pipeline import OK, ClientRequest, Operation, Pipeline
from cluster.pipeline.core import UNKNOWN, FaultSupport
from cluster.pipeline.counts import OperationCounts
from cluster.pipeline.faults.rule import FaultKind
from cluster.pipeline.log_entry import LoggedStatement, Role
from cluster.pipeline.metrics import BUCKETS_S, RequestMetrics
from cluster.pipeline.request_pattern import RequestPattern
from cluster.sql.statements import ROW_WRITES, VERBS, WRITES, Statement, Table
from cluster.telemetry.series import Distribution

CONNECT = "CONNECT"
"""The operation of a login."""
PLAIN_VERBS = ROW_WRITES | {"SELECT"}
"""The frequent verbs, whose success changes nothing that a session must know."""


class StatementRequest(ClientRequest):
    """One execution of a statement. Most attributes are set only while the pipeline is active."""

    statement = Statement()
    tables: Sequence[Table] = ()
    """The resources, with their schemas."""
    identity = ""
    """The digest of the statement, or of the writes that a COMMIT commits. It is set only while faults are chosen."""
    is_in_simple_query = False
    offset = 0
    """The position of the statement in a simple query."""
    status_before = "I"
    """The expected transaction status at the start of the statement: I (idle), T (in a transaction) or E (failed)."""
    isolation = ""
    """The transaction's isolation level, as in `Statement`, or empty if it is the server's default."""
    has_effects = False
    """Whether it commits a write. A write in a transaction takes effect with the COMMIT."""
    is_idempotent = True
    finished: asyncio.Event | None = None
    """Set when the request has finished. Only a request that can get a fault has it."""

    def logged_statement(self) -> LoggedStatement | None:
        identity, text = self.statement.normalized
        trace_id = self.statement.trace_id
        return LoggedStatement(identity, text, trace_id) if text or trace_id else None


class SqlProtocol(FaultSupport):
    """The operations of a SQL protocol. A subclass adds the server's errors."""

    name: str
    roles: ClassVar = {
        "SELECT": Role.QUERY,
        "UPDATE": Role.UPDATE,
        "CALL": Role.CLAIM,
        "BEGIN": Role.BEGIN,
        "COMMIT": Role.COMMIT,
    }

    def __init__(self, pipeline: Pipeline) -> None:
        self.pipeline = pipeline
        protocol = pipeline.protocol(self.name)
        protocol.fault_support = self
        protocol.own_counts = self._own_counts
        self.count = RequestMetrics(pipeline).on_finish
        self.replayers: set[Callable[[], None]] = set()
        """For each connection, the function that counts the requests that have bypassed the pipeline."""
        self.durations = {verb: Distribution(BUCKETS_S) for verb in (*PLAIN_VERBS, "BEGIN", "COMMIT")}
        """The durations of the successful statements that were counted without a request."""
        names = (*sorted(VERBS), CONNECT, UNKNOWN)
        self.operations = {name: protocol.operation(name, is_write=name in WRITES) for name in names}

    def _own_counts(self) -> Iterator[OperationCounts]:
        for replay in self.replayers:
            replay()
        for verb, durations in self.durations.items():
            yield OperationCounts(verb, [(OK, "", sum(durations.counts))], BUCKETS_S, durations.counts, durations.sum_s)

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        return frozenset() if operation.name == CONNECT else super().kinds(operation)

    def selects(self, request: ClientRequest, pattern: RequestPattern) -> bool:
        """Returns whether a pattern matches, also as `SCHEMA.TABLE`. A table without a schema can be in any."""
        assert isinstance(request, StatementRequest)
        if super().selects(request, pattern):
            return True
        schema, _, name = pattern.resource.partition(".")
        if not name:
            return False
        names = [table.name for table in request.tables if not table.schema or fnmatchcase(table.schema, schema)]
        return bool(names) and pattern._replace(resource=name).matches(self.name, request.operation.name, names)

    def has_effects(self, request: ClientRequest) -> bool:
        return isinstance(request, StatementRequest) and request.has_effects

    def is_in_transaction(self, request: ClientRequest) -> bool:
        assert isinstance(request, StatementRequest)
        is_open = request.status_before != "I" or request.operation.name == "BEGIN"
        return is_open and (request.statement.is_chained or not request.statement.ends_transaction)

    def is_idempotent(self, request: ClientRequest) -> bool:
        return not isinstance(request, StatementRequest) or request.is_idempotent

    def identity(self, request: ClientRequest) -> str:
        return request.identity if isinstance(request, StatementRequest) else ""
