"""The clients and the webhook that the simulator and `orrery chaos` run.

Each schedule has a start and an end time, so its runs are known in advance. The webhook rejects some attempts, and
checks that each has the ID of an expected run and is not early. The audit checks that every run has succeeded.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from typing import Any

from msgspec import DecodeError, json

from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import GuaranteeViolation
from net.bearer import authorization_of
from net.http import HttpServer, Request, Response, parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime import Runtime
from services.scheduler.timing import format_time

REQUEST_TIMEOUT_S = 3.0
RETRY_PAUSE_S = 0.2
DELIVERY_S_MAX = 150.0
"""The time within which all runs must be delivered once the faults have ended."""
REJECTED_SHARE = 0.2
"""The share of runs whose first attempt is rejected."""
RESPONSE_DELAY_S_MAX = 0.5


class SchedulerWorkload:
    """Creates schedules through random nodes and checks their runs. Raises GuaranteeViolation."""

    def __init__(
        self,
        addresses: Callable[[], Sequence[str]],
        history: HistoryRecorder,
        run: str,
        true_time_s: Callable[[], float],
        pause_s_max: float,
    ) -> None:
        """Creates the workload. `run` is the prefix of its schedule names."""
        self.stopping = False
        self.delivered: set[str] = set()
        self._addresses = addresses
        self._history = history
        self._run = run
        self._true_time_s = true_time_s
        self._pause_s_max = pause_s_max
        self._due_ms: dict[str, int] = {}
        """The due time of each expected run, by run ID."""
        self._attempted: set[str] = set()
        self._names: list[str] = []
        self._violations: list[str] = []

    async def start_webhook(self, runtime: Runtime, listen: str) -> None:
        async def handle(request: Request) -> Response:
            run_id = request.headers.get("idempotency-key") or ""
            now_ms = self._true_time_s() * 1000
            if run_id not in self._due_ms:
                self._violations.append(f"the webhook received the unknown run ID {run_id!r}")
            elif now_ms < self._due_ms[run_id] - 1:
                self._violations.append(f"run {run_id} arrived {self._due_ms[run_id] - now_ms:.0f} ms early")
            is_first = run_id not in self._attempted
            self._attempted.add(run_id)
            await asyncio.sleep(runtime.random.random() * RESPONSE_DELAY_S_MAX)
            if is_first and runtime.random.random() < REJECTED_SHARE:
                return Response(503)
            self.delivered.add(run_id)
            return Response(200)

        self._webhook = HttpServer(runtime.net, runtime.clock, listen, handle)
        await self._webhook.start()

    async def run_client(self, client: str, runtime: Runtime) -> None:
        """Creates one-time and interval schedules until `stopping` is set."""
        random = runtime.random
        for number in count():
            if self.stopping:
                return
            name = f"{self._run}-{client}-{number}"
            runs = random.integer(1, 5)
            start_ms = int(self._true_time_s() * 1000) + random.integer(0, 3000)
            times_ms = range(start_ms, start_ms + 1000 * runs, 1000)
            self._due_ms.update({f"{name}@{format_time(time_ms)}": time_ms for time_ms in times_ms})
            self._names.append(name)
            schedule = {
                "expression": "every 1s" if runs > 1 else f"at {format_time(start_ms)}",
                "start_time": format_time(start_ms),
                "end_time": format_time(times_ms[-1]),
                "target": {"http": {"url": f"http://{self._webhook.address}/runs"}},
                "description": name,
                "overlap": ("allow", "wait")[random.integer(0, 2)],
                "missed": "all",
                "timeout_s": 5,
                "attempts_max": 1000,
            }
            invocation = self._history.invoke(client, "write", name, name)
            await self._request(runtime, "PUT", name, schedule)
            self._history.ok(invocation, name)
            await asyncio.sleep(random.random() * self._pause_s_max)

    async def audit(self, runtime: Runtime) -> None:
        """Reads every schedule back, and waits for the delivery of all runs."""
        for name in self._names:
            invocation = self._history.invoke("auditor", "read", name, None)
            schedule = await self._request(runtime, "GET", name)
            self._history.ok(invocation, schedule.get("description"))
        with suppress(TimeoutError):
            async with asyncio.timeout(DELIVERY_S_MAX):
                while not self._violations and self._due_ms.keys() - self.delivered:  # noqa: ASYNC110
                    await asyncio.sleep(RETRY_PAUSE_S)
        if self._violations:
            raise GuaranteeViolation(self._violations[0])
        if lost := self._due_ms.keys() - self.delivered:
            raise GuaranteeViolation(f"{len(lost)} due runs were never delivered, such as {min(lost)}")

    async def clean_up(self, runtime: Runtime) -> None:
        """Deletes the schedules, unless the service is unavailable, and stops the webhook."""
        with suppress(TimeoutError):
            for name in self._names:
                async with asyncio.timeout(2 * REQUEST_TIMEOUT_S):
                    await self._request(runtime, "DELETE", name)
        await self._webhook.stop()

    async def _request(self, runtime: Runtime, method: str, name: str, body: object = None) -> Any:
        """Retries a request on random nodes until one returns a result or reports that the schedule is missing."""
        authorization = authorization_of(runtime.net)
        headers = [("Authorization", authorization)] if authorization else []
        while True:
            addresses = self._addresses()
            address = addresses[runtime.random.integer(0, len(addresses))]
            url = parse_url(f"http://{address}/v1/scheduler/schedules/{name}")
            request = prepare_request(url, method, headers, b"" if body is None else json.encode(body))
            with suppress(FetchFailed, DecodeError):
                response = await fetch(runtime.net, request, within_s=REQUEST_TIMEOUT_S, limits=FetchLimits())
                if response.status in (200, 404):
                    return json.decode(response.body)
                if response.status == 400:
                    raise GuaranteeViolation(f"a valid request was rejected: {response.body!r}")
            await asyncio.sleep(RETRY_PAUSE_S)
