"""An HTTP client that writes and reads test records through the service's public APIs.

A record has a key and an integer value, and belongs to a group: a trace for spans and logs, and a series for metrics.
"""

import asyncio
from hashlib import blake2b
from typing import Any, Literal, NamedTuple, TypeAlias
from urllib.parse import urlencode

import msgspec
from cramjam import snappy
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.metrics.v1.metrics_pb2 import AGGREGATION_TEMPORALITY_DELTA
from opentelemetry.proto.resource.v1.resource_pb2 import Resource

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2
from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpClient, parse_url
from runtime import Net

Kind: TypeAlias = Literal["span", "log", "sample", "delta"]
KINDS: tuple[Kind, ...] = ("span", "log", "sample", "delta")
"""The kinds of record that clients write. A `sample` is sent by remote write. A `delta` is an OTLP increment of 1, and
its value is the running total.
"""
METRICS = {"sample": "orrery_test_sample", "delta": "orrery_test_delta_total"}
REQUEST_TIMEOUT_S = 3.0
"""The request timeout in seconds. It exceeds the read barrier timeout, so clients also see stale results."""
PAGE_RECORDS = 200
_CHUNK_BYTES = 64 << 10
_RETRYABLE_STATUSES = (408, 429, 503, 504)


class Record(NamedTuple):
    """A span, a log record or a sample, identified by `kind`, `group` and `time_ms`."""

    kind: Kind
    group: str
    time_ms: int
    value: int

    @property
    def key(self) -> str:
        return f"{self.kind}/{self.group}/{self.time_ms}"


class Unavailable(Exception):
    """A write was not acknowledged, or a read has no result that is guaranteed to be current."""


