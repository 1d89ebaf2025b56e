"""The workload that runs during a backup, and checks the restored cluster against the guarantee in docs/backup.md.

A service defines a subclass named RESTORE_CHECK in its `operations/restore_check.py`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, ClassVar, TypeVar

import grpc.aio

from cluster.clients.queue import QueueError, Queues
from lab.checkers.backup_restore import history_after_restore
from lab.checkers.check import check_history
from lab.checkers.verdict import Validity
from lab.sim.histories import CHECK_LIMITS, HistoryCollection
from lab.sim.scenario_config import InvariantViolation
from net.http import HttpClient, HttpError, parse_url
from net.http.body import IncompleteBody
from plugin.chaos.traffic import ClusterAccess
from plugin.service_api import request_json

ResultT = TypeVar("ResultT")

CALL_S_MAX = 5.0
RETRY_PAUSE_S = 0.2
EFFECTS_S_MAX = 45.0
"""Maximum seconds for a restored cluster to complete what was in transit. It exceeds the lease of a moving message."""
VERIFY_S_MAX = 180.0
BROKERS = "broker.grpc"
ALL_NETWORKS = "0.0.0.0/0,::/0"


class RestoreCheck(ABC):
    """Makes numbered writes, one at a time. Those acknowledged before the backup began must be restored."""

    pause_s: ClassVar[float] = 0.1
    errors: ClassVar[tuple[type[Exception], ...]] = ()
    """The failures of the service's own client after which a call is repeated."""
    isolation: ClassVar[tuple[str, ...]] = ()
    """The `--set` values that keep the restored cluster from delivering a user's data to the original's targets."""

    def __init__(self, site: ClusterAccess) -> None:
        self.site = site
        """The original cluster, and during `verify` the restored one."""
        self.name = f"{site.run}-backup".lower()
        self.acknowledged = 0
        """The number of acknowledged writes, which is also the number of the next write."""
        self.required = 0
        """The number of writes that were acknowledged before the backup began."""
        self.stopping = False
        self.histories = HistoryCollection(self._now_ns)
        """The histories of additional clients, which `verify` checks as of the backup."""
        self._began_ns = 0
        self._ended_ns = 0
        self._received: set[bytes] = set()

    async def prepare(self) -> None:  # noqa: B027 - some need nothing
        """Creates the resources that the writes need. It is repeated after a failure."""

    @abstractmethod
    async def write(self, number: int) -> None:
        """Makes one write. It is repeated after a failure."""

    @abstractmethod
    async def find_problem(self) -> str:
        """Describes the data that the restored cluster lacks, or returns "". It is repeated for up to EFFECTS_S_MAX."""

    async def clean_up(self) -> None:  # noqa: B027 - some leave nothing
        """Removes this workload's resources from the original cluster."""

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Returns the client coroutines, which run until `stop` is called."""
        return [self._write_numbers()]

    def stop(self) -> None:
        self.stopping = True

    def on_backup_started(self) -> None:
        self.required = self.acknowledged
        self._began_ns = self._now_ns()

    def on_backup_completed(self) -> None:
        self._ended_ns = self._now_ns()

    async def verify(self, restored: ClusterAccess) -> tuple[Validity, str]:
        """Checks the restored cluster after the clients have ended. Returns the verdict and its summary."""
        original = self.site
        restored_ns = self._now_ns()
        self.site = restored
        try:
            async with asyncio.timeout(VERIFY_S_MAX):
                end_s = restored.runtime.clock.monotonic_s() + EFFECTS_S_MAX
                while problem := await self.retry(self.find_problem):
                    if restored.runtime.clock.monotonic_s() > end_s:
                        return "no", problem
                    await asyncio.sleep(RETRY_PAUSE_S)
        except InvariantViolation as error:
            return "no", str(error)
        except TimeoutError:
            return "no", f"the restored data could not be read within {VERIFY_S_MAX:g} s"
        finally:
            self.site = original
        for subject in self.histories.subjects.values():
            history = history_after_restore(subject.history(), self._began_ns, self._ended_ns, restored_ns)
            verdict = check_history(subject.models[0], history, CHECK_LIMITS)
            if verdict.answer != "yes":
                summary = verdict.summary
                if verdict.anomalies:
                    summary += f"; {verdict.anomalies[0].text}"
                return verdict.answer, summary
        return "yes", f"the {self.required} writes before the backup are restored, and restored data has its effects"

    async def retry(self, call: Callable[[], Awaitable[ResultT]]) -> ResultT:
        """Repeats a call until it returns a result."""
        while True:
            with suppress(*self.failures):
                return await call()
            await asyncio.sleep(RETRY_PAUSE_S)

    @property
    def failures(self) -> tuple[type[Exception], ...]:
        """The exceptions of all calls that can succeed later."""
        return OSError, HttpError, IncompleteBody, QueueError, grpc.aio.AioRpcError, *self.errors

    @property
    def attempted(self) -> range:
        """The numbers of all writes that may have taken effect."""
        return range(self.acknowledged + 1)

    def missing_writes(self, restored: Container[int]) -> str:
        return describe_missing("acknowledged writes", range(self.required), restored)

    def address(self, port: str) -> str:
        """Returns the address of a random process, given a key of `ClusterAccess.addresses`."""
        addresses = self.site.addresses[port]
        return addresses[self.site.runtime.random.integer(0, len(addresses))]

    def channel(self, port: str) -> grpc.aio.Channel:
        return self.site.channel(self.address(port))

    async def request(self, port: str, method: str, path: str, body: object = None, *, tolerated: int = 0) -> Any:
        """Returns the response to a JSON request, or None if it has the status `tolerated`."""
        with closing(HttpClient(self.site.http_runtime.net)) as http:
            try:
                async with asyncio.timeout(CALL_S_MAX):
                    return await request_json(http, parse_url(f"http://{self.address(port)}{path}"), body, method)
            except HttpError as error:
                if error.status != tolerated:
                    raise
                return None

    def queues(self) -> Queues:
        runtime = self.site.runtime
        return Queues(list(self.site.addresses[BROKERS]), clock=runtime.clock, random=runtime.random, net=runtime.net)

    async def drain(self, *names: str) -> set[bytes]:
        """Consumes the ready messages of queues. Returns their bodies, with those of all earlier calls."""
        async with self.queues() as queues:
            for name in names:
                async with queues.queue(name).receive(batch=100, wait_s=RETRY_PAUSE_S) as messages:
                    async for message in messages:
                        self._received.add(message.body)
        return self._received

    async def _write_numbers(self) -> None:
        while not self.stopping:
            await self.retry(partial(self.write, self.acknowledged))
            self.acknowledged += 1
            await asyncio.sleep(self.pause_s)

    def _now_ns(self) -> int:
        return int(self.site.runtime.clock.monotonic_s() * 1e9)


def describe_missing(what: str, expected: Iterable[int], found: Container[int]) -> str:
    """Returns a description of the expected numbers that were not found, or an empty string."""
    numbers = sorted(expected)
    missing = [number for number in numbers if number not in found]
    return f"{len(missing)} of {len(numbers)} {what} are missing, such as number {missing[0]}" if missing else ""
