"""Metrics for gRPC calls, both over the network and in process. They cost two clock reads per call."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import grpc

from net.rpc.grpc.server.context import CallContext
from runtime import Clock

if TYPE_CHECKING:
    from net.rpc.grpc_series import GrpcSeries  # The client package has no metrics library.


class CallMetrics:
    """Records the counts and latencies of gRPC calls in a process's metrics."""

    def __init__(self, series: "GrpcSeries", clock: Clock) -> None:
        self._series = series
        self._known = series.get
        self._now_s = clock.monotonic_s
        self.on_start: Callable[[CallContext], None] | None = None
        """An interceptor's callback for every call, including those that are rejected before they reach a method."""
        self.on_unknown_method: Callable[[CallContext], None] | None = None
        """An interceptor's callback for calls to unknown methods, which applies while there is no `on_start`."""
        self.on_call_ended: Callable[[CallContext, grpc.StatusCode], None] = self.count_ended_call
        """The callback for the end of every call. An interceptor's replacement must call `count_ended_call`."""

    def on_call_started(self, call: CallContext) -> None:
        """Counts a call to a known method. Counting unknown ones would let callers create arbitrary series."""
        if self.on_start is not None:
            self.on_start(call)
        method = call.method
        series = self._known(method.path)
        if series is None and method.path:
            series = self._series.get_or_create(
                method.path, streams_requests=method.streams_requests, streams_responses=method.streams_responses
            )
        if series is None:
            if self.on_start is None and self.on_unknown_method is not None:
                self.on_unknown_method(call)
            return
        series.started += 1
        call.observed_s = self._now_s()

    def count_ended_call(self, call: CallContext, code: grpc.StatusCode) -> None:
        series = self._known(call.method.path)
        if series is not None:
            series.record_completion(call, code, self._now_s() - call.observed_s)
