"""The store against a model, with failures at every step of sealing; and its limits and retention."""

import asyncio
import random
import re
from contextlib import suppress
from typing import Any

import numpy as np
import pytest

from cluster.replica import CommandRefused, LocalReplica, Overloaded, ProposalTimeout
from cluster.replica.record_machine import in_memory_state_machine
from services.telemetry.series import STALE_BITS, Labels, Matcher
from services.telemetry.tsdb import commands, head, index, maintenance, reader, writer
from services.telemetry.tsdb.commands import BeginBlock, DeleteBlocks, PutBlockPages
from services.telemetry.tsdb.index import LabelIndex
from services.telemetry.tsdb.state import DIRECTORY, TsdbState, record_key
from services.telemetry.tsdb.writer import SampleBatch
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, LocalStore, local_store, series

DAY_MS = 86_400_000
SERIES = [series(name, a=a, b=b) for name in ("x", "y", "z") for a in ("", "1", "2") for b in ("", "p", "pq")]


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a few samples span several parts, runs, pages, commands and slices."""
    monkeypatch.setattr(maintenance, "PAGE_SERIES_MAX", 4)
    monkeypatch.setattr(maintenance, "PAGE_SAMPLES_MAX", 24)
    monkeypatch.setattr(maintenance, "COMMAND_BYTES", 400)
    monkeypatch.setattr(reader, "SLICE_SERIES_MAX", 12)
    monkeypatch.setattr(reader, "BLOCK_SERIES", 4)
    monkeypatch.setattr(reader, "PAGES_PER_STEP", 2)
    monkeypatch.setattr(index, "REMOVALS_PER_STEP", 3)
    monkeypatch.setattr(commands, "REMOVALS_PER_STEP", 3)
    monkeypatch.setattr("services.telemetry.tsdb.state.SCAN_RECORDS_MAX", 3)
    monkeypatch.setattr(head, "RUN_SAMPLES_MAX", 40)
    monkeypatch.setattr(writer, "PART_LABEL_BYTES", 100)


def derived(state: TsdbState) -> object:
    """Returns the in-memory structures that commands depend on."""
    heads = [(each.ids, each.size) for each in (state.head, state.frozen)]
    counts = (state.active, state.active_by_metric, state.totals, state.descriptions)
    return state.manifest, vars(state.series), state.blocks, state.batch_indexes, heads, counts


def matches(labels: Labels, matcher: Matcher) -> bool:
    value = dict(labels).get(matcher.name, "")
    is_match = re.fullmatch(matcher.value, value) is not None if "~" in matcher.operator else value == matcher.value
    return is_match == matcher.operator.startswith("=")


class Model:
    """Writes random samples, and compares queries with a dict in which the first sample wins."""

    def __init__(self, store: LocalStore, seed: int) -> None:
        self.store = store
        self.random = random.Random(seed)
        self.samples: dict[Labels, dict[int, int]] = {}

    async def write(self, count: int) -> None:
        pick = self.random
        labels = pick.choices(SERIES, [20, *[1] * (len(SERIES) - 1)], k=count)
        times_ms = [NOW_MS - pick.randrange(60) * 1000 for _ in labels]
        bits = [pick.choice([STALE_BITS, 0, 0x4059 << 48, pick.getrandbits(63)]) for _ in labels]
        result = await self.store.write(SampleBatch(labels, np.array(times_ms), np.array(bits).view(np.float64)))
        assert not result.rejected
        for each, time_ms, value in zip(labels, times_ms, bits, strict=True):
            self.samples.setdefault(each, {}).setdefault(time_ms, value)

    async def check(self) -> None:
        pick = self.random
        operators: Any = ("=", "!=", "=~", "!~")
        values = ("", "x", "1", "p", "p.*", ".*", ".+", "1|", "x|z")
        matchers = [
            Matcher(pick.choice(("__name__", "a", "b", "c")), pick.choice(operators), pick.choice(values))
            for _ in range(pick.randrange(3))
        ]
        low, high = sorted(NOW_MS - pick.randrange(60) * 1000 for _ in range(2))
        for query, start_ms, end_ms in ([], -5, 1 << 62), (matchers, low, high):
            expected = {
                labels: found
                for labels, samples in self.samples.items()
                if all(matches(labels, matcher) for matcher in query)
                and (found := sorted(each for each in samples.items() if start_ms <= each[0] <= end_ms))
            }
            assert await self.store.read_bits(query, start_ms, end_ms) == expected
        assert derived(self.store.state) == derived(TsdbState(self.store.state.engine))


async def seal_with_fault(model: Model, step: int, fault: str) -> bool:
    """Seals, and injects a fault after proposal number `step`. Returns whether the seal had that many proposals."""
    store = model.store
    steps = 0
    propose = store.local.propose

    async def propose_with_fault(command: bytes, *, timeout_s: float) -> object:
        nonlocal steps
        result = await propose(command, timeout_s=timeout_s)
        if b"TsdbAppend" in command[:32]:
            return result
        steps += 1
        if steps == step:
            await model.write(10)
            if fault == "restart":
                store.restart()
            elif fault == "snapshot":
                await store.install_snapshot()
            else:
                await store.maintenance.seal_head()
            await model.check()
            if fault == "restart":
                raise ProposalTimeout("the leader crashed")
        return result

    with pytest.MonkeyPatch.context() as patch, suppress(ProposalTimeout, CommandRefused, reader.BlockDeleted):
        patch.setattr(store.local, "propose", propose_with_fault)
        await store.maintenance.seal_head()
    await store.maintain()
    assert not store.state.manifest.frozen_index
    pages = [*store.state.scan(b"p", b"q")]
    assert len(pages) == sum(block.pages for block in store.state.blocks)
    return steps >= step


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["restart", "snapshot", "second leader"])
async def test_fault_at_every_step_of_sealing_loses_nothing(fault: str) -> None:
    for step in range(1, 100):
        async with local_store() as store:
            model = Model(store, 1)
            await model.write(100)
            was_injected = await seal_with_fault(model, step, fault)
            await model.check()
        if not was_injected:
            break
    assert 4 < step < 99


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
async def test_store_matches_the_model_and_replicas_are_identical(seed: int) -> None:
    async with local_store() as store:
        model = Model(store, seed)
        for _ in range(16):
            action = model.random.randrange(6)
            if action == 0:
                fault = model.random.choice(["restart", "snapshot", "second leader"])
                await seal_with_fault(model, model.random.randrange(1, 6), fault)
            elif action == 1:
                await asyncio.gather(store.maintenance.seal_head(), model.check(), store.install_snapshot())
            else:
                await model.write(model.random.randrange(1, 60))
            await model.check()
        other = in_memory_state_machine(TsdbState)
        replica = LocalReplica(other)
        for _, command in store.local.log:
            await replica.propose(command, timeout_s=1)
        assert [*other.snapshot()] == [*store.machine.snapshot()]


async def test_invalid_samples_are_rejected_and_the_rest_are_kept() -> None:
    async with local_store() as store:
        invalid: list[Labels] = [
            (("a", "b"),),
            (("__name__", "x"), ("a", "1"), ("a", "2")),
            series("x", a="é" * 2100),
            series("x", a="\ud800"),
            series("x", **{f"l{number}": "v" for number in range(64)}),
        ]
        times_ms = (NOW_MS - 3_600_001, NOW_MS + 600_001, NOW_MS)
        result = await store.append([*((x, NOW_MS, 1) for x in invalid), *((series("x"), t, 2) for t in times_ms)])
        assert result.rejected == {"invalid_labels": 5, "too_old": 1, "too_new": 1}
        assert await store.read() == {series("x"): [2]}


async def test_series_limits_reject_only_new_series_until_old_ones_become_inactive() -> None:
    async with local_store(active_series_max=3, metric_series_max=2) as store:
        names = [series("x", a="1"), series("x", a="2"), series("x", a="3"), series("y"), series("z")]
        first, second = await asyncio.gather(
            store.append([(each, NOW_MS, 1) for each in names]), store.append([(names[0], NOW_MS + 1, 2)])
        )
        assert (first.rejected, second.rejected) == ({"series_limit": 2}, {})
        assert "tsdb.metric_series_max" in first.message
        assert await store.read() == {names[0]: [1, 2], names[1]: [1], names[3]: [1]}
        for is_rejected in (True, False):
            store.now_ms += 1_800_000
            await store.maintain()
            assert bool((await store.append([(series("z"), store.now_ms, 1)])).rejected) == is_rejected


async def test_churn_deletes_old_series_instead_of_blocking_new_ones() -> None:
    async with local_store(retained_series_max=40) as store:
        for generation in range(30):
            samples = [(series("x", pod=f"{generation}-{number}"), store.now_ms, 1) for number in range(4)]
            assert not (await store.append(samples)).rejected
            store.now_ms += 1_800_000
            await store.maintain()
        assert len(await store.read()) == len(store.state.series.postings["pod"]) == 36
        assert derived(store.state) == derived(TsdbState(store.state.engine))


async def test_write_that_races_with_the_deletion_of_its_series_is_stored() -> None:
    async with local_store() as store:
        await store.append([(series("x"), NOW_MS, 1)])
        await store.maintenance.seal_head()
        store.local.block_requests()
        deletion = asyncio.create_task(store.shard.propose(DeleteBlocks([store.state.blocks[0].id])))
        write = asyncio.create_task(store.append([(series("x"), NOW_MS + 1, 2)]))
        for _ in range(10):
            await asyncio.sleep(0)
        store.local.unblock_requests()
        await asyncio.gather(deletion, write)
        assert await store.read() == {series("x"): [2]}
        assert store.state.series.ids == {series("x"): 2}


async def test_installing_a_snapshot_yields_and_never_exposes_a_partial_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("runtime.pacing.SLICE_US", 10)
    async with local_store() as store:
        await store.append((labels, NOW_MS, 1.0) for labels in SERIES)
        old = store.state
        turns = 0
        installation = asyncio.create_task(store.install_snapshot())
        while not installation.done():
            assert derived(store.state) == derived(old)
            turns += 1
            await asyncio.sleep(0)
        await installation
        assert turns > len(SERIES) // 3
        assert store.state is not old
        assert derived(store.state) == derived(old)


async def test_queries_run_between_the_steps_of_a_deletion() -> None:
    async with local_store() as store:
        await store.append((labels, NOW_MS, 1.0) for labels in SERIES)
        await store.maintenance.seal_head()
        kept = SERIES[::5]
        await store.append((labels, NOW_MS + 1, 2.0) for labels in kept)
        state = store.state
        counts = [len(SERIES)]
        steps = DeleteBlocks([state.blocks[0].id]).apply(state)
        for _ in steps:
            counts.append(len(state.series.ids))
            found = await store.read(Matcher("__name__", "=~", "x|y|z"))
            assert found.keys() == state.series.ids.keys() >= set(kept)
            assert (state.manifest.epoch, len(state.blocks)) == (0, 1)
        assert -np.diff(counts).min() == index.REMOVALS_PER_STEP
        state.commit_command()
        state.write_batch()
        assert await store.read() == {labels: [2.0] for labels in kept}
        assert derived(state) == derived(TsdbState(state.engine))


async def test_pages_of_a_superseded_block_are_rejected() -> None:
    async with local_store() as store:
        old = await store.shard.propose(BeginBlock(True, NOW_MS))
        await store.shard.propose(BeginBlock(True, NOW_MS))
        with pytest.raises(CommandRefused, match="another block"):
            await store.shard.propose(PutBlockPages(old, 0, [b"page"]))


async def test_old_blocks_are_downsampled_and_then_deleted() -> None:
    async with local_store() as store:
        times_ms = range(NOW_MS - 600_000, NOW_MS, 15_000)
        gauge = [5.0] * 40
        gauge[3] = 9
        gauge[7] = 1
        counter = [*range(10, 25), *range(12, 37)]
        for name, values in ("gauge", gauge), ("requests_total", counter):
            await store.append(zip([series(name)] * 40, times_ms, values, strict=True))
        await store.write(SampleBatch([], np.empty(0, np.int64), np.empty(0), [("gauge", ("gauge", "Help.", ""))]))
        store.now_ms += 14 * DAY_MS
        await store.maintain()
        assert await store.read() == {series("gauge"): gauge, series("requests_total"): counter}
        store.now_ms += 2 * DAY_MS
        await store.maintain()
        await store.install_snapshot()
        assert await store.read() == {
            series("gauge"): [5, 9, 1, 5, 5, 5],
            series("requests_total"): [10, 24, 12, 16, 17, 36],
        }
        assert [*await store.metadata()] == ["gauge"]
        store.now_ms += 75 * DAY_MS
        await store.maintain()
        assert [key for key, _ in store.state.scan(b"", b"\xff")] == [b"a", b"m"]


@pytest.mark.parametrize("downsampled_retention_s", [0, 10**8])
async def test_retention_by_bytes_works_on_a_full_disk(downsampled_retention_s: int) -> None:
    pick = random.Random(1)
    async with local_store(retention_bytes=6000, downsampled_retention_s=downsampled_retention_s) as store:
        for _ in range(12):
            store.now_ms += 1_800_000
            await store.append([(series("x"), store.now_ms - n * 1000, pick.random()) for n in range(100)])
            await store.maintenance.seal_head()
        store.disk_error = "the disk is full"
        with pytest.raises(Overloaded, match="the disk is full"):
            await store.append([(series("x"), store.now_ms, 1)])
        await store.maintain()
        assert 3000 < sum(block.size_bytes for block in store.state.blocks) <= 6000
        assert store.state.blocks[0].is_downsampled == bool(downsampled_retention_s)
        assert len((await store.read_bits([], store.now_ms - 100_000))[series("x")]) == 100


async def test_full_head_is_sealed_early_and_applies_backpressure() -> None:
    async with local_store(head_samples_max=50) as store:
        await store.append([(series("x"), NOW_MS - n, 1) for n in range(100)])
        with pytest.raises(Overloaded, match="head"):
            await store.append([(series("x"), NOW_MS + 1, 1)])
        await store.maintain()
        await store.append([(series("x"), NOW_MS + 1, 1)])
        assert await store.read() == {series("x"): [1] * 101}


async def test_catalog_lists_labels_of_the_time_range() -> None:
    async with local_store() as store:
        await store.append([(series("old", a="1"), NOW_MS, 1)])
        await store.maintenance.seal_head()
        await store.maintenance.seal_head()
        await store.append([(series("new", b="2"), NOW_MS + 1000, 1)])
        assert set(await store.label_values("__name__", [], 0, NOW_MS + 1000)) == {"old", "new"}
        assert set(await store.label_values("__name__", [], NOW_MS + 1, NOW_MS + 1000)) == {"new"}
        assert set(await store.label_names([Matcher("a", "=", "1")], 0, NOW_MS)) == {"__name__", "a"}


async def test_series_above_the_limit_stay_out_of_the_log() -> None:
    async with local_store(metric_series_max=2) as store:
        samples = [(series("x", a=f"{number:0200}"), NOW_MS, 1.0) for number in range(100)]
        result = await store.append([*samples, (series("y"), NOW_MS, 1.0)])
        assert result.rejected == {"series_limit": 98}
        assert len(await store.read()) == 3
        assert len(store.state.batch_indexes) == 4  # Two series, the first rejection, and `y`.


def test_expensive_pattern_yields_after_each_value() -> None:
    labels = LabelIndex()
    for number in range(1, 6):
        labels.add(number, series("x", a=str(number) * 1000))
    assert len([*labels.match([Matcher("a", "=~", "(?:.?){1000}")])]) > 5


@pytest.mark.parametrize("label", ["le", "quantile"])
@pytest.mark.parametrize(
    ("operator", "text", "expected"),
    [
        ("=", "1", {"1", "1.0"}),
        ("=", "1.0", {"1", "1.0"}),
        ("=", "0.50", {"0.5"}),
        ("=", "1000000", {"1e+06", "1000000.0"}),
        ("=", "+Inf", {"+Inf"}),
        ("=", "high", {"high"}),
        ("=~", "0.5|1", {"0.5", "1", "1.0"}),
        ("=~", "0.5|1.0", {"0.5", "1", "1.0"}),
        ("=~", r"1\.0|100", {"1", "1.0", "100.0"}),
        ("=~", r"1(\.0)?", {"1", "1.0"}),
        ("=~", "1(.0)?", {"1", "1.0"}),
        ("=~", r"1e\+06", {"1e+06", "1000000.0"}),
    ],
)
async def test_bounds_are_selected_by_any_spelling(label: str, operator: Any, text: str, expected: set[str]) -> None:
    stored = {"0.5", "1", "1.0", "100.0", "1e+06", "1000000.0", "+Inf", "high"}
    negation: Any = {"=": "!=", "=~": "!~"}[operator]
    async with local_store() as store:
        await store.append((series("x", size="1.0", **{label: bound}), NOW_MS, 1.0) for bound in stored)
        assert {dict(labels)[label] for labels in await store.read(Matcher(label, operator, text))} == expected
        assert await store.label_values(label, [Matcher(label, negation, text)], 0, NOW_MS) == stored - expected
        assert not await store.read(Matcher("size", "=", "1"))


async def test_label_listings_span_several_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.telemetry.tsdb.store.SERIES_PER_STEP", 2)
    async with local_store() as store:
        await store.append((labels, NOW_MS, 1.0) for labels in SERIES)
        assert await store.label_values("__name__", [], 0, NOW_MS) == {"x", "y", "z"}
        assert await store.label_names([Matcher("a", "=", "")], 0, NOW_MS) == {"__name__", "b"}


@pytest.mark.slow
@pytest.mark.parametrize("bytes_max", [20_000, 8000, 1500])
async def test_a_large_directory_is_shortened_and_finds_all_series(
    monkeypatch: pytest.MonkeyPatch, bytes_max: int
) -> None:
    monkeypatch.setattr(maintenance, "DIRECTORY_BYTES_MAX", bytes_max)
    monkeypatch.setattr(maintenance, "PAGE_SERIES_MAX", 3)
    pick = random.Random(bytes_max)
    stems = ["", "m" * 15, "m" * 63, "m" * 255, "m" * 1023, "m" * 4000]
    names = {pick.choice(stems) + "".join(pick.choices("am\U0010ffff", k=pick.randint(1, 3))) for _ in range(60)}
    expected = {series(name, i=str(i)): [float(i)] for name in sorted(names) for i in range(2)}
    async with local_store() as store:
        await store.append((labels, NOW_MS, value) for labels, (value,) in expected.items())
        await store.maintenance.seal_head()
        assert len(store.state.get(record_key(DIRECTORY, store.state.blocks[0].id)) or b"") <= bytes_max
        assert await store.read() == expected
        for labels, values in expected.items():
            assert await store.read(*[Matcher(name, "=", value) for name, value in labels]) == {labels: values}
