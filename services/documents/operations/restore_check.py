"""The workload with which `orrery chaos` checks a backup of the document store."""

from contextlib import closing

from plugin.chaos.restore_check import CALL_S_MAX, RestoreCheck
from plugin.chaos.traffic import ClusterAccess
from services.documents.simulation.audit import audit_table
from services.documents.simulation.client import RequestFailed, TableClient
from services.documents.simulation.workload import AccountsWorkload, create_table

TRANSFERS_PER_ACCOUNT = 20


class DocumentsRestoreCheck(RestoreCheck):
    """Makes one transfer per number. Each is restored whole or not at all, with its index entries and stream records.

    The history's checker finds the acknowledged transfers that are missing.
    """

    errors = (RequestFailed,)

    def __init__(self, site: ClusterAccess) -> None:
        super().__init__(site)
        self._workload = AccountsWorkload(self.histories.new_recorder("accounts", "list-append"), self.pause_s)

    async def prepare(self) -> None:
        with closing(self._new_client()) as client:
            await create_table(client)

    async def write(self, number: int) -> None:
        pair = number // TRANSFERS_PER_ACCOUNT
        with closing(self._new_client()) as client:
            await self._workload.transfer("client", client, f"source-{pair}", f"target-{pair}", {})

    async def find_problem(self) -> str:
        with closing(self._new_client()) as client:
            await self._workload.write_and_read_all("auditor", client)
            await audit_table(client, self._workload.transfers)
        return ""

    async def clean_up(self) -> None:
        with closing(self._new_client()) as client:
            await client.call("DeleteTable", {"TableName": self.name}, tolerated="ResourceNotFoundException")

    def _new_client(self) -> TableClient:
        site = self.site
        credentials = site.root_key
        addresses = site.addresses["documents.dynamodb"]
        return TableClient(site.http_runtime, lambda: addresses, self.name, CALL_S_MAX, credentials)


RESTORE_CHECK = DocumentsRestoreCheck