class TelemetryClient:
    """A simulated telemetry client. Methods raise Unavailable, or GuaranteeViolation on an unexpected status."""

    def __init__(self, net: Net, run: str) -> None:
        """Creates a client that uses `run` as the service name and the `job` label of all its records."""
        self._http = HttpClient(net)
        self._run = run
        self._resource = Resource(attributes=[_string_attribute("service.name", run)])

    def close(self) -> None:
        self._http.close()

    async def write(self, address: str, record: Record) -> None:
        """Writes a record, and waits until the server has acknowledged it."""
        path, body = self._encode_write_request(record)
        status, response = await self._request(address, path, body)
        if status == 400 or (status == 200 and response):
            raise Unavailable(f"the record was rejected: {response[:200]!r}")
        _require_success(address, path, status, response)

    async def read_trace_or_series(self, address: str, kind: Kind, group: str, until_ms: int) -> list[Record]:
        """Returns the records of the trace or series that `group` names. `until_ms` bounds the time of samples."""
        if kind == "span":
            return await self._read_trace(address, self._trace_id(group).hex())
        if kind == "log":
            return await self._read_logs(address, trace_id=self._trace_id(group).hex())
        return await self._read_samples(address, kind, f',group="{group}"', until_ms)

    async def read_all(self, address: str, kind: Kind, until_ms: int) -> list[Record]:
        """Returns all records of `kind` that this simulation run wrote. `until_ms` must be after the last one."""
        if kind == "span":
            summaries = await self._search_all_pages(address, "traces", service=self._run)
            trace_ids = dict.fromkeys(summary["trace_id"] for summary in summaries)
            return [record for trace_id in trace_ids for record in await self._read_trace(address, trace_id)]
        if kind == "log":
            return await self._read_logs(address, service=self._run)
        return await self._read_samples(address, kind, "", until_ms)

    def _trace_id(self, group: str) -> bytes:
        return blake2b(f"{self._run}/{group}".encode(), digest_size=16).digest()

    def _encode_write_request(self, record: Record) -> tuple[str, bytes]:
        trace_id = self._trace_id(record.group)
        time_ns = record.time_ms * 1_000_000
        attributes = [_string_attribute("group", record.group), _string_attribute("value", str(record.value))]
        if record.kind == "span":
            traces = ExportTraceServiceRequest()
            traces.resource_spans.add(resource=self._resource).scope_spans.add().spans.add(
                trace_id=trace_id,
                span_id=record.time_ms.to_bytes(8, "big"),
                name="write",
                start_time_unix_nano=time_ns,
                end_time_unix_nano=time_ns + 1,
                attributes=attributes,
            )
            return "/v1/traces", traces.SerializeToString()
        if record.kind == "log":
            logs = ExportLogsServiceRequest()
            logs.resource_logs.add(resource=self._resource).scope_logs.add().log_records.add(
                trace_id=trace_id, time_unix_nano=time_ns, body=AnyValue(string_value="write"), attributes=attributes
            )
            return "/v1/logs", logs.SerializeToString()
        if record.kind == "delta":
            metrics = ExportMetricsServiceRequest()
            scope = metrics.resource_metrics.add(resource=self._resource).scope_metrics.add()
            total = scope.metrics.add(name=METRICS["delta"]).sum
            total.aggregation_temporality = AGGREGATION_TEMPORALITY_DELTA
            total.is_monotonic = True
            total.data_points.add(time_unix_nano=time_ns, as_int=1, attributes=attributes[:1])
            return "/v1/metrics", metrics.SerializeToString()
        series = remote_write_pb2.TimeSeries()
        for name, value in (("__name__", METRICS["sample"]), ("group", record.group), ("job", self._run)):
            series.labels.add(name=name, value=value)
        series.samples.add(value=record.value, timestamp=record.time_ms)
        request = remote_write_pb2.WriteRequest(timeseries=[series.SerializeToString()])
        return "/api/v1/write", bytes(snappy.compress_raw(request.SerializeToString()))

    async def _read_trace(self, address: str, trace_id: str) -> list[Record]:
        trace = await self._get(address, f"/v1/telemetry/traces/{trace_id}", may_be_missing=True)
        return [_parse_record("span", span["start_ns"], span["attributes"]) for span in trace.get("spans", ())]

    async def _read_logs(self, address: str, **filters: str) -> list[Record]:
        logs = await self._search_all_pages(address, "logs", **filters)
        return [_parse_record("log", log["time_ns"], log["attributes"]) for log in logs]

    async def _read_samples(self, address: str, kind: Kind, matchers: str, until_ms: int) -> list[Record]:
        query = {"query": f'{METRICS[kind]}{{job="{self._run}"{matchers}}}[7d]', "time": until_ms // 1000 + 1}
        response = await self._get(address, f"/api/v1/query?{urlencode(query)}")
        records = []
        for series in response["data"]["result"]:
            group = series["metric"]["group"]
            records += [Record(kind, group, round(time_s * 1000), int(value)) for time_s, value in series["values"]]
        return records

    async def _search_all_pages(self, address: str, signal: str, **filters: str) -> list[Any]:
        results = []
        cursor = "0"
        while True:
            query = urlencode({**filters, "after": cursor, "limit": PAGE_RECORDS})
            page = await self._get(address, f"/v1/telemetry/{signal}?{query}")
            results += page[signal]
            if len(page[signal]) < PAGE_RECORDS:
                return results
            cursor = page["cursor"]

    async def _get(self, address: str, target: str, *, may_be_missing: bool = False) -> Any:
        status, body = await self._request(address, target, b"")
        if status == 404 and may_be_missing:
            return {}
        _require_success(address, target, status, body)
        response = msgspec.json.decode(body)
        if warnings := response.get("warnings"):
            raise Unavailable(warnings[0])
        return response

    async def _request(self, address: str, target: str, body: bytes) -> tuple[int, bytes]:
        url = parse_url(f"http://{address}{target}")
        response = bytearray()
        headers = [("host", url.authority)]
        if body:
            headers.append(("content-type", "application/x-protobuf"))
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                async with await self._http.request("POST" if body else "GET", url, headers, body) as reply:
                    while chunk := await reply.stream.read(_CHUNK_BYTES):
                        response += chunk
        except OSError as error:
            raise Unavailable(repr(error)) from error
        if reply.status in _RETRYABLE_STATUSES:
            raise Unavailable(f"status {reply.status}")
        return reply.status, bytes(response)


def _string_attribute(key: str, value: str) -> KeyValue:
    return KeyValue(key=key, value=AnyValue(string_value=value))


def _parse_record(kind: Kind, time_ns: str, attributes: dict[str, str]) -> Record:
    return Record(kind, attributes["group"], int(time_ns) // 1_000_000, int(attributes["value"]))


def _require_success(address: str, target: str, status: int, body: bytes) -> None:
    if status not in (200, 204):
        raise GuaranteeViolation(f"{address} returned status {status} for {target}: {body[:200]!r}")
