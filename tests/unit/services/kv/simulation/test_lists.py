import collections
import random
from collections.abc import Awaitable, Callable

from lab.checkers.check import check_history
from lab.checkers.history import Json
from lab.sim.histories import HistoryCollection
from runtime.sim import World
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.lists import LENGTH_MAX, ListAppendClient, ListAppendKeys
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import RecordedClient

FaultFreeRunner = Callable[[Callable[[KvCluster, MemberChannels], Awaitable[None]]], World]


def test_elements_are_unique_and_long_lists_are_retired() -> None:
    lists = ListAppendKeys()
    source = random.Random(1)
    steps = [step for _ in range(200) for step in lists.random_transaction(source)]
    appended = [step for step in steps if isinstance(step, list) and step[0] == "append"]
    assert len({step[2] for step in appended}) == len(appended)
    lengths = collections.Counter(step[1] for step in appended)
    assert max(lengths.values()) == LENGTH_MAX
    assert set(lengths) <= set(lists.all)
    assert len(lists.all) > 3


def test_a_list_is_read_in_the_order_of_its_appends(calmly: FaultFreeRunner) -> None:
    histories = HistoryCollection(lambda: 0)
    recorder = histories.new_recorder("lists", "list-append")
    read: list[Json] = []

    async def work(cluster: KvCluster, access: MemberChannels) -> None:
        client = ListAppendClient(
            RecordedClient("p", recorder, collections.Counter()), access, ListAppendKeys(), random.Random(1)
        )
        for element in (30, 4, 12):
            await client.transact([["append", "l/0/", element], ["append", "l/1/", element]])
        answer = await client.transact([["r", "l/0/", None], ["append", "l/0/", 5], ["r", "l/1/", None]])
        read.append(answer.value)

    calmly(work)
    assert read == [[["r", "l/0/", [30, 4, 12]], ["append", "l/0/", 5], ["r", "l/1/", [30, 4, 12]]]]
    assert check_history("list-append", histories.subjects["lists"].history()).answer == "yes"
