"""Compares replicas that append, compact, crash and restart at random with a reference that never compacts."""

import asyncio
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import TypeVar
from unittest.mock import patch

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from runtime.real import real_runtime
from services.broker.cleaning.compactor import KEYS_MAX, RETRY_DELAY_S, Compactor
from services.broker.shard.framing import RecordBatchFraming
from services.broker.shard.partitions import AdvanceLogStart, Partitions, ScheduleCompactions
from services.broker.wire.compression import Compression
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogStore
from tests.unit.cluster.test_jobs import install_monitor
from tests.unit.services.broker.cleaning.replica import (
    TOPIC,
    LogCommand,
    Replica,
    append,
    begin_transaction,
    command,
    create_partition,
    end_transaction,
)
from tests.unit.services.broker.local_broker import run_simulated

ResultT = TypeVar("ResultT")

KEYS = [b"a", b"b", b"c", b"d" * 40, b"e" * 40, None]
DELETE_RETENTION_MS = 50
LOG = f"{TOPIC.hex()}-0"
RECORDS = st.builds(KafkaRecord, st.sampled_from(KEYS), st.none() | st.binary(max_size=60))


def latest_values(records: Sequence[KafkaRecord]) -> dict[bytes, bytes]:
    """Returns the key-value state that the records represent."""
    newest = {record.key: record.value for record in records if record.key is not None}
    return {key: value for key, value in newest.items() if value is not None}


def compact_all(replica: Replica, now_ms: int = 0) -> LogCommand | None:
    """Returns a command that compacts all eligible segments, or None if there are none."""
    partition = replica.partition
    ends = [
        each.end for each in partition.log.capture_state().segments[:-1] if each.end <= partition.last_stable_offset
    ]
    return command(ScheduleCompactions(now_ms, [(TOPIC, 0, ends[-1], DELETE_RETENTION_MS)])) if ends else None


