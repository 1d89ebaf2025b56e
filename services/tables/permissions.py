"""The permissions of the administration API. `api/operations.py` checks those of the Iceberg REST API."""

from cluster.service.permissions import READ, Permission

PERMISSIONS: dict[str, Permission] = {
    "Tables/ListTables": READ.on("namespace"),
}
