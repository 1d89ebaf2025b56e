"""The workload with which `orrery chaos` checks a backup of the object store."""

import json

from lab.sim.scenario_config import GuaranteeViolation
from plugin.chaos.restore_check import ALL_NETWORKS, BROKERS, CALL_S_MAX, RestoreCheck, describe_missing
from services.objects.simulation.client import IndefiniteError, S3Client, S3RejectedError
from services.objects.spec import REGION

LARGE_EVERY = 10
LARGE_REPEATS = 50_000
"""Every tenth object is too large to be stored with its metadata."""


class ObjectsRestoreCheck(RestoreCheck):
    """Writes one object per number. If the cluster has a broker, each restored object must have its event."""

    errors = (IndefiniteError, S3RejectedError)
    isolation = (f"objects.networks_denied={ALL_NETWORKS}", "objects.brokers=")
    _restored: set[int] | None = None

    async def prepare(self) -> None:
        await self._s3.request_with_retry(self.address("objects"), "PUT", f"/{self.name}")
        if BROKERS in self.site.addresses:
            async with self.queues() as queues:
                await queues.queue(self._queue).create()
            await self._configure(
                f"<QueueConfiguration><Queue>arn:aws:sqs:{REGION}:000000000000:{self._queue}</Queue>"
                "<Event>s3:ObjectCreated:*</Event></QueueConfiguration>"
            )

    async def write(self, number: int) -> None:
        await self._s3(self.address("objects"), "PUT", f"/{self.name}/{number}", _content(number), within_s=CALL_S_MAX)

    async def find_problem(self) -> str:
        if self._restored is None:
            self._restored = set()
            for number in self.attempted:
                response = await self._s3.request_with_retry(self.address("objects"), "GET", f"/{self.name}/{number}")
                if response is not None:
                    if response.body != _content(number):
                        raise GuaranteeViolation(f"the restored object {number} has other content")
                    self._restored.add(number)
        if (problem := self.missing_writes(self._restored)) or BROKERS not in self.site.addresses:
            return problem
        events = [event for body in await self.drain(self._queue) for event in json.loads(body).get("Records", ())]
        keys = {int(event["s3"]["object"]["key"]) for event in events}
        return describe_missing("events of restored objects", self._restored, keys)

    async def clean_up(self) -> None:
        await self._configure("")
        for path in (*(f"/{number}" for number in self.attempted), ""):
            await self._s3(self.address("objects"), "DELETE", f"/{self.name}{path}")
        if BROKERS in self.site.addresses:
            async with self.queues() as queues:
                await queues.queue(self._queue).delete()

    @property
    def _queue(self) -> str:
        return f"{self.name}-events"

    @property
    def _s3(self) -> S3Client:
        return S3Client(self.site.runtime, self.site.root_key)

    async def _configure(self, rules: str) -> None:
        document = f"<NotificationConfiguration>{rules}</NotificationConfiguration>"
        await self._s3(self.address("objects"), "PUT", f"/{self.name}?notification", document.encode())


def _content(number: int) -> bytes:
    return b"%08d" % number * (1 if number % LARGE_EVERY else LARGE_REPEATS)


RESTORE_CHECK = ObjectsRestoreCheck
