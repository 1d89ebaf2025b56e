"""Tests that a broker with missing records does not lead, and copies the records from its peers.

Three stores hold the same log. One loses files or suffers bit flips. Segments are copied without a network.
"""

import asyncio
import random
from collections.abc import AsyncIterator

import msgspec
import pytest

from cluster.pb.orrery.broker.v1.segments_pb2 import SegmentPiece
from cluster.raft.core.types import Configuration
from cluster.replica import LocalReplica
from runtime import SyncFailed
from runtime.sim import SimDisk
from services.broker.shard.checkpoint import DamagedCheckpoint, PersistentShardMachine, ShardDisk, Snapshot
from services.broker.shard.machine import ShardMachine
from services.broker.shard.repair import NOT_FOUND_RESPONSES_MAX, POLL_INTERVAL_S, SegmentRepairer
from services.broker.shard.segment_transfer import CopyRateLimiter, SegmentFetcher
from services.broker.shard.shard import DataShard, ShardState
from services.broker.wire.records import KafkaRecord, encode_batch
from storage.log import LogCorrupted, MissingSegment
from tests.unit.services.broker.local_broker import run_simulated

TOPIC = b"t" * 16
RECORDS = 20
OWN = 1
PEER = 2
OTHER = 3


async def open_disk(disk: SimDisk) -> ShardDisk:
    return await ShardDisk.open(disk, "shard", keep=True)


async def disk_with_records() -> tuple[SimDisk, ShardDisk]:
    """Returns a disk with one partition of `RECORDS` records."""
    disk = SimDisk(random.Random(1))
    shard = await open_disk(disk)
    partition = shard.partitions.get_or_create(TOPIC, 0)
    for number in range(RECORDS):
        shard.partitions.append_batch(partition, memoryview(encode_batch([KafkaRecord(None, b"%d" % number)])), 1, 0)
    await shard.persist()
    return disk, shard


async def single_chunk(content: bytes) -> AsyncIterator[bytes]:
    yield content


def is_leader(shard: DataShard) -> bool:
    return shard.is_active_leader


class LocalCopier(SegmentFetcher):
    """A segment copier that reads directly from the peers' stores. Absent members do not respond."""

    def __init__(self, disk: ShardDisk, peers: dict[int, ShardDisk]) -> None:
        super().__init__(lambda _: None, lambda: [PEER, OTHER], 2, disk, CopyRateLimiter(1e9))
        self.peers = peers
        self.asked: list[int] = []

    async def _copy_from_member(self, member: int, lacking: MissingSegment) -> None:
        self.asked.append(member)
        if member not in self.peers:
            raise ConnectionError("no answer")
        name, segment, position = lacking
        content = await self.peers[member].store.read_segment(name, segment, position, segment.size_bytes)
        await self._disk.store.install_segment(name, segment, single_chunk(content), position)


@pytest.mark.parametrize("is_missing", [True, False])
def test_broker_missing_records_does_not_lead_until_repaired(is_missing: bool) -> None:
    async def main() -> None:
        disk, _ = await disk_with_records()
        _, peer = await disk_with_records()
        (path,) = (path for path in disk.paths() if path.endswith(".data"))
        if is_missing:
            await disk.remove(path)
        else:
            disk.flip_bit(path, 8 * 100)
        damaged = await open_disk(disk)
        shard = DataShard(0, LocalReplica(ShardMachine({}), member_id=OWN), ShardState(damaged.partitions))
        assert isinstance(shard.replica, LocalReplica)
        shard.replica.configuration = Configuration(voters=frozenset({OWN, PEER, OTHER}))
        following = asyncio.create_task(shard.watch_leadership())
        await asyncio.sleep(0.1)
        assert is_leader(shard) is not is_missing
        partition = damaged.partitions.get_or_create(TOPIC, 0)
        with pytest.raises(LogCorrupted):
            await partition.log.read(0, 1 << 20, RECORDS)
        assert not is_leader(shard)

        copies = LocalCopier(damaged, {OTHER: peer})
        repairing = asyncio.create_task(SegmentRepairer(shard, damaged, copies, may_rebuild=True).run())
        await asyncio.sleep(POLL_INTERVAL_S * 1.5)
        assert copies.asked == [PEER, OTHER]
        assert shard.leadership.leader == PEER, "it has handed over meanwhile"
        shard.replica.transfer_leadership(OWN)
        await asyncio.sleep(0.1)
        assert is_leader(shard)
        whole = peer.partitions.get_or_create(TOPIC, 0)
        found = [b"".join(await each.log.read(0, 1 << 20, RECORDS)) for each in (partition, whole)]
        assert found[0] == found[1]
        for task in (following, repairing):
            task.cancel()

    run_simulated(main)


