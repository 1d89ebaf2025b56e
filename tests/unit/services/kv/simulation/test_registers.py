import asyncio
import collections
import random
from collections.abc import Awaitable, Callable

import pytest

from lab.checkers.check import check_history
from lab.sim.histories import HistoryCollection
from runtime.sim import World
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import RecordedClient
from services.kv.simulation.registers import INDETERMINATE_CALLS_MAX, KeyGroups, RegisterClient
from services.kv.simulation.workload_mix import OPERATIONS, WorkloadMix

FaultFreeRunner = Callable[[Callable[[KvCluster, MemberChannels], Awaitable[None]]], World]

MIX = WorkloadMix(dict.fromkeys(OPERATIONS, 1.0), pause_s=0.002, groups=2, group_keys=2, group_operations_max=10)


def test_key_group_is_retired_after_operation_or_loss_limit() -> None:
    groups = KeyGroups(MIX)
    source = random.Random(1)
    picked = [groups.pick(source) for _ in range(100)]
    assert max(group.operations for group in groups.all) == MIX.group_operations_max
    assert len({key for group in groups.all for key in group.keys}) == 2 * len(groups.all)
    lossy = picked[-1]
    lossy.lost = INDETERMINATE_CALLS_MAX
    assert all(groups.pick(source) is not lossy for _ in range(30))
    assert lossy in groups.all


@pytest.mark.slow
def test_workload_covers_all_operations_and_passes_checker(calmly: FaultFreeRunner) -> None:
    histories = HistoryCollection(lambda: 0)
    recorder = histories.new_recorder("kv", "kv")
    groups = KeyGroups(MIX)

    async def work(cluster: KvCluster, access: MemberChannels) -> None:
        stopping = asyncio.Event()
        clients = [
            RegisterClient(
                RecordedClient(f"p{number}", recorder, collections.Counter()),
                access,
                groups,
                MIX,
                random.Random(number),
                stopping,
            )
            for number in range(3)
        ]
        asyncio.get_running_loop().call_later(0.5, stopping.set)
        await asyncio.gather(*(client.run() for client in clients))

    calmly(work)
    history = histories.subjects["kv"].history()
    assert len(history) > 100
    assert {operation.outcome for operation in history.operations} == {"ok"}
    assert {operation.f for operation in history.operations} == {"put", "get", "delete", "cas", "txn"}
    assert check_history("kv", history).answer == "yes"
