"""Declares the faults of the protocol `http`."""

from collections.abc import Sequence

from cluster.pipeline import ClientRequest, Operation
from cluster.pipeline.core import FaultSupport
from cluster.pipeline.faults.rule import DELAY, ERROR, ERROR_AFTER, PARTIAL, FaultKind
from services.gateway.http2.grpc import CONTENT_TYPE
from services.gateway.proxy.exchange import Exchange

DELAYED_BYTES_MAX = 4 << 20
"""The maximum size of a request body that `delay` buffers."""
_ERROR_CODES: dict[FaultKind, Sequence[str]] = {ERROR: ("503", "502", "504", "429"), ERROR_AFTER: ("504", "502")}
_NOT_IDEMPOTENT = ("POST", "PATCH")
_IDEMPOTENCY_HEADERS = frozenset({b"idempotency-key", b"x-idempotency-key"})


class ProxiedRequest(ClientRequest):
    """A request of the protocol `http` in the pipeline."""

    def __init__(self, operation: Operation, connection: str, exchange: Exchange) -> None:
        super().__init__(operation, connection)
        self.exchange = exchange
        self.dropped_status = 0
        """The status of the response that `drop-response` has discarded, or 0."""


class GatewayFaultSupport(FaultSupport):
    """The faults of requests to the user's own services."""

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        kinds = super().kinds(operation)
        return kinds if operation.name == "HEAD" else kinds | {PARTIAL}

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        return _ERROR_CODES.get(kind, ())

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        return isinstance(request, ProxiedRequest) and not (kind == PARTIAL and request.exchange.is_upgrade)

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        if not isinstance(request, ProxiedRequest) or request.operation.name == "OPTIONS":
            return False
        exchange = request.exchange
        if kind == PARTIAL:
            # A gRPC client reports a truncated response like a lost one.
            return exchange.reply_bytes > 0 and not (exchange.header(b"content-type") or b"").startswith(CONTENT_TYPE)
        if kind == DELAY and exchange.body_bytes > DELAYED_BYTES_MAX:
            return False
        return super().is_worth_exploring(request, kind)

    def is_idempotent(self, request: ClientRequest) -> bool:
        if request.operation.name not in _NOT_IDEMPOTENT:
            return True
        return isinstance(request, ProxiedRequest) and request.exchange.head.has_any(_IDEMPOTENCY_HEADERS)
