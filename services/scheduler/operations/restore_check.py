"""The workload with which `orrery chaos` checks a backup of the scheduler."""

from http import HTTPStatus
from typing import Any

from plugin.chaos.restore_check import ALL_NETWORKS, RestoreCheck, describe_missing


class SchedulerRestoreCheck(RestoreCheck):
    """Creates one due schedule per number. Each restored schedule must have its run in a queue.

    Every second schedule has a missing target, so its run arrives as a dead letter.
    """

    pause_s = 0.2
    isolation = (f"scheduler.networks_denied={ALL_NETWORKS}",)
    _restored: set[int] | None = None

    async def prepare(self) -> None:
        async with self.queues() as queues:
            await queues.queue(self._queue).create()

    async def write(self, number: int) -> None:
        schedule = {
            "expression": "at 2020-01-01T00:00",
            "missed": "all",
            "body": str(number),
            "target": {"queue": {"name": self._queue if number % 2 else f"{self._queue}-missing"}},
            "dead_letter": {"queue": {"name": self._queue}},
        }
        await self.request("scheduler", "PUT", self._path(number), schedule)

    async def find_problem(self) -> str:
        if self._restored is None:
            self._restored = {number for number in self.attempted if await self._request_if_exists("GET", number)}
        runs = {int(body) for body in await self.drain(self._queue)}
        problem = describe_missing("runs of restored schedules", self._restored, runs)
        return self.missing_writes(self._restored) or problem

    async def clean_up(self) -> None:
        for number in self.attempted:
            await self._request_if_exists("DELETE", number)
        async with self.queues() as queues:
            await queues.queue(self._queue).delete()

    @property
    def _queue(self) -> str:
        return f"{self.name}-runs"

    def _path(self, number: int) -> str:
        return f"/v1/scheduler/schedules/{self.name}-{number}"

    async def _request_if_exists(self, method: str, number: int) -> Any:
        return await self.request("scheduler", method, self._path(number), tolerated=HTTPStatus.NOT_FOUND)


RESTORE_CHECK = SchedulerRestoreCheck
