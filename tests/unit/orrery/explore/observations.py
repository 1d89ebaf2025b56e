"""Builds the requests and runs that the tests of planning and classification need."""

from collections.abc import Sequence
from typing import Any

from cluster.pipeline.core import FaultSupport
from cluster.pipeline.log_entry import FaultHints, LogEntry, Role
from cluster.sql.requests import SqlProtocol
from orrery.explore.observation import ErrorText, Failure, Observation
from services.broker.api.faults.support import KafkaFaultSupport
from services.broker.api.sqs.faults import SqsFaults
from services.cache.requests.faults import RedisFaultSupport
from services.documents.api.faults import DynamoDbFaults
from services.objects.api.s3.faults import S3FaultSupport

_SUPPORTS = {
    "dynamodb": DynamoDbFaults,
    "kafka": KafkaFaultSupport,
    "postgres": SqlProtocol,
    "redis": RedisFaultSupport,
    "s3": S3FaultSupport,
    "sqs": SqsFaults,
}


def request(
    name: str,
    kinds: Sequence[str] = ("drop-response",),
    *,
    worthwhile: Sequence[str] | None = None,
    is_applied: bool = True,
    is_idempotent: bool = True,
    expiry_s: float = 0.0,
    has_effects: bool = True,
    is_in_transaction: bool = False,
    identity: str = "",
    block_s: float | None = None,
    **fields: Any,
) -> LogEntry:
    """Returns the entry of a write that is named as `PROTOCOL:OPERATION[:RESOURCE]`."""
    protocol, operation, *resources = name.split(":", 2)
    hints = FaultHints(
        kinds=list(kinds),
        worthwhile_kinds=list(kinds if worthwhile is None else worthwhile),
        is_applied=is_applied,
        is_idempotent=is_idempotent,
        expiry_s=expiry_s,
        has_effects=has_effects,
        is_in_transaction=is_in_transaction,
        identity=identity,
        block_s=block_s,
        role=_SUPPORTS.get(protocol, FaultSupport).roles.get(operation, Role.OTHER),
    )
    empty: dict[str, Any] = dict.fromkeys(("node", "connection", "user", "code", "denial", "message", "trace_id"), "")
    usual = {"time": 0.0, "access": "write", "outcome": "ok", "status": 0, "duration_s": 0.001}
    return LogEntry(
        protocol=protocol,
        operation=operation,
        resources=resources,
        has_more_resources=False,
        hints=hints,
        **(empty | usual | fields),
    )


def passing(*requests: LogEntry, **fields: Any) -> Observation:
    return Observation(requests=list(requests), hits=sum(bool(entry.fault) for entry in requests), **fields)


def failing(
    *requests: LogEntry, errors: Sequence[str], source: str = "", phase: str = "call", **fields: Any
) -> Observation:
    """Returns a failed run. Each error is written as `Type[,Base]: message`."""
    failure = Failure(message="", phase=phase, source=source, errors=[error(text) for text in errors])
    return passing(*requests, **({"status": "failed", "failure": failure} | fields))


def error(text: str) -> ErrorText:
    types, _, message = text.partition(": ")
    return ErrorText([*types.split(","), "Exception"], message)
