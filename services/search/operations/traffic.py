"""The workload of `orrery chaos`, which treats each document as a register."""

from contextlib import suppress
from http import HTTPStatus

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
        if writes:
            return await self._write_document(who, process, name)
        return await self._read_document(who, process, name)

    async def _write_document(self, who: str, process: str, name: str) -> bool:
        self._written += 1
        value = str(self._written)
        invocation = self.history.invoke(who, "write", name, value)
        url = parse_url(f"http://{process}/{self._index}/_doc/{name}")
        try:
            await request_json(self._http, url, {"value": value})
        except (OSError, HttpError) as error:
            # `request_json` raises an error for every status but 200.
            is_created = isinstance(error, HttpError) and error.status == HTTPStatus.CREATED
            if not is_created:
                self.history.info(invocation, error=str(error))
                return False
        self.history.ok(invocation, value)
        return True

    async def _read_document(self, who: str, process: str, name: str) -> bool:
        invocation = self.history.invoke(who, "read", name, None)
        url = parse_url(f"http://{process}/{self._index}/_mget")
        try:
            response = await request_json(self._http, url, {"ids": [name]})
        except (OSError, HttpError) as error:
            self.history.info(invocation, error=str(error))
            return False
        source = response["docs"][0].get("_source", {})
        self.history.ok(invocation, source.get("value"))
        return True

    async def clean_up(self) -> None:
        try:
            url = parse_url(f"http://{self._processes[0]}/{self._index}?ignore_unavailable=true")
            with suppress(HttpError):
                await request_json(self._http, url, method="DELETE")
        finally:
            await super().clean_up()


TRAFFIC = SearchTraffic
