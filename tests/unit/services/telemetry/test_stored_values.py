"""Every release must open the stored values of earlier releases.

`stored_values_v1.json` has the keys and values of each store in format version 1, in hexadecimal. Never regenerate it.
If a test fails, restore compatibility. Record a new format version in an additional file.
"""

import json
import math
from pathlib import Path

import numpy as np
import pytest

from cluster.pb.orrery.telemetry.v1 import telemetry_pb2 as pb
from services.telemetry.records.state import Segment, StoreTotals
from services.telemetry.tsdb import state as tsdb
from services.telemetry.tsdb.runs import STALE
from services.telemetry.tsdb.writer import SampleBatch
from storage.engine import WriteBatch
from tests.unit.services.telemetry.records.local_stores import MS, NOW_NS, local_stores, span
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store, series

RECORDED = {
    store: [(bytes.fromhex(key), bytes.fromhex(value)) for key, value in records.items()]
    for store, records in json.loads(Path(__file__).with_name("stored_values_v1.json").read_text()).items()
}
PAGE_VALUES = {
    "constant": [5.0, 5.0, 5.0],
    "integer": [1.0, 4.0, -2.0],
    "e2": [0.25, 0.5, 1.01],
    "e3": [0.001, 0.002, 0.5],
    "e6": [1e-6, 2e-6, 0.5],
    "e9": [1e-9, 2e-9, 0.5],
    "xor": [math.pi, -math.inf, STALE],
}
"""The values in the recorded page: one series for each value encoding."""


def load(machine, store):
    batch = WriteBatch()
    batch.operations.extend(record for record in RECORDED[store] if record[0] < b"\xff")
    machine.state.engine.write(batch)
    machine.state = type(machine.state)(machine.state.engine)


def samples(offsets_ms, values):
    return list(zip([NOW_MS + each for each in offsets_ms], np.array(values).view(np.int64).tolist(), strict=True))


@pytest.mark.parametrize(
    ("store", "prefixes"), [("traces", b"bchpst"), ("logs", b"bchpst"), ("metrics", b"abdghimprst")]
)
def test_every_kind_of_record_is_recorded(store, prefixes):
    assert {key[0] for key, _ in RECORDED[store]} == {*prefixes, 0xFF}


async def test_span_and_log_batches():
    async with local_stores() as stores:
        for name, machine in stores.machines.items():
            load(machine, name)
        # The first batch of each store is in a segment, so this query also reads the recorded Bloom filters.
        trace = await stores.api.get_trace(pb.GetTraceRequest(trace_id="7"))
        assert [(s.service, s.name, s.status, s.start_ns, s.duration_ns, dict(s.attributes)) for s in trace.spans] == [
            ("web", "GET /", "unset", NOW_NS, 40 * MS, {}),
            ("db", "query", "error", NOW_NS + 2 * MS, 30 * MS, {"rows": "3"}),
        ]
        root, child = trace.spans
        assert (root.kind, child.parent_span_id, child.scope) == ("server", root.span_id, "library")
        assert trace.resources[child.resource].attributes["host.name"] == "db-host"
        assert [(each.span_id, dict(each.attributes)) for each in trace.logs] == [(child.span_id, {"table": "orders"})]
        logs = (await stores.api.search_logs(pb.SearchLogsRequest())).logs
        assert [(each.service, each.severity, each.body, each.time_ns) for each in logs] == [
            ("db", "warn", "slow query", NOW_NS),
            ("web", "info", "started", NOW_NS),
        ]
        state = stores.machines["traces"].state
        assert state.segment(0) == Segment(1, 2, NOW_NS, NOW_NS, [("web", "GET /", 2)])
        await stores.add_spans("web", span(7, 3))
        assert len((await stores.api.get_trace(pb.GetTraceRequest(trace_id="7"))).spans) == 3
        stores.clock.now_s += 10**8
        await stores.traces.apply_retention()
        assert state.totals() == StoreTotals(4, 4, 1, 1, 4, 0, 0, 0)


async def test_manifest_series_pages_and_head():
    async with local_store() as store:
        load(store.machine, "metrics")
        state = store.state
        counter = series("requests_total")
        assert state.manifest == tsdb.Manifest(next_id=9, epoch=0, frozen_index=0, sealed_ms=NOW_MS, pending_block=0)
        expected = {series("x", encoding=name): samples((0, 15_000, 30_007), v) for name, v in PAGE_VALUES.items()}
        assert state.series.labels == dict(enumerate([*expected, counter], 1))
        expected[series("x", encoding="constant")] += samples([45_000], [6.0])
        assert await store.read_bits() == expected | {counter: samples([0], [2.0])}
        (block,) = state.blocks
        assert (block.start_ms, block.end_ms, block.series, block.samples) == (NOW_MS, NOW_MS + 30_007, 7, 21)
        assert state.active == set(range(1, 9))
        assert state.descriptions == {"x": [("gauge", "Help.", "bytes")]}
        assert state.targets == [tsdb.TargetStatus((("job", "web"),), "http://web/metrics", "refused")]
        await store.write(SampleBatch([counter], np.array([NOW_MS + 1]), np.array([3.0]), (), np.array([True])))
        assert (await store.read())[counter] == [2.0, 5.0]
