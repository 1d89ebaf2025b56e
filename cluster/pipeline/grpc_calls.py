"""Describes gRPC calls to the pipeline, including those that arrive as JSON.

The interceptor wraps the entries of a server's method table (`grpc_admission.py`). `GrpcSeries` counts all calls.
"""

from collections.abc import Callable, Iterator
from functools import partial

import grpc

from cluster.pipeline.core import HEALTH, UNKNOWN, Operation, Pipeline
from cluster.pipeline.counts import OperationCounts
from cluster.pipeline.grpc_admission import GrpcAdmission
from cluster.pipeline.grpc_faults import GrpcFaultSupport, report_message_without_fault
from cluster.pipeline.grpc_request import attach_request, outcome_of_grpc_status
from cluster.pipeline.outcomes import OK
from cluster.pipeline.permissions import AUTHENTICATED, PUBLIC, Permission
from net.rpc.grpc.server.context import CallContext
from net.rpc.grpc.server.method import Method, MethodTable
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc_series import COUNTED_BUCKETS_S, GrpcSeries
from runtime import Clock

STANDARD_PERMISSIONS = {
    "Health/Check": PUBLIC,
    "Health/Watch": PUBLIC,
    "Health/List": AUTHENTICATED,
    "ServerReflection/ServerReflectionInfo": AUTHENTICATED,
}


def name_grpc_method(path: str) -> tuple[str, str]:
    """Returns the default protocol and operation names of the method `/package.Service/Method`."""
    protocol_name = HEALTH if path.startswith("/grpc.health.") else "grpc"
    return protocol_name, path.rpartition(".")[2]


class GrpcInterceptor:
    """Connects the gRPC servers of one process to its pipeline."""

    def __init__(
        self, pipeline: Pipeline, clock: Clock, name_method: Callable[[str], tuple[str, str]] = name_grpc_method
    ) -> None:
        self._pipeline = pipeline
        self._name_method = name_method
        self._permissions = {**STANDARD_PERMISSIONS, **pipeline.permissions}
        self._operations: dict[str, Operation] = {}
        self._servers: list[MethodTable] = []
        self.series = GrpcSeries(on_new_method=self.operation_of)
        self.metrics = CallMetrics(self.series, clock)
        self.metrics.on_unknown_method = self._begin  # The pipeline counts these calls.
        self.admission = GrpcAdmission(pipeline, self.operation_of)
        pipeline.activity_observers.append(self._on_activity_change)
        self._on_activity_change()

    def attach(self, server: MethodTable) -> None:
        """Intercepts the calls of a server, which must report them to `metrics`."""
        self._servers.append(server)
        server.set_interceptor(self._intercept)

    def _on_activity_change(self) -> None:
        self.metrics.on_start = self._begin if self._pipeline.is_active else None
        self.metrics.on_call_ended = self._end if self._pipeline.is_active else self.metrics.count_ended_call
        for server in self._servers:
            server.set_interceptor(self._intercept)

    def permission_of(self, path: str) -> Permission | None:
        """Returns the permission declared for the method `/package.Service/Method`, or None."""
        return self._permissions.get(path.rpartition(".")[2])

    def operation_of(self, path: str) -> Operation:
        """Returns the operation of a method that a server has. The empty path stands for all unknown methods."""
        if (operation := self._operations.get(path)) is not None:
            return operation
        is_known = bool(path)
        protocol_name, name = self._name_method(path) if is_known else ("grpc", UNKNOWN)
        protocol = self._pipeline.protocol(protocol_name)
        if protocol_name == "grpc" and protocol.fault_support is None:
            protocol.fault_support = GrpcFaultSupport()
        protocol.own_counts = self._counts_of(protocol_name)
        operation = protocol.operation(
            name,
            self.permission_of(path),
            is_write=None if is_known else False,
            span_name=path.removeprefix("/"),
            has_own_counts=is_known,
        )
        self._operations[path] = operation
        return operation

    def _counts_of(self, protocol: str) -> Callable[[], Iterator[OperationCounts]]:
        """Returns a function that yields the counts of a protocol's methods. Waiting methods report no latency."""

        def counts() -> Iterator[OperationCounts]:
            for path, operation in self._operations.items():
                if operation.protocol.name != protocol:
                    continue
                series = self.series.get(path)
                if series is None:
                    continue
                failures = [
                    (outcome_of_grpc_status(code, operation, cause), code.name, count)
                    for (code, cause), count in series.failed.items()
                ]
                results = [(OK, "", series.succeeded), *failures]
                call_type, *_ = series.labels
                may_wait = operation.permission is not None and operation.permission.may_wait
                buckets = series.buckets if call_type == "unary" and not may_wait else ()
                yield OperationCounts(operation.name, results, COUNTED_BUCKETS_S, buckets, series.seconds)

        return counts

    def _begin(self, context: CallContext) -> None:
        attach_request(self.operation_of(context.method.path), context)

    def _end(self, context: CallContext, code: grpc.StatusCode) -> None:
        """Counts a call, and reports its error if it started while the pipeline was inactive."""
        self.metrics.count_ended_call(context, code)
        if context.client_request is None and code not in (grpc.StatusCode.OK, grpc.StatusCode.CANCELLED):
            self._begin(context)

    def _intercept(self, method: Method) -> None:
        operation = method.operation = self.operation_of(method.path)
        names_resources = operation.permission is not None and operation.permission.resource is not None
        is_reported = self._pipeline.is_active and names_resources
        method.on_message = partial(report_message_without_fault, operation) if is_reported else None
        method.behavior = self.admission.behavior_of(method)
