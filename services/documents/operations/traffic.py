"""The chaos workload of the document store: transfers, appends and reads on a table with an index and a stream."""

from collections.abc import Coroutine, Sequence
from contextlib import closing, suppress
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.documents.simulation.audit import audit_table
from services.documents.simulation.client import RequestFailed, TableClient
from services.documents.simulation.workload import AccountsWorkload, create_table

CLIENTS = ("client-1", "client-2", "client-3")
PAUSE_S_MAX = 0.1
REQUEST_TIMEOUT_S = 5.0


class DocumentsTraffic(Traffic):
    """Checks that transactions are strictly serializable, and that the index and the stream match the table."""

    service = "documents"
    model = "list-append"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        credentials = site.root_key
        self._workload = AccountsWorkload(history, PAUSE_S_MAX)
        self._client = TableClient(
            site.http_runtime, lambda: site.addresses["documents.dynamodb"], site.run, REQUEST_TIMEOUT_S, credentials
        )

    async def prepare(self) -> None:
        await create_table(self._client)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._workload.run_client(name, self._client) for name in CLIENTS]

    def stop(self) -> None:
        self._workload.stopping = True

    async def audit(self) -> None:
        await self._workload.write_and_read_all("auditor", self._client)
        await audit_table(self._client, self._workload.transfers)

    async def clean_up(self) -> None:
        with closing(self._client) as client, suppress(RequestFailed):
            await client.call("DeleteTable", {"TableName": client.table}, tolerated="ResourceNotFoundException")


TRAFFIC = DocumentsTraffic
