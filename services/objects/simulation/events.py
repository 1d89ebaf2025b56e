"""Clients that change objects in a bucket with notifications, and a webhook that checks that no event is lost."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from itertools import count

from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpServer, Request, Response
from net.s3.signature import Credentials
from runtime import Runtime
from services.objects.simulation.client import KEY, RETRY_DELAY_S, IndefiniteError, S3Client, S3RejectedError

CREATED = "ObjectCreated:Put"
REMOVED = "ObjectRemoved:Delete"
REJECTED_SHARE = 0.1
PAUSE_S_MAX = 0.4
DELIVERY_S_MAX = 120


class EventWorkload:
    """Writes each key once, and deletes some of the keys."""

    def __init__(self, nodes: Callable[[], list[str]], bucket: str, credentials: Credentials = KEY) -> None:
        self.stopping = False
        self._nodes = nodes
        self._bucket = bucket
        self._credentials = credentials
        self._numbers = count()
        self._acknowledged: set[tuple[str, str]] = set()
        self._received: dict[tuple[str, str], str] = {}
        """The sequencer of each delivered event, by key and event name."""
        self._indefinite: list[str] = []
        """The keys whose write has an unknown result."""
        self._webhook: HttpServer | None = None

    async def start_webhook(self, runtime: Runtime, listen: str) -> str:
        """Starts a webhook that rejects some deliveries, and returns its address."""

        async def handle(request: Request) -> Response:
            for record in json.loads(request.body).get("Records", ()):
                if runtime.random.random() < REJECTED_SHARE:
                    return Response(503)
                changed = record["s3"]["object"]
                self._received[changed["key"], record["eventName"]] = changed["sequencer"]
            return Response(200)

        self._webhook = HttpServer(runtime.net, runtime.clock, listen, handle)
        await self._webhook.start()
        return self._webhook.address

    async def configure(self, webhook: str, runtime: Runtime) -> None:
        """Creates the bucket and its notification configuration. Raises S3RejectedError."""
        s3 = S3Client(runtime, self._credentials)
        await s3.request_with_retry(self._nodes()[0], "PUT", f"/{self._bucket}")
        document = (
            f"<NotificationConfiguration><QueueConfiguration><Queue>http://{webhook}/</Queue><Event>s3:{CREATED}</Event>"
            f"<Event>s3:{REMOVED}</Event></QueueConfiguration></NotificationConfiguration>"
        )
        while True:
            try:
                await s3(self._nodes()[0], "PUT", f"/{self._bucket}?notification", document.encode())
                return
            except (IndefiniteError, S3RejectedError) as error:
                if "NotImplemented" in str(error) or "InvalidArgument" in str(error):
                    raise S3RejectedError(400, str(error)) from error
            await asyncio.sleep(RETRY_DELAY_S)

    async def run(self, runtime: Runtime) -> None:
        s3 = S3Client(runtime, self._credentials)
        random = runtime.random
        while not self.stopping:
            key = str(next(self._numbers))
            nodes = self._nodes()
            node = nodes[int(random.random() * len(nodes))]
            self._indefinite.append(key)
            with suppress(IndefiniteError, S3RejectedError):
                await s3(node, "PUT", f"/{self._bucket}/{key}", b"x", within_s=2)
                self._indefinite.remove(key)
                self._acknowledged.add((key, CREATED))
                if random.random() < 0.5:
                    await s3(node, "DELETE", f"/{self._bucket}/{key}", within_s=2)
                    self._acknowledged.add((key, REMOVED))
            await asyncio.sleep(random.random() * PAUSE_S_MAX)

    async def audit(self, runtime: Runtime) -> None:
        """Waits for the event of every change that took effect. Raises GuaranteeViolation."""
        s3 = S3Client(runtime, self._credentials)
        expected = set(self._acknowledged)
        for key in self._indefinite:
            if await s3.request_with_retry(self._nodes()[0], "GET", f"/{self._bucket}/{key}") is not None:
                expected.add((key, CREATED))
        for _ in range(DELIVERY_S_MAX * 4):
            if expected <= self._received.keys():
                break
            await asyncio.sleep(0.25)
        if lost := expected - self._received.keys():
            raise GuaranteeViolation(f"{len(lost)} of {len(expected)} bucket events were lost, such as {min(lost)}")
        for key, name in sorted(expected):
            if name == REMOVED and self._received[key, REMOVED] <= self._received[key, CREATED]:
                raise GuaranteeViolation(f"the sequencer of the deletion of {key} precedes that of its creation")

    async def close(self, runtime: Runtime) -> None:
        """Removes the notification configuration, and stops the webhook."""
        target = f"/{self._bucket}?notification"
        document = b"<NotificationConfiguration/>"
        try:
            await S3Client(runtime, self._credentials).request_with_retry(self._nodes()[0], "PUT", target, document)
        finally:
            if self._webhook is not None:
                await self._webhook.stop()
