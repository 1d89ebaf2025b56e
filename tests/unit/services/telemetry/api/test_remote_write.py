"""Remote write: the fast path agrees with a full parse, and bad requests get the protocol's errors."""

import random
import struct
from collections.abc import Sequence
from contextlib import suppress

import numpy as np
import pytest
from cramjam import snappy
from google.protobuf.message import DecodeError

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2 as pb
from cluster.replica import NoLeader
from net.http import HttpError, Request
from net.http.message import Headers
from services.telemetry.api import remote_write
from services.telemetry.api.remote_write import RemoteWriteApi
from services.telemetry.promql import Engine
from services.telemetry.records.wire import InvalidPayload
from services.telemetry.series import STALE_BITS, Labels, Matcher
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.writer import WriteResult
from tests.unit.cluster.pipeline.standalone import new_dispatcher
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store, series

STALE = struct.unpack("<d", struct.pack("<q", STALE_BITS))[0]


def encode(labels: Labels, *samples: tuple[int, float]) -> bytes:
    return pb.TimeSeries(
        labels=[pb.Label(name=name, value=value) for name, value in labels],
        samples=[pb.Sample(timestamp=time_ms, value=value) for time_ms, value in samples],
    ).SerializeToString()


def compressed(*messages: bytes, metadata: Sequence[pb.MetricMetadata] = ()) -> bytes:
    return bytes(snappy.compress_raw(pb.WriteRequest(timeseries=messages, metadata=metadata).SerializeToString()))


async def post(api: RemoteWriteApi, body: bytes, *headers: tuple[str, str]) -> int:
    try:
        return (await api.write(Request("POST", "/api/v1/write", Headers(headers), body, "1.1"))).status
    except HttpError as error:
        return error.status


async def test_samples_stale_markers_and_metadata_are_stored() -> None:
    async with local_store() as store:
        body = compressed(
            encode(series("x"), (NOW_MS, 0)),
            encode(series("y"), (NOW_MS, 0), (NOW_MS + 1, STALE)),
            encode(series("x"), (NOW_MS + 1, STALE)),
            metadata=[pb.MetricMetadata(type=1, metric_family_name="x", help="Help.")],
        )
        assert await post(RemoteWriteApi(store), body) == 204
        expected = [(NOW_MS, 0), (NOW_MS + 1, STALE_BITS)]
        assert await store.read_bits() == {series("x"): expected, series("y"): expected}
        assert await store.metadata() == {"x": [("counter", "Help.", "")]}
        assert store.counters.rejected_samples == {}


async def test_request_that_takes_several_steps_is_stored_completely() -> None:
    expected = {series("x", a=str(number), b="b" * 200): [number] for number in range(2500)}
    async with local_store() as store:
        body = compressed(*(encode(labels, (NOW_MS, value)) for labels, (value,) in expected.items()))
        assert await post(RemoteWriteApi(store), body) == 204
        assert await store.read() == expected


async def test_errors() -> None:
    async with local_store() as store:
        api = RemoteWriteApi(store)
        body = compressed(encode(series("x"), (NOW_MS, 1)))
        version_2 = ("content-type", "application/x-protobuf;proto=io.prometheus.write.v2.Request")
        assert await post(api, body, version_2) == 415
        assert await post(api, body, ("content-encoding", "zstd")) == 415
        assert await post(api, b"\xff\xff\xff\xff\x07") == 413
        assert await post(api, compressed(*[b""] * 500_001)) == 413
        assert await post(api, compressed(b"\x2a\x00" * 600_000)) == 413
        for malformed in body[:-3], b"\xff" * 12, compressed(b"\x0a\x7f"), compressed(encode((), (NOW_MS, 1))):
            assert await post(api, malformed) == 400
        store.local.fail_next(NoLeader("no leader"))
        assert await post(api, body) == 503
        assert await store.read() == {}
        assert await post(api, compressed(encode(series("x"), (1, 1), (NOW_MS, 2)))) == 400
        assert await store.read() == {series("x"): [2]}


async def test_fast_path_agrees_with_a_full_parse_of_mutated_messages() -> None:
    pick = random.Random(1)
    async with local_store() as store:
        api = RemoteWriteApi(store)
        parsed = 0
        for _ in range(1500):
            messages = []
            for _ in range(3):
                samples = [(pick.choice([NOW_MS, NOW_MS, 5, -1]), pick.choice([0, -0.0, 1.5])) for _ in range(2)]
                message = bytearray(encode(series("x", a=pick.choice("bc")), *samples[: pick.choice([0, 1, 1, 1, 2])]))
                if pick.random() < 0.3:
                    message[pick.randrange(len(message))] = pick.choice([0x07, 0x09, 0x10, 0x12, pick.randrange(256)])
                messages.append(bytes(message))
            data = pb.WriteRequest(timeseries=messages).SerializeToString()
            try:
                expected = [
                    (make_labels((x.name, x.value) for x in each.labels), s.timestamp, struct.pack("<d", s.value))
                    for each in map(pb.TimeSeries.FromString, messages)
                    for s in each.samples
                ]
            except DecodeError:
                with pytest.raises(DecodeError):
                    await api.parse(data, WriteResult())
                continue
            batch = await api.parse(data, WriteResult())
            samples = zip(batch.labels, batch.times_ms.tolist(), map(np.float64.tobytes, batch.values), strict=True)
            assert [each for at, each in enumerate(samples) if at not in batch.histograms] == expected
            parsed += 1
        assert parsed > 500
        assert series("x", a="b") in api._cache.values()


