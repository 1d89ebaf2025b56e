"""Queues that earlier releases stored open and behave as they did in those releases.

released_queues.json has, for each release, a stored queue and the results of the steps below in that release's code.
"""

import json
from pathlib import Path

import msgspec
import pytest

from services.broker.queues.queue import Queue
from services.broker.queues.records import MoveTask, QueueRecord

RECORDED = json.loads(Path(__file__).with_name("released_queues.json").read_text())


@pytest.mark.parametrize("release", RECORDED)
def test_stored_queue_behaves_as_in_its_release(release):
    recorded = RECORDED[release]
    queue = Queue(msgspec.msgpack.decode(bytes.fromhex(recorded["record"]), type=QueueRecord))
    for now_ms, *expected in recorded["steps"]:
        queue.tick(now_ms, 100)
        taken = queue.lease_messages(3, 0, now_ms)
        acknowledged = [queue.acknowledge(each.number, each.lease, now_ms) for each in taken[:1]]
        assert [[list(each[:6]) for each in taken], acknowledged, list(queue.statistics(now_ms))] == expected
    assert [list(each[:6]) for each in queue.dead_letters(0, 100)] == recorded["dead"]


def test_move_task_of_release_0_4_opens_and_may_return_messages_to_any_queue():
    stored = bytes.fromhex(
        "88a26964c41074747474747474747474747474747474ab64657374696e6174696f6ea0a47261746505aa737461727465645f6d73cd03e8"
        "a5746f74616c03a56d6f76656401a6737461747573a752554e4e494e47a76661696c757265a0"
    )
    expected = MoveTask(b"t" * 16, "", rate=5, started_ms=1000, total=3, moved=1, allowed_sources=None)
    assert msgspec.msgpack.decode(stored, type=MoveTask) == expected
