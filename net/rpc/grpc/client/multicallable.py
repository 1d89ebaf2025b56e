"""Multicallables: the functions that start calls, as returned by a channel's `unary_unary` and related methods."""

from collections.abc import AsyncIterable, Callable, Iterable
from sys import modules

import grpc

from net.rpc.grpc import framing
from net.rpc.grpc.client.call import CallSender
from net.rpc.grpc.client.call_types import StreamStreamCall, StreamUnaryCall, UnaryStreamCall, UnaryUnaryCall
from net.rpc.grpc.client.method import MethodStub
from net.rpc.grpc.metadata import MetadataLike, Pairs, as_pairs
from net.trace_context import CURRENT_TRACE, OPENTELEMETRY_API, TRACEPARENT, application_trace_context


def _metadata_with_trace(metadata: MetadataLike | None, *, streams_requests: bool = False) -> Pairs:
    """Returns the caller's metadata plus the current trace context, unless the caller has set its own.

    A request stream does not get the application's context, because it is shared by operations of many traces.
    """
    trace = CURRENT_TRACE.get()
    if OPENTELEMETRY_API in modules and trace is None and not streams_requests:
        trace = application_trace_context()
    if metadata is None and trace is None:
        return ()
    pairs = as_pairs(metadata)
    if trace is None or any(key == TRACEPARENT for key, _ in pairs):
        return pairs
    return (*pairs, *trace.metadata())


def unary_request_callable(
    kind: type[UnaryUnaryCall] | type[UnaryStreamCall], channel: CallSender, method: MethodStub
) -> Callable[..., UnaryUnaryCall | UnaryStreamCall]:
    """Returns a function that starts calls with a single request."""

    def start(
        request: object,
        *,
        timeout: float | None = None,
        metadata: MetadataLike | None = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
    ) -> UnaryUnaryCall | UnaryStreamCall:
        """Starts a call. The request is sent in the next event-loop iteration."""
        call = kind(channel, method, timeout, _metadata_with_trace(metadata))
        if compression is not None:
            call.set_encoding(framing.ENCODING_OF[compression])
        call.set_request(request)
        channel.submit(call, wait_for_ready=bool(wait_for_ready))
        return call

    return start


def make_stream_multicallable(
    kind: type[StreamUnaryCall] | type[StreamStreamCall], channel: CallSender, method: MethodStub
) -> Callable[..., StreamUnaryCall | StreamStreamCall]:
    """Returns a function that starts calls with a request stream."""

    def start(
        request_iterator: AsyncIterable[object] | Iterable[object] | None = None,
        timeout: float | None = None,
        metadata: MetadataLike | None = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
    ) -> StreamUnaryCall | StreamStreamCall:
        """Starts a call. Without an iterator, send requests with `write` and `done_writing`."""
        call = kind(channel, method, timeout, _metadata_with_trace(metadata, streams_requests=True))
        if compression is not None:
            call.set_encoding(framing.ENCODING_OF[compression])
        channel.submit(call, wait_for_ready=bool(wait_for_ready))
        call.start_sending(request_iterator)
        return call

    return start
