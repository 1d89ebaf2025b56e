"""Tests of the copy of a Raft group's live records to the end of the log, which releases old segments."""

from contextlib import suppress

import pytest

from cluster.raft.driver import HostOptions
from runtime import SyncFailed
from tests.unit.cluster.raft.driver.test_host import SMALL, Cluster

pytestmark = pytest.mark.usefixtures("instant_snapshots")


@pytest.mark.parametrize("seed", range(3))
async def test_power_loss_during_a_rewrite_keeps_all_entries(seed: int) -> None:
    commands = [b"%d" % number * 700_000 for number in range(3)]  # No two of them fit in an ordinary record.
    for lost_at in range(1, 100):
        cluster = Cluster(seed=seed, options=HostOptions(wal_segment_bytes=1_500))
        await cluster.start()
        for command in commands:
            await cluster.drive(cluster.replica(1).propose(command, timeout_s=600))
        log = cluster.hosts[1].raft.log
        disk = cluster.disks[1]
        disk.power_lost_at = disk.operations + lost_at
        is_complete = False
        with suppress(OSError, SyncFailed):
            assert log.rewrite_group(cluster.replica(1).group)
            await log.wait_durable()
            is_complete = True
        await cluster.lose_power(1)
        disk.power_lost_at = None
        await cluster.boot(1)
        await cluster.drive(cluster.replica(1).propose(b"last", timeout_s=600))
        assert cluster.journal(1) == [*commands, b"last"], f"power lost at {lost_at}"
        await cluster.stop()
        if is_complete:
            return
    raise AssertionError("the rewrite did not complete")


@pytest.mark.parametrize("count", [0, 2, 40], ids=["no commands", "entries", "snapshot"])
async def test_a_group_that_is_not_opened_keeps_its_data_and_does_not_pin_the_log(count: int) -> None:
    cluster = Cluster(seed=3, groups=(1, 2))
    await cluster.start()
    commands = [b"idle %04d" % number for number in range(count)]
    for command in commands:
        await cluster.drive(cluster.replica(1, 2).propose(command, timeout_s=600))
    await cluster.lose_power(1)
    cluster.groups = (1,)
    await cluster.boot(1)
    for number in range(300):
        await cluster.drive(cluster.replica(1, 1).propose(b"%04d" % number, timeout_s=600))
    assert cluster.hosts[1].raft.wal.bytes_total < 4 * SMALL.pin_bytes_max
    await cluster.lose_power(1)
    cluster.groups = (1, 2)
    await cluster.boot(1)
    await cluster.drive(cluster.replica(1, 2).propose(b"last", timeout_s=600))
    assert cluster.journal(1, 2) == [*commands, b"last"]
    await cluster.stop()
