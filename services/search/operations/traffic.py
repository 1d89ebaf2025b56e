"""The workload of `orrery chaos`, which treats each document as a register."""

from contextlib import suppress
from http import HTTPStatus
from typing import Any

from net.http import HttpError, parse_url
from plugin.chaos.registers import RegisterTraffic
from plugin.service_api import request_json


class SearchTraffic(RegisterTraffic):
    """Checks that writes and reads of documents by ID are linearizable."""

    service = "search"

    @property
    def _index(self) -> str:
        return f"orrery-{self.site.run}".lower()

    async def _read_or_write(self, who: str, process: str, name: str, *, writes: bool) -> bool:
        self._written += writes
        value = str(self._written) if writes else None
        invocation = self.history.invoke(who, "write" if writes else "read", name, value)
        path = f"{self._index}/_doc/{name}" if writes else f"{self._index}/_mget"
        found: Any = None
        try:
            found = await request_json(
                self._http, parse_url(f"http://{process}/{path}"), {"value": value} if writes else {"ids": [name]}
            )
        except (OSError, HttpError) as error:
            if not isinstance(error, HttpError) or error.status != HTTPStatus.CREATED:
                self.history.info(invocation, error=str(error))
                return False
        self.history.ok(invocation, value if writes else found["docs"][0].get("_source", {}).get("value"))
        return True

    async def clean_up(self) -> None:
        try:
            url = parse_url(f"http://{self._processes[0]}/{self._index}?ignore_unavailable=true")
            with suppress(HttpError):
                await request_json(self._http, url, method="DELETE")
        finally:
            await super().clean_up()


TRAFFIC = SearchTraffic
