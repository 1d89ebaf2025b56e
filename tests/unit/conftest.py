"""Global configuration of the unit tests."""

import gc
import inspect
import os
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import AsyncIterator, Generator

import pytest
from _pytest import runner
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal import entropy
from hypothesis.internal.conjecture import providers

from runtime.process import gc_paused
from tests.unit.pause_free_clock import pause_free_time

# Otherwise grpcio restarts its threads in a forked child, and aborts the child when their descriptors are closed.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

# No AWS library in a test, or in a process that a test starts, may contact the instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# Hypothesis has no deadline, because a busy machine is not an error. Examples are derandomized, so that failures are
# reproducible.
settings.register_profile("house", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("house")

# Nothing uses NumPy's global random generator. Once NumPy is imported, Hypothesis would save, seed and restore that
# generator for every example, unless this variable is already set.
entropy.NP_RANDOM = object()

# The test process holds about a million long-lived objects. With Python's default thresholds, it would spend a tenth of
# its time on scanning them. These are the thresholds of Orrery's servers.
gc.set_threshold(10_000, 20, 10)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pauses the garbage collector during test collection, which creates only long-lived objects."""
    with gc_paused():
        return (yield)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Adds the `slow` marker to property tests, and to tests that use a slow fixture."""
    if isinstance(item, pytest.Function) and (is_hypothesis_test(item.obj) or "slow_fixture" in item.fixturenames):
        item.add_marker(pytest.mark.slow)


@pytest.fixture(scope="session")
def slow_fixture() -> None:
    """A fixture requests this one to mark all of its tests as slow. pytest does not allow markers on fixtures."""


def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool:
    """Runs a test with enough preallocated space for its stack frames.

    CPython maps memory for frames in chunks of 16 KiB, and unmaps a chunk when its first frame returns. A frequent call
    that crosses the end of a chunk therefore costs two system calls and a page fault each time. This function declares
    a frame of just over 512 KiB, for which CPython maps 1 MiB. The frames of the test use the remainder.
    """
    return runner.pytest_runtest_protocol(item, nextitem)


pytest_runtest_protocol.__code__ = pytest_runtest_protocol.__code__.replace(co_stacksize=1 << 16)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Freezes the constants that Hypothesis collects from imported modules and uses in examples.

    Otherwise even derandomized examples depend on the modules that earlier tests in the same worker have imported.
    """
    if any(item.get_closest_marker("hypothesis") for item in session.items):
        constants = providers._get_local_constants()
        providers._get_local_constants = lambda: constants


_create_accepted_transport = BaseSelectorEventLoop._accept_connection2


async def _accept_unless_closed(loop, protocol_factory, connection, extra, tls=None, server=None, *options):
    """Closes a connection that asyncio accepted just before its server closed.

    asyncio abandons such a connection, and the ResourceWarning then fails whichever test collects the garbage.
    """
    if server is not None and not server.sockets:
        connection.close()
    else:
        await _create_accepted_transport(loop, protocol_factory, connection, extra, tls, server, *options)


BaseSelectorEventLoop._accept_connection2 = _accept_unless_closed


@pytest.fixture
async def _pause_free_time() -> AsyncIterator[None]:
    with pause_free_time():
        yield


@pytest.fixture(autouse=True)
def _omit_pauses(request: pytest.FixtureRequest) -> None:
    """Runs each asynchronous test on a `PauseFreeClock`, unless the test has the `real_clock` marker."""
    if inspect.iscoroutinefunction(request.function) and not request.node.get_closest_marker("real_clock"):
        request.getfixturevalue("_pause_free_time")


@pytest.fixture
def instant_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    """Records that Raft snapshots take no time. Otherwise a slow snapshot defers the next one by its real duration."""
    from cluster.raft.driver.snapshot_policy import SnapshotStats

    record = SnapshotStats.record_snapshot
    monkeypatch.setattr(SnapshotStats, "record_snapshot", lambda self, _, now_s, size: record(self, now_s, now_s, size))
