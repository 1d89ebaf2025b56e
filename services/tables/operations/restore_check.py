"""The workload with which `orrery chaos` checks a backup of the table catalog."""

from http import HTTPStatus

from net.http import HttpError
from plugin.chaos.restore_check import RestoreCheck
from services.tables.simulation.workload import SCHEMA

PORT = "tables.iceberg"


class TablesRestoreCheck(RestoreCheck):
    """Creates one table per number. Each restored table must load, which reads its metadata file."""

    pause_s = 0.3

    async def prepare(self) -> None:
        await self.request(PORT, "POST", "/v1/namespaces", {"namespace": [self.name]}, tolerated=HTTPStatus.CONFLICT)

    async def write(self, number: int) -> None:
        table = {"name": str(number), "schema": SCHEMA}
        await self.request(PORT, "POST", f"{self._namespace}/tables", table, tolerated=HTTPStatus.CONFLICT)

    async def find_problem(self) -> str:
        listing = await self.request(PORT, "GET", f"{self._namespace}/tables", tolerated=HTTPStatus.NOT_FOUND)
        restored = {int(each["name"]) for each in listing["identifiers"]} if listing else set()
        for number in sorted(restored):
            try:
                await self.request(PORT, "GET", f"{self._namespace}/tables/{number}")
            except HttpError as error:
                return f"the restored table {number} cannot be loaded: {error.message}"
        return self.missing_writes(restored)

    async def clean_up(self) -> None:
        for path in (*(f"/tables/{number}?purgeRequested=true" for number in range(self.acknowledged)), ""):
            await self.request(PORT, "DELETE", self._namespace + path, tolerated=HTTPStatus.NO_CONTENT)

    @property
    def _namespace(self) -> str:
        return f"/v1/namespaces/{self.name}"


RESTORE_CHECK = TablesRestoreCheck
