"""The OTLP receiver: export requests for traces, logs and metrics, over gRPC and HTTP (protobuf or JSON).

| failure | gRPC | HTTP | clients retry |
|---|---|---|---|
| malformed request | INVALID_ARGUMENT | 400 | no |
| size or count limit | RESOURCE_EXHAUSTED | 413 | no |
| no quorum, full disk, overload | UNAVAILABLE with RetryInfo | 503 with Retry-After | yes |
| some records are invalid | OK with `partial_success` | 200 with `partial_success` | no |
| JSON with only unknown fields | | 200 with a warning in `partial_success` | no |
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, TypeAlias

import grpc
import grpc.aio
import msgspec
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from google.rpc.error_details_pb2 import RetryInfo
from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2
from prometheus_client import CollectorRegistry, Counter

from cluster.pipeline import ClientRequest
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import WRITE
from cluster.pipeline.rest import RestDispatcher
from cluster.replica import Overloaded, ReplicaError
from net.http import Request, Response
from net.http.content_encoding import WINDOW_BITS, InvalidEncoding, decompress_in_steps
from services.telemetry.api.otlp_json import JSON_BYTES_MAX, json_to_protobuf, message_to_json
from services.telemetry.records.wire import InvalidPayload, PayloadTooLarge

Ingest: TypeAlias = Callable[[bytes], Awaitable[tuple[int, str]]]
"""Stores an encoded export request, and returns the number of rejected records and the reason. Raises InvalidPayload,
DecodeError or ReplicaError."""

REQUEST_BYTES_MAX = 16 << 20
"""Maximum size of a request, both before and after decompression."""
ACTIVE_BYTES_MAX = 64 << 20
"""Maximum total size of the decompressed requests in progress."""
RETRY_AFTER_S = 1
PROMETHEUS_PREFIX = "/api/v1/otlp"
"""The path under which Prometheus receives OTLP."""
PROTOBUF = "application/x-protobuf"
JSON = "application/json"
SERVICES: dict[str, ServiceDescriptor] = {
    "traces": trace_service_pb2.DESCRIPTOR.services_by_name["TraceService"],
    "logs": logs_service_pb2.DESCRIPTOR.services_by_name["LogsService"],
    "metrics": metrics_service_pb2.DESCRIPTOR.services_by_name["MetricsService"],
}

_ERRORS = (InvalidPayload, DecodeError, ReplicaError)


class _Failure(NamedTuple):
    outcome: str
    code: grpc.StatusCode
    http_status: int


_INVALID = _Failure("invalid", grpc.StatusCode.INVALID_ARGUMENT, 400)
_UNSUPPORTED = _Failure("invalid", grpc.StatusCode.INVALID_ARGUMENT, 415)
_TOO_LARGE = _Failure("too_large", grpc.StatusCode.RESOURCE_EXHAUSTED, 413)
_UNAVAILABLE = _Failure("unavailable", grpc.StatusCode.UNAVAILABLE, 503)


class _UnsupportedMedia(InvalidPayload):
    """A request has an unknown content type or encoding."""


class OtlpReceiver:
    """Passes export requests to the store of their signal."""

    def __init__(self, stores: Mapping[str, Ingest], registry: CollectorRegistry) -> None:
        """Creates the receiver. `stores` maps each signal name (`traces`, `logs`, `metrics`) to its store."""
        self._stores = stores
        self._active_bytes = 0
        self.export_count = 0
        self._requests = Counter(
            "orrery_telemetry_otlp_requests",
            "OTLP export requests, by outcome: ok, partial, invalid, too_large or unavailable.",
            ("signal", "outcome"),
            registry=registry,
        )
        self._rejected = Counter(
            "orrery_telemetry_otlp_rejected_records",
            "Spans, log records and data points that were rejected in a partial success.",
            ("signal",),
            registry=registry,
        )

    def register(self, server: grpc.aio.Server) -> None:
        for signal in self._stores:
            export: grpc.RpcMethodHandler[bytes, bytes]
            export = grpc.unary_unary_rpc_method_handler(partial(self._export_grpc, signal))
            server.add_generic_rpc_handlers(
                (grpc.method_handlers_generic_handler(SERVICES[signal].full_name, {"Export": export}),)
            )

    def add_routes(self, rest: RestDispatcher) -> None:
        otlp = rest.protocol.pipeline.protocol("otlp")
        for signal in self._stores:
            name = f"{SERVICES[signal].name}/Export"
            for prefix in ("", PROMETHEUS_PREFIX):
                rest.add(f"POST {prefix}/v1/{signal}", name, partial(self._export_http, signal), WRITE, protocol=otlp)

    async def _export_grpc(self, signal: str, payload: bytes, context: Any) -> bytes:
        try:
            with self._memory_reservation() as reserve:
                reserve(len(payload))
                return (await self._export(signal, bytes(payload), context.client_request)).SerializeToString()
        except _ERRORS as error:
            failure, status = self._record_failure(signal, error)
        await context.abort(failure.code, status.message, [("grpc-status-details-bin", status.SerializeToString())])
        raise AssertionError("abort raises")

    async def _export_http(self, signal: str, request: HttpRequest) -> Response:
        media_type = request.http.headers.get("content-type", "").partition(";")[0].strip().lower()
        is_json = media_type == JSON
        try:
            if media_type not in (PROTOBUF, JSON):
                raise _UnsupportedMedia(f"the Content-Type must be {PROTOBUF} or {JSON}")
            with self._memory_reservation() as reserve:
                payload = await _read_body(request.http, JSON_BYTES_MAX if is_json else REQUEST_BYTES_MAX, reserve)
                warning = ""
                if is_json:
                    reserve(3 * len(payload))  # The parsed document is several times larger than its text.
                    payload, warning = await json_to_protobuf(payload, SERVICES[signal].methods[0].input_type)
                result = await self._export(signal, payload, request, warning)
        except _ERRORS as error:
            failure, status = self._record_failure(signal, error)
            headers = [("retry-after", str(RETRY_AFTER_S))] if failure is _UNAVAILABLE else []
            status.ClearField("details")
            request.set_error(failure.code.name, status.message)
            return _http_response(failure.http_status, status, headers, is_json=is_json)
        return _http_response(200, result, [], is_json=is_json)

    async def _export(self, signal: str, payload: bytes, request: ClientRequest | None, warning: str = "") -> Message:
        self.export_count += 1
        rejected, reason = await self._stores[signal](payload)
        response: Any = GetMessageClass(SERVICES[signal].methods[0].output_type)()
        if rejected or reason or warning:
            # Field 1 is the count, which has a different name for each signal.
            setattr(response.partial_success, response.partial_success.DESCRIPTOR.fields_by_number[1].name, rejected)
            response.partial_success.error_message = reason or warning
            self._rejected.labels(signal).inc(rejected)
        if rejected and request is not None:
            request.set_error("rejected_records", reason)
        self._requests.labels(signal, "partial" if rejected else "ok").inc()
        return response  # type: ignore[no-any-return]

    @contextmanager
    def _memory_reservation(self) -> Iterator[Callable[[int], None]]:
        """Yields a function that reserves bytes of memory until the `with` block ends, or raises Overloaded."""
        reserved = 0

        def reserve(size: int) -> None:
            nonlocal reserved
            if self._active_bytes + size > ACTIVE_BYTES_MAX:
                raise Overloaded("too many export requests are in progress")
            self._active_bytes += size
            reserved += size

        try:
            yield reserve
        finally:
            self._active_bytes -= reserved

    def _record_failure(self, signal: str, error: Exception) -> tuple[_Failure, Any]:
        """Counts a failed export. Returns its classification and a `google.rpc.Status`."""
        if isinstance(error, ReplicaError):
            failure = _UNAVAILABLE
        elif isinstance(error, PayloadTooLarge):
            failure = _TOO_LARGE
        else:
            failure = _UNSUPPORTED if isinstance(error, _UnsupportedMedia) else _INVALID
        self._requests.labels(signal, failure.outcome).inc()
        status = Status(code=failure.code.value[0], message=str(error) or type(error).__name__)
        if failure is _UNAVAILABLE:
            status.details.add().Pack(RetryInfo(retry_delay=Duration(seconds=RETRY_AFTER_S)))
        return failure, status


def _http_response(status: int, message: Message, headers: list[tuple[str, str]], *, is_json: bool) -> Response:
    if is_json:
        return Response(status, msgspec.json.encode(message_to_json(message)), JSON, headers)
    return Response(status, message.SerializeToString(), PROTOBUF, headers)


async def _read_body(request: Request, bytes_max: int, reserve: Callable[[int], None]) -> bytes:
    """Returns the decompressed body. It stops decompressing as soon as the output exceeds `bytes_max`."""
    body = request.body
    encoding = request.headers.get("content-encoding", "").strip().lower()
    too_large = f"the request exceeds {bytes_max} bytes; send smaller batches"
    if encoding not in ("", "identity", *WINDOW_BITS):
        raise _UnsupportedMedia("the Content-Encoding must be gzip, deflate or identity")
    if len(body) > bytes_max:
        raise PayloadTooLarge(too_large)
    reserve(len(body))
    if encoding not in WINDOW_BITS or not body:
        return body
    parts = list[bytes]()
    size = 0
    try:
        for part in decompress_in_steps(body, encoding):
            size += len(part)
            if size > bytes_max:
                raise PayloadTooLarge(too_large)
            reserve(len(part))
            parts.append(part)
            await asyncio.sleep(0)
    except InvalidEncoding as error:
        raise InvalidPayload(str(error)) from None
    return b"".join(parts)
