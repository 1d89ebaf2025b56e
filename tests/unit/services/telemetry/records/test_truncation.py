"""Oversized spans, log records and resources are truncated instead of dropped."""

import random
from contextlib import suppress

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.resource.v1.resource_pb2 import Resource
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from services.telemetry.records import decoding
from services.telemetry.records.decoding import (
    ELEMENTS_MAX,
    ORIGIN_BYTES_MAX,
    RECORD_BYTES_MAX,
    LogDecoder,
    SpanDecoder,
)
from services.telemetry.records.truncation import TRUNCATED_ATTRIBUTE
from services.telemetry.records.values import format_attributes
from services.telemetry.records.wire import InvalidPayload
from tests.unit.services.telemetry.records.local_stores import (
    attributes,
    local_stores,
    log,
    log_request,
    span,
    span_request,
)

MARKER = "...[truncated]"


async def only_chunk(kind, payload):
    decoder = kind(payload, 0)
    await decoder.decode()
    (chunk,) = decoder.chunks
    assert len(chunk.data) <= RECORD_BYTES_MAX
    return chunk


@pytest.mark.parametrize("character", "aé€😀")
async def test_only_the_longest_values_are_cut_after_a_whole_character(character):
    long = character * 300_000
    tags = {"small": "x" * 1000}
    holders = [{"attributes": attributes({"long": long})}]
    original = span(1, tags=tags | {"long": long}, events=holders, links=holders)
    stored = Span.FromString((await only_chunk(SpanDecoder, span_request("web", original))).data)
    record = LogRecord.FromString(
        (await only_chunk(LogDecoder, log_request("web", log(long, tags={"long": long})))).data
    )
    values = [format_attributes(each.attributes)["long"] for each in (stored, *stored.events, *stored.links, record)]
    for value in (*values, record.body.string_value):
        assert (value.endswith(MARKER), set(value.removesuffix(MARKER))) == (True, {character})
        assert len(value.encode()) > RECORD_BYTES_MAX // 4
    expected = tags | {"long": values[0], TRUNCATED_ATTRIBUTE: str(original.ByteSize())}
    assert format_attributes(stored.attributes) == expected


async def test_the_longest_lists_are_cut():
    original = span(1, tags={"last": "kept"}, events=[{}] * 5000, dropped_events_count=1)
    original.attributes.insert(0, type(original.attributes[0])(key="embedding"))
    original.attributes[0].value.array_value.MergeFromString(b"\n\x02\x18\x01" * 5000)
    stored = Span.FromString((await only_chunk(SpanDecoder, span_request("web", original))).data)
    assert 0 < len(stored.events) == len(stored.attributes[0].value.array_value.values) < ELEMENTS_MAX / 2
    assert stored.dropped_events_count == 5001 - len(stored.events)
    assert [each.key for each in stored.attributes] == ["embedding", "last", TRUNCATED_ATTRIBUTE]


async def test_truncated_spans_and_resources_are_stored_and_counted():
    large = attributes({"command": "x" * 100_000, "service.name": "web"})
    scopes = [{"scope": {"attributes": large}, "spans": [span(1, tags={"prompt": b"x" * 300_000})]}]
    request = ExportTraceServiceRequest(resource_spans=[{"resource": {"attributes": large}, "scope_spans": scopes}])
    resource = (await only_chunk(SpanDecoder, request.SerializeToString())).origin.resource
    assert len(resource) <= ORIGIN_BYTES_MAX
    assert format_attributes(Resource.FromString(resource).attributes)["command"].endswith(MARKER)
    async with local_stores() as stores:
        assert await stores.traces.ingest_otlp(request.SerializeToString()) == (0, "")
        assert len((await stores.get("/api/traces?service=web"))[1]["data"][0]["spans"]) == 1
        for kind in ("record", "resource", "scope"):
            labels = {"signal": "traces", "kind": kind}
            assert stores.registry.get_sample_value("orrery_telemetry_truncated_messages_total", labels) == 1


async def test_mutated_oversized_spans_fit_or_are_invalid(monkeypatch):
    monkeypatch.setattr(decoding, "RECORD_BYTES_MAX", 1000)
    monkeypatch.setattr(decoding, "_ELEMENT_COUNT_THRESHOLD_BYTES", 0)
    events = [{"name": "e", "attributes": attributes({"a": 1, "b": "é" * 9})}] * 40
    sample = span_request("web", span(1, tags={"a": "x" * 400}, events=events))
    pick = random.Random(1)
    stored = 0
    for _ in range(200):
        payload = bytearray(sample)
        payload[pick.randrange(len(payload))] = pick.randrange(256)
        decoder = SpanDecoder(bytes(payload), 0)
        with suppress(InvalidPayload):
            await decoder.decode()
            assert all(len(chunk.data) <= 1000 for chunk in decoder.chunks)
            stored += len(decoder.chunks)
    assert 20 < stored < 200
