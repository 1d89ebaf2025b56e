"""Tests the time limit of a test's run, with a scripted plugin and a fake clock."""

from types import SimpleNamespace

import pytest

from orrery.explore import pytest_process
from orrery.explore.pytest_process import THREAD_ERRORS_MAX, PytestProcess

LIMIT_S = 10


class FakePlugin:
    """The connection and the clock. Each step is an event, or the number of seconds for which the test works."""

    def __init__(self, steps) -> None:
        self.now_s = 0.0
        self._steps = iter(steps)
        self._ready_s = 0.0

    def receive(self, timeout_s):
        while self._ready_s <= self.now_s:
            step = next(self._steps, float("inf"))
            if isinstance(step, str):
                self.now_s += 0.001
                errors = [{"types": ["OSError"], "message": str(self.now_s)}]
                return {"event": step, "origins": [], "errors": errors}
            self._ready_s += step
        self.now_s += timeout_s
        return None

    def send(self, **fields) -> None:
        self._ready_s = self.now_s


class FakeCluster:
    def __init__(self, data_dir) -> None:
        self.data_dir = data_dir
        self.polls = 0

    def poll(self) -> None:
        self.polls += 1

    def start_recording(self, rule) -> None:
        pass

    has_lost_requests = False

    def stop_recording(self):
        return [], 0


@pytest.fixture
def cluster(tmp_path):
    return FakeCluster(tmp_path)


@pytest.fixture
def observe(cluster, monkeypatch):
    def observe(steps, stall_at_s=float("inf")):
        plugin = FakePlugin(steps)
        monkeypatch.setattr(pytest_process, "time", SimpleNamespace(monotonic=lambda: plugin.now_s, time=lambda: 0))

        def stall() -> None:
            if stall_at_s <= plugin.now_s < 100:
                plugin.now_s = 100

        process = SimpleNamespace(wait=lambda _: None)
        return PytestProcess(process, plugin, cluster, stall).observe("", LIMIT_S)

    return observe


@pytest.mark.parametrize("stall_at_s", [0.5, 1.5, 3.5, 6.5], ids=["setup", "body", "end of body", "teardown"])
def test_a_stall_of_the_explorer_is_not_a_hang(observe, stall_at_s):
    steps = [1, "body-start", 2, "thread-error", 2, "body-end", 3, "test-end"]
    assert observe(steps, stall_at_s).status == "passed"


@pytest.mark.parametrize("stall_at_s", [0.5, 1.5, float("inf")])
def test_a_silent_test_hangs(observe, stall_at_s):
    run = observe([1, "body-start"], stall_at_s)
    assert (run.status, run.failure.message) == ("hang", "no result after 10 s")


def test_a_test_that_keeps_crashing_threads_hangs(observe, cluster):
    run = observe(iter(lambda: "thread-error", None))
    assert (run.status, len(run.thread_errors)) == ("hang", THREAD_ERRORS_MAX)
    assert run.duration_s < 2 * LIMIT_S
    assert cluster.polls > 0


def test_the_daemons_of_a_passing_run_are_ended(cluster):
    ended = []
    command = SimpleNamespace(wait=lambda _: None, take_output=str, end_processes_except=ended.append)
    process = PytestProcess(command, FakePlugin(["test-end", "exited"]), cluster, lambda: None)
    process.start_tests(["test_a"], forks=True, records_origins=False)
    assert (process.observe("", LIMIT_S).status, len(ended)) == ("passed", 1)
