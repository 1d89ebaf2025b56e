"""The tables whose deletion a fault has hidden from the client.

DynamoDB's tables stay DELETING for a while, and a second DeleteTable then succeeds. Orrery deletes a table at once.
"""

from collections.abc import Callable
from typing import NamedTuple

from cluster.pipeline.faults.fault import Fault
from services.documents.model.operations import Response
from services.documents.model.tables import Table

DELETING_S = 10.0
"""The time after a fault's delay for which DeleteTable can be repeated."""
TABLES_MAX = 256


class _Deletion(NamedTuple):
    table: Table
    response: Response
    fault: Fault
    end_s: float


class DeletingTables:
    """One node's memory of the faulted deletions."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._deletions: dict[str, _Deletion] = {}

    def add(self, table: Table, response: Response, fault: Fault) -> None:
        self._deletions[table.name] = _Deletion(table, response, fault, self._now_s() + fault.delay_s + DELETING_S)
        if len(self._deletions) > TABLES_MAX:
            oldest = next(iter(self._deletions))
            del self._deletions[oldest]

    def extend(self, tables: dict[str, Table]) -> dict[str, Table]:
        """Returns the tables that DeleteTable can find: the existing ones and those that are still DELETING."""
        for name, deletion in list(self._deletions.items()):
            has_expired = self._now_s() >= deletion.end_s
            if has_expired or deletion.fault.is_cleared or name in tables:
                del self._deletions[name]
        if not self._deletions:
            return tables
        deleting = {name: deletion.table for name, deletion in self._deletions.items()}
        return deleting | tables

    def find_response(self, table: Table) -> Response | None:
        """Returns the response of the earlier deletion, or None if there was none."""
        deletion = self._deletions.get(table.name)
        return deletion.response if deletion is not None and deletion.table.id == table.id else None
