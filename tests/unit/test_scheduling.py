"""The scheduler of the suites with real processes, driven by workers that run in virtual time."""

from types import SimpleNamespace

import pytest

from tests.scheduling import GroupScheduling


class Worker:
    """A worker that, like xdist's, starts a test only when it has the next one or has been told to shut down."""

    def __init__(self) -> None:
        self.gateway = SimpleNamespace(id="worker")
        self.shutting_down = False
        self.queue: list[int] = []
        self.time_s = 0.0

    def send_runtest_some(self, indexes: list[int]) -> None:
        assert not self.shutting_down
        self.queue += indexes

    def shutdown(self) -> None:
        self.shutting_down = True


def run(files: list[list[float]], count: int) -> float:
    """Runs files, given as the durations of their tests, on `count` workers. Returns the total duration."""
    tests = [(f"{name}.py::{number}", each) for name, file in enumerate(files) for number, each in enumerate(file)]
    config = SimpleNamespace(getvalue=lambda _: [f"{count}*popen"], option=SimpleNamespace(loadscopereorder=True))
    scheduler = GroupScheduling(config, None, lambda path: path)
    workers = [Worker() for _ in range(count)]
    for worker in workers:
        scheduler.add_node(worker)
        scheduler.add_node_collection(worker, [name for name, _ in tests])
    scheduler.schedule()
    completed = []
    while busy := [worker for worker in workers if worker.queue]:
        assert all(len(worker.queue) > 1 or worker.shutting_down for worker in busy)
        worker = min(busy, key=lambda each: each.time_s + tests[each.queue[0]][1])
        completed.append(worker.queue.pop(0))
        worker.time_s += tests[completed[-1]][1]
        scheduler.mark_test_complete(worker, completed[-1])
    assert sorted(completed) == list(range(len(tests)))
    assert all(worker.shutting_down for worker in workers)
    return max(worker.time_s for worker in workers)


@pytest.mark.parametrize("count", [1, 2, 3, 8])
@pytest.mark.parametrize("sizes", [[1], [9, 9], [1] * 7, [6, 1, 2, 1, 1, 5, 1]])
def test_every_test_runs_once_and_no_worker_stalls(sizes: list[int], count: int) -> None:
    run([[1.0] * size for size in sizes], count)


def test_a_worker_with_two_long_tests_gets_no_further_file() -> None:
    assert run([[30, 30], [1, 1, 1], [20, 20]], 2) == 60
