"""An unexpected error in a group's background work discards that group's in-memory state, and nothing else."""

import asyncio
from unittest.mock import patch

import pytest

from services.broker.errors import ErrorCode
from services.broker.groups.group import ConsumerGroup, GroupState
from services.broker.wire.messages.groups import SyncGroupRequest
from tests.unit.cluster.test_jobs import install_monitor
from tests.unit.services.broker.groups.local_coordinator import running_coordinator, until_loaded
from tests.unit.services.broker.local_broker import run_simulated


def test_member_rejoins_after_its_generation_cannot_be_stored():
    async def main():
        monitor = install_monitor()
        async with running_coordinator() as served:
            joined = await served.join()
            with patch.object(served.replica, "propose", side_effect=ValueError("too large")):
                synced = await served.send(SyncGroupRequest("g", joined.generation_id, joined.member_id))
            assert synced.error_code == ErrorCode.NOT_COORDINATOR
            assert "'group coordinator'" in monitor.notices()[0]
            await served.join_and_sync()

    run_simulated(main)


@pytest.mark.parametrize("method", ["tick", "__init__"])
def test_group_is_loaded_again_after_a_failure(method):
    async def main():
        monitor = install_monitor()
        async with running_coordinator() as served:
            member = await served.join_and_sync()
            with patch.object(ConsumerGroup, method, side_effect=KeyError):
                if method == "__init__":
                    served.replica.set_leader(2)
                    await asyncio.sleep(1)
                    served.replica.set_leader(1)
                await asyncio.sleep(60)
            await until_loaded(served)
            assert "'group coordinator'" in monitor.notices()[0]
            assert await served.commit(5, member) == ErrorCode.NONE
            assert served.coordinator.get_group("g").state is GroupState.STABLE

    run_simulated(main)