class CompactedLog(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.runner = asyncio.Runner()
        self.commands: list[LogCommand] = [create_partition]
        self.now_ms = 0
        self.sequences = {1: 0, 2: 0}

    @initialize(keys_max=st.sampled_from([2, KEYS_MAX]))
    def start(self, keys_max: int) -> None:
        self.reference, *self.replicas = [Replica(seed, self.commands, keys_max=keys_max) for seed in range(3)]
        for each in (self.reference, *self.replicas):
            self.run(each.start())

    def run(self, work: Coroutine[None, None, ResultT]) -> ResultT:
        return self.runner.run(work)

    def commit(self, applied: LogCommand) -> None:
        self.now_ms += 10
        self.commands.append(applied)
        for each in (self.reference, *self.replicas):
            each.catch_up()

    @rule(records=st.lists(RECORDS, min_size=1, max_size=6), compression=st.sampled_from(Compression))
    def append(self, records: list[KafkaRecord], compression: Compression) -> None:
        records = [record._replace(timestamp=self.now_ms) for record in records]
        self.commit(append(encode_batch(records, compression=compression), self.now_ms))

    @rule(records=st.lists(RECORDS, min_size=1, max_size=6), producer_id=st.sampled_from([1, 2]))
    def append_in_transaction(self, records: list[KafkaRecord], producer_id: int) -> None:
        if producer_id not in self.reference.partition.producers.transactions:
            self.commit(begin_transaction(producer_id, self.now_ms, self.now_ms))
        sequence = self.sequences[producer_id]
        self.sequences[producer_id] += len(records)
        batch = encode_batch(
            [record._replace(timestamp=self.now_ms) for record in records],
            producer_id=producer_id,
            producer_epoch=0,
            base_sequence=sequence,
            is_transactional=True,
        )
        self.commit(append(batch, self.now_ms))

    @rule(producer_id=st.sampled_from([1, 2]), is_committed=st.booleans())
    def end_transaction(self, producer_id: int, is_committed: bool) -> None:
        self.commit(end_transaction(producer_id, is_committed, self.now_ms))

    @rule()
    def commit_compaction(self) -> None:
        if decided := compact_all(self.reference, self.now_ms):
            self.commit(decided)

    @rule(share=st.floats(0, 0.3))
    def advance_start(self, share: float) -> None:
        partition = self.reference.partition
        start = partition.log.start + round((partition.last_stable_offset - partition.log.start) * share)
        self.commit(command(AdvanceLogStart([(TOPIC, 0, start)])))

    @rule(number=st.integers(0, 1))
    def compact(self, number: int) -> None:
        self.run(self.replicas[number].compact())

    @rule(number=st.integers(0, 1))
    def persist(self, number: int) -> None:
        self.run(self.replicas[number].persist())

    @rule(number=st.integers(0, 1))
    def crash(self, number: int) -> None:
        self.run(self.replicas[number].crash())

    def teardown(self) -> None:
        everything = self.run(self.reference.records())
        for replica in self.replicas:
            self.run(replica.compact())
            self.run(replica.persist())
            found = self.run(replica.records())
            offsets = {record.offset for record in found}
            assert found == [record for record in everything if record.offset in offsets]
            assert latest_values(found) == latest_values(everything)
            clean = [record.key for record in found if record.key and record.offset < replica.partition.clean_to]
            assert len(clean) == len(set(clean))
        first, second = self.replicas
        assert first.partition.log.capture_state() == second.partition.log.capture_state()
        assert first.partition.producers.aborts == second.partition.producers.aborts
        assert first.files() == second.files()
        self.runner.close()


TestCompactedLog = CompactedLog.TestCase
TestCompactedLog.settings = settings(max_examples=25, stateful_step_count=60, deadline=None)


async def filled_replica(*, rounds: int = 1) -> Replica:
    """Returns a replica with, per round, forty records on three keys and a pending compaction."""
    replica = Replica(0, [create_partition])
    await replica.start()
    for number in range(40 * rounds):
        replica.commands.append(append(encode_batch([KafkaRecord(KEYS[number % 3], b"%d" % number * 30, number)])))
        replica.catch_up()
        if number % 40 == 39:
            decided = compact_all(replica)
            assert decided is not None
            replica.commands.append(decided)
    replica.catch_up()
    await replica.persist()
    return replica


@pytest.mark.slow
async def test_compaction_survives_power_loss_at_any_point() -> None:
    whole = await filled_replica()
    expected = await whole.records()
    await whole.compact()
    await whole.persist()
    compacted = await whole.records()
    assert len(compacted) < len(expected) / 2
    seen = set()
    for lost_at in range(1, 1000):
        replica = await filled_replica()
        replica.disk.power_lost_at = replica.disk.operations + lost_at
        try:
            await replica.compact()
            await replica.persist()
            break
        except OSError:
            assert replica.disk.power_lost
        await replica.crash()
        found = await replica.records()
        assert found in (expected, compacted)
        seen.add(len(found))
        await replica.compact()
        await replica.persist()
        assert replica.files() == whole.files()
    assert seen == {len(expected), len(compacted)}


async def test_reads_are_consistent_during_compaction() -> None:
    """A reader that runs during compaction sees no duplicate offsets and ends with the same table."""
    replica = await filled_replica(rounds=4)
    expected = latest_values(await replica.records())
    readers = [asyncio.create_task(replica.records())]
    compacting = asyncio.create_task(replica.compact())
    while not compacting.done():
        readers.append(asyncio.create_task(replica.records()))
        for _ in range(len(readers) % 7):
            await asyncio.sleep(0)
        # Persisting removes the replaced files.
        await replica.persist()
    await compacting
    lengths = set()
    for reader in readers:
        found = await reader
        lengths.add(len(found))
        offsets = [record.offset for record in found]
        assert offsets == sorted(set(offsets))
        assert latest_values(found) == expected
    assert len(lengths) > 2


def test_read_of_replaced_segment_uses_new_file() -> None:
    async def main() -> None:
        replica = await filled_replica()
        await replica.crash()
        replica.disk.latency_s = 10.0
        reading = asyncio.create_task(replica.partition.log.read(1, 100, 40))
        await asyncio.sleep(1)
        replica.disk.latency_s = 0.0
        await replica.compact()
        await replica.persist()
        assert not reading.done()
        assert await reading

    run_simulated(main)


async def test_unchanged_segment_stays_readable() -> None:
    """A segment that loses no records is left unchanged, ahead of one that shrinks."""
    replica = Replica(0, [create_partition])
    await replica.start()
    for value in (b"v" * 600, b"w" * 600, b"x" * 600):
        replica.commands.append(append(encode_batch([KafkaRecord(b"a", value), KafkaRecord(b"a", value)])))
    replica.catch_up()
    decided = compact_all(replica)
    assert decided is not None
    replica.commands.append(decided)
    replica.catch_up()
    await replica.compact()
    assert [record.offset for record in await replica.records()] == [0, 4, 5, 6]


async def test_lagging_replica_compacts_to_same_log() -> None:
    """Records are deleted and more compactions are committed while one replica lags."""
    early = await filled_replica(rounds=2)
    late = Replica(1, early.commands)
    await late.start()
    for number in range(20):
        early.commands.append(command(AdvanceLogStart([(TOPIC, 0, number * 4)])))
        early.commands.append(append(encode_batch([KafkaRecord(b"a", b"v" * 200)])))
        early.catch_up()
        decided = compact_all(early)
        assert decided is not None
        early.commands.append(decided)
        early.catch_up()
        await early.compact()
    late.catch_up()
    assert len(late.partition.compactions) > 20
    await late.compact()
    assert late.partition.log.capture_state() == early.partition.log.capture_state()


async def test_compaction_on_real_disk_produces_same_files(tmp_path: Path) -> None:
    here = await filled_replica()
    elsewhere = await filled_replica()
    for name in elsewhere.disk.paths():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(elsewhere.disk.content(name))
    runtime = real_runtime(str(tmp_path))
    store = await LogStore.open(
        runtime.disk, "shard/logs", RecordBatchFraming(), {LOG: elsewhere.partition.log.capture_state()}
    )
    partitions = Partitions(store, elsewhere.partitions.checkpoint_records())
    compactor = Compactor(runtime, store, partitions)
    (partition,) = partitions
    await compactor.compact(partition)
    await here.compact()
    assert partition.log.capture_state() == here.partition.log.capture_state()
    assert {name: (tmp_path / name).read_bytes() for name in here.files()} == here.files()
    await store.close()


@pytest.mark.parametrize("position", [2, 68], ids=["offset", "record"])
def test_damage_is_detected_before_compaction(position) -> None:
    async def main() -> None:
        replica = await filled_replica()
        before = replica.partition.log.capture_state()
        path = next(path for path in replica.disk.paths() if path.endswith(".data"))
        replica.disk.flip_bit(path, 8 * position)
        compacting = asyncio.create_task(replica.compactor.run())
        await asyncio.sleep(1)
        assert replica.partition.log.capture_state() == before
        assert not replica.partitions.are_segments_intact, "others are to lead, and to give it their copy"
        compacting.cancel()

    run_simulated(main)


async def test_failed_compaction_leaves_no_files() -> None:
    replica = await filled_replica()
    paths = replica.disk.paths()
    for failing in ("fail_reads", "fail_writes"):
        setattr(replica.disk, failing, 1)
        with pytest.raises(OSError, match=r"\d"):
            await replica.compact()
        assert replica.disk.paths() == paths
    await replica.compact()


def test_unexpected_error_is_reported_and_the_compaction_is_retried() -> None:
    async def main() -> None:
        monitor = install_monitor()
        replica = await filled_replica()
        paths = replica.disk.paths()
        compacting = asyncio.create_task(replica.compactor.run())
        with patch("services.broker.cleaning.filtering.CompactionFilter.filter", side_effect=OverflowError):
            await asyncio.sleep(RETRY_DELAY_S / 2)
        assert "'log compaction'" in monitor.notices()[0]
        assert (len(replica.partition.compactions), replica.disk.paths()) == (1, paths)
        await asyncio.sleep(RETRY_DELAY_S)
        assert not replica.partition.compactions
        compacting.cancel()

    run_simulated(main)


def test_failure_to_replace_segments_stops_the_compactor() -> None:
    async def main() -> None:
        install_monitor()
        replica = await filled_replica()
        failing = patch.object(type(replica.partition.log), "replace_segments", side_effect=KeyError)
        with failing, pytest.raises(KeyError):
            await asyncio.wait_for(replica.compactor.run(), RETRY_DELAY_S)

    run_simulated(main)
