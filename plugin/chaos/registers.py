"""Register workload for any service whose JSON API reads and writes individual values."""

import asyncio
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any, ClassVar

from lab.sim.scenario_config import poll_until
from net.http import ClientLimits, HttpClient, HttpError, parse_url
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from plugin.service_api import request_json

CLIENTS = 4
REGISTERS = 4
PAUSE_S_MAX = 0.1
LIMITS = ClientLimits(connect_s_max=1.0, reply_s_max=2.0)


class RegisterTraffic(Traffic):
    """Clients that write and read a few registers, each time through a random process."""

    model = "register"
    path: ClassVar[str]
    """The URL path of the register `{name}`. GET reads it and POST writes it."""
    field: ClassVar[str]
    """The JSON field that holds the register's value: a string that is initially empty."""

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._names = [f"{site.run}-{number}" for number in range(REGISTERS)]
        self._processes = site.addresses[self.service]
        self._http = HttpClient(site.http_runtime.net, LIMITS)
        self._written = 0

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._run_client(f"client-{number}") for number in range(CLIENTS)]

    async def _run_client(self, who: str) -> None:
        random = self.site.runtime.random
        while not self.stopping.is_set():
            process = self._processes[random.integer(0, len(self._processes))]
            name = self._names[random.integer(0, REGISTERS)]
            await self._read_or_write(who, process, name, writes=random.random() < 0.5)
            await asyncio.sleep(random.random() * PAUSE_S_MAX)

    async def _read_or_write(self, who: str, process: str, name: str, *, writes: bool) -> bool:
        """Writes a unique value to the register `name` if `writes`, or else reads it. Returns True on a response."""
        self._written += writes
        value = str(self._written) if writes else None
        invocation = self.history.invoke(who, "write" if writes else "read", name, value)
        try:
            url = parse_url(f"http://{process}{self.path.format(name=name)}")
            found = await request_json(self._http, url, {self.field: value} if writes else None)
        except (OSError, HttpError) as error:
            self.history.info(invocation, error=str(error))
            return False
        self.history.ok(invocation, found[self.field] or None)
        return True

    async def audit(self) -> None:
        for number, process in enumerate(self._processes):
            for name in self._names:
                for writes in (False, True):
                    await poll_until(partial(self._read_or_write, f"auditor-{number}", process, name, writes=writes))

    async def clean_up(self) -> None:
        self._http.close()