async def test_large_request_is_split_between_fields(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"UNSPLIT_BYTES_MAX": 100, "SERIES_PER_STEP": 7, "REQUEST_SAMPLES_MAX": 100}.items():
        monkeypatch.setattr(remote_write, name, value)
    expected = {series("x", a=str(number)): [number] for number in range(30)}
    body = compressed(*(encode(labels, (NOW_MS, value)) for labels, (value,) in expected.items()))
    async with local_store() as store:
        assert await post(RemoteWriteApi(store), body) == 204
        assert await store.read() == expected
        assert await post(RemoteWriteApi(store), bytes(snappy.compress_raw(b"\x1a\x00" * 30_000))) == 413
        assert await post(RemoteWriteApi(store), bytes(snappy.compress_raw(b"\xff" * 200))) == 400


SPANS = [pb.BucketSpan(offset=1, length=2), pb.BucketSpan(offset=1, length=1)]
HISTOGRAMS = [
    pb.Histogram(count_int=7, zero_count_int=1, positive_spans=SPANS, positive_deltas=[3, -2, 1], timestamp=NOW_MS),
    pb.Histogram(count_float=1.5, negative_spans=SPANS, negative_counts=[1, 0, 0.5], timestamp=NOW_MS + 1),
    pb.Histogram(sum=STALE, timestamp=NOW_MS + 2),
]
EXEMPLAR = pb.Exemplar(labels=[pb.Label(name="trace_id", value="a")], value=2, timestamp=NOW_MS)


def attached(name: str, **fields: object) -> bytes:
    return encode(series(name)) + pb.TimeSeries(**fields).SerializeToString()


async def test_native_histograms_and_exemplars_are_stored() -> None:
    messages = [attached("h", histograms=HISTOGRAMS), attached("x", exemplars=[EXEMPLAR])]
    async with local_store() as store:
        assert await post(RemoteWriteApi(store), compressed(*messages, encode(series("x"), (NOW_MS, 1)))) == 204
        (found,) = (await Engine(store, store).range("h", NOW_MS, NOW_MS + 2, 1)).value.series
        assert [np.array(each.buckets()).T.tolist() for _, each in found.histograms] == [
            [[0, 0, 1], [1, 2, 3], [2, 4, 1], [8, 16, 2]],
            [[-16, -8, 0.5], [-2, -1, 1]],
        ]
        exemplars, _ = await store.select_exemplars([[Matcher("__name__", "=", "x")]], 0, NOW_MS)
        assert exemplars == {series("x"): [(NOW_MS, 2, (("trace_id", "a"),))]}
        assert store.dropped() == {}


async def test_rejected_items_and_whole_requests_are_counted_with_their_reasons() -> None:
    invalid = [pb.Histogram(schema=-53), pb.Histogram(positive_spans=SPANS), pb.Histogram(count_float=-1)]
    requests = [
        (compressed(attached("h", histograms=invalid, exemplars=[EXEMPLAR])), "snappy", 400),
        (b"\x01", "snappy", 400),
        (b"", "zstd", 415),
        (b"\xff\xff\xff\xff\x07", "snappy", 413),
    ]
    async with local_store() as store:
        router = new_dispatcher("prometheus")
        router.protocol.pipeline.install(store.drops)
        RemoteWriteApi(store).add_routes(router)
        for body, encoding, status in requests:
            request = Request("POST", "/api/v1/write", Headers([("content-encoding", encoding)]), body, "1.1")
            assert (await router(request)).status == status
        assert store.dropped() == {
            ("samples", "invalid_point"): 3,
            ("exemplars", "unknown_series"): 1,
            **{("remote_write_requests", each): 1 for each in ("invalid", "unsupported_media_type", "too_large")},
        }
        assert "custom buckets" in store.drops.entries["samples", "invalid_point"].last_message
        assert "must be snappy" in store.drops.entries["remote_write_requests", "unsupported_media_type"].last_message


async def test_mutated_histograms_are_rejected_or_can_be_queried() -> None:
    pick = random.Random(1)
    original = attached("h", histograms=HISTOGRAMS[:2], exemplars=[EXEMPLAR])
    async with local_store() as store:
        api = RemoteWriteApi(store)
        invalid = WriteResult()
        for number in range(300):
            message = bytearray(original.replace(b"\x01h", b"\x01%c" % (ord("A") + number % 50)))
            message[pick.randrange(15, len(message))] = pick.randrange(256)
            with suppress(DecodeError, InvalidPayload):
                await store.write(
                    await api.parse(pb.WriteRequest(timeseries=[bytes(message)]).SerializeToString(), invalid)
                )
        query = 'histogram_quantile(0.9, sum({__name__=~"."}) * 2)'
        assert (await Engine(store, store).instant(query, NOW_MS + 1)).value.samples
        assert invalid.rejected["invalid_point"] > 5


@pytest.mark.parametrize("limit", ["REQUEST_HISTOGRAMS_MAX", "REQUEST_BUCKETS_MAX"])
async def test_too_many_histograms_or_buckets(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(remote_write, limit, 2)
    async with local_store() as store:
        assert await post(RemoteWriteApi(store), compressed(attached("h", histograms=HISTOGRAMS))) == 413
        assert await store.read() == {}
