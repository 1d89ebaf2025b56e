import asyncio
import collections
import itertools
import random
from collections.abc import Awaitable, Callable

import pytest

from lab.checkers.check import check_history
from lab.sim.histories import HistoryCollection
from runtime.sim import World
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.locking import LockClient
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import RecordedClient

FaultFreeRunner = Callable[[Callable[[KvCluster, MemberChannels], Awaitable[None]]], World]


@pytest.mark.slow
def test_locks_are_exclusive_and_stale_writes_are_fenced(calmly: FaultFreeRunner) -> None:
    histories = HistoryCollection(lambda: 0)
    recorder = histories.new_recorder("locks", "lock")
    leases = itertools.count(1)

    async def work(cluster: KvCluster, access: MemberChannels) -> None:
        stopping = asyncio.Event()
        asyncio.get_running_loop().call_later(20, stopping.set)
        clients = [
            LockClient(RecordedClient(f"p{n}", recorder, collections.Counter()), access, leases, random.Random(n))
            for n in range(4)
        ]
        # Lock uses about a second apart outlast a two-second lease.
        await asyncio.gather(*(client.run(0.6, stopping) for client in clients))

    calmly(work)
    history = histories.subjects["locks"].history()
    outcomes = collections.Counter((operation.f, operation.outcome) for operation in history.operations)
    for done in ("acquire", "fenced-write", "release"):
        assert outcomes[done, "ok"], done
    assert outcomes["fenced-write", "fail"], "no lease expired while its client held the lock"
    assert check_history("lock", history).answer == "yes"
