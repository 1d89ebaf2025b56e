"""Tests the repair scanner across changes of leadership, in virtual time."""

import asyncio
from unittest.mock import patch

from cluster.replica.local import LocalReplica
from services.objects.metadata.repair_state import repair_shard_for_blob
from services.objects.protection.repair_scanner import STEP_INTERVAL_S
from tests.unit.net.rpc.virtual_loop import run_virtually
from tests.unit.services.objects.protection.small_store import SmallStore

OTHER = 2


def replica_of(store: SmallStore, shard: int) -> LocalReplica[object]:
    replica = store.metadata.shards[shard].replica
    assert isinstance(replica, LocalReplica)
    return replica


def test_scanner_runs_only_while_its_process_leads_the_shard() -> None:
    async def main() -> None:
        store = SmallStore()
        scanner = store.scanners[0]
        replica = replica_of(store, 0)
        task = asyncio.create_task(scanner.run())
        for _ in range(2):
            replica.set_leader(OTHER)
            await asyncio.sleep(2 * STEP_INTERVAL_S)
            assert not scanner.is_leader
            with patch.object(store.repairs, "drop_blob_id_range") as drop:
                await asyncio.sleep(60)
            drop.assert_not_called()
            replica.set_leader(replica.member_id)
            await asyncio.sleep(1.1 * STEP_INTERVAL_S)
            assert scanner.is_leader
        task.cancel()

    run_virtually(main())


def test_former_leader_forgets_a_repair_that_fails_after_the_leadership_change() -> None:
    async def fail_slowly(*_: object, **__: object) -> None:
        await asyncio.sleep(5 * STEP_INTERVAL_S)
        raise OSError("the drive has failed")

    async def main() -> None:
        store = SmallStore()
        await store.create_bucket()
        blob = await store.put("a", b"small")
        shard = repair_shard_for_blob(blob.id, len(store.scanners))
        scanner = store.scanners[shard]
        with patch.object(store.repairs, "_repair_blob", fail_slowly):
            await store.repairs.add(blob, blob.drives[:1])
            replica_of(store, shard).set_leader(OTHER)
            tasks = [asyncio.create_task(each.run()) for each in (store.repairs, scanner)]
            await asyncio.sleep(7 * STEP_INTERVAL_S)
        assert store.repairs.failed == 1
        assert (scanner.failed_count, scanner.pending_by_drive.total()) == (0, 0)
        for task in tasks:
            task.cancel()

    run_virtually(main())