def test_shard_is_discarded_when_no_peer_has_damaged_segment() -> None:
    async def main() -> None:
        disk, _ = await disk_with_records()
        await disk.remove(next(path for path in disk.paths() if path.endswith(".data")))
        damaged = await open_disk(disk)
        others = await open_disk(SimDisk(random.Random(3)))
        shard = DataShard(0, LocalReplica(ShardMachine({}), member_id=OWN), ShardState(damaged.partitions))
        copies = LocalCopier(damaged, {PEER: others})
        repairing = asyncio.create_task(SegmentRepairer(shard, damaged, copies, may_rebuild=True).run())
        await asyncio.sleep(2 * NOT_FOUND_RESPONSES_MAX * POLL_INTERVAL_S)
        assert not repairing.done(), "who does not answer may have it"
        repairing.cancel()
        copies.peers[OTHER] = others
        with pytest.raises(SyncFailed, match="no other broker has the damaged segment"):
            await SegmentRepairer(shard, damaged, copies, may_rebuild=True).run()
        await damaged.persist()
        with pytest.raises(DamagedCheckpoint):
            await open_disk(disk)

    run_simulated(main)


def test_snapshot_restore_waits_for_peer_with_segments() -> None:
    async def main() -> None:
        _, source = await disk_with_records()
        own = await open_disk(SimDisk(random.Random(2)))
        copies = LocalCopier(own, {})
        machine = PersistentShardMachine(own, {}, OWN, copies.copy)
        snapshot = single_chunk(msgspec.msgpack.encode(Snapshot(OTHER, source.partitions.checkpoint_records(), {})))
        restoring = asyncio.create_task(machine.restore(snapshot))
        await asyncio.sleep(5)
        assert not restoring.done(), "nobody answers"
        assert copies.asked[:2] == [OTHER, PEER], "who sent it is asked first"
        copies.peers[PEER] = source
        await restoring
        assert own.partitions.get_or_create(TOPIC, 0).log.end == RECORDS

    run_simulated(main)


def test_a_snapshot_whose_segments_are_gone_is_refused() -> None:
    async def main() -> None:
        _, source = await disk_with_records()
        own = await open_disk(SimDisk(random.Random(2)))
        empty = await open_disk(SimDisk(random.Random(3)))
        machine = PersistentShardMachine(own, {}, OWN, LocalCopier(own, {OTHER: empty}).copy)
        snapshot = single_chunk(msgspec.msgpack.encode(Snapshot(OTHER, source.partitions.checkpoint_records(), {})))
        with pytest.raises(ValueError, match="too old"):
            await machine.restore(snapshot)

    run_simulated(main)


class StallingCall:
    """A call that returns at most 100 bytes, and then stalls unless they are the last."""

    def __init__(self, peer: ShardDisk, missing: MissingSegment) -> None:
        self._peer = peer
        self._missing = missing

    async def __aiter__(self) -> AsyncIterator[SegmentPiece]:
        name, segment, position = self._missing
        length = min(100, segment.size_bytes - position)
        yield SegmentPiece(data=await self._peer.store.read_segment(name, segment, position, length))
        if position + length < segment.size_bytes:
            await asyncio.Event().wait()

    def cancel(self) -> None:
        pass


def test_a_copy_resumes_after_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        _, peer = await disk_with_records()
        log = peer.partitions.get_or_create(TOPIC, 0).log
        (segment,) = log.capture_state().segments
        own = await open_disk(SimDisk(random.Random(2)))
        fetcher = SegmentFetcher(lambda _: object(), lambda: [PEER], 2, own, CopyRateLimiter(1e9))
        monkeypatch.setattr(fetcher, "_start_read_call", lambda _, missing: StallingCall(peer, missing))
        await fetcher.copy(MissingSegment(log.name, segment, 0))  # It verifies the copy's checksum.

    run_simulated(main)
