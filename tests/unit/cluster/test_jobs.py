"""A failing job backs off and is reported. Fatal errors and cancellation still end it."""

import asyncio
import random
from itertools import pairwise

import pytest

from cluster.jobs import BACKOFF, FAILING_S, JobMonitor, job_item, run_job
from runtime.disk import SyncFailed
from runtime.tasks import TaskScope
from tests.unit.services.broker.local_broker import LoopClock, run_simulated


def install_monitor() -> JobMonitor:
    monitor = JobMonitor(LoopClock(), random.Random(1))
    monitor.install()
    return monitor


def samples(monitor: JobMonitor) -> dict[str, float]:
    return {each.name: each.value for family in monitor.collect() for each in family.samples}


async def fail(error: Exception) -> None:
    raise error


def test_failing_job_backs_off_and_is_reported(caplog):
    async def main():
        monitor = install_monitor()
        starts = []

        async def work():
            starts.append(asyncio.get_running_loop().time())
            async with TaskScope("job") as scope:
                if len(starts) <= 10:
                    scope.spawn(fail(ValueError("too large")), name="step")

        await run_job("retention", work)
        delays = [later - earlier for earlier, later in pairwise(starts)]
        assert delays[0] <= BACKOFF.base_delay_s
        assert BACKOFF.delay_s_max / 2 <= delays[-1] <= BACKOFF.delay_s_max
        assert samples(monitor) == {"orrery_background_job_failures_total": 10, "orrery_background_job_failing": 1}
        assert "'retention'" in monitor.notices()[0]
        await asyncio.sleep(FAILING_S)
        assert (samples(monitor)["orrery_background_job_failing"], monitor.notices()) == (0, [])

    run_simulated(main)
    assert [record.job for record in caplog.records] == ["retention"] * 10


def test_failing_item_does_not_stop_the_others():
    async def main():
        monitor = install_monitor()
        done = []
        for number in (1, 0, 2):
            with job_item("division", str(number)):
                done.append(2 // number)
        assert (done, samples(monitor)["orrery_background_job_failures_total"]) == ([2, 1], 1)

    run_simulated(main)


@pytest.mark.parametrize("error", [SyncFailed(), ExceptionGroup("", [ValueError(), SyncFailed()])])
def test_fatal_error_propagates(error):
    async def main():
        install_monitor()
        with pytest.raises(type(error)), job_item("job", "item"):
            await run_job("job", lambda: fail(error))

    run_simulated(main)


def test_job_that_fails_during_cancellation_is_not_restarted():
    async def work():
        with job_item("job", "item"):
            try:
                await asyncio.Event().wait()
            finally:
                await fail(ValueError())
        await asyncio.Event().wait()

    async def main():
        install_monitor()
        task = asyncio.create_task(run_job("job", work))
        await asyncio.sleep(1)
        task.cancel()
        await asyncio.wait([task], timeout=100)
        assert task.cancelled()

    run_simulated(main)
