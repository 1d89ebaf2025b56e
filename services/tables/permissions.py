"""The permissions of the administration API. `api/operations.py` checks those of the Iceberg REST API."""

from cluster.pipeline.permissions import READ, WRITE, Permission
from services.tables.mirror.definition import default_table

PERMISSIONS: dict[str, Permission] = {
    "Tables/ListTables": READ.on("namespace"),
    "Tables/ListMetadataLocations": READ,
    "Mirrors/StartMirror": WRITE.checked_by_servicer().on(
        lambda request: request.table or default_table(request.topic)
    ),
    "Mirrors/ListMirrors": READ.checked_by_servicer(),
    "Mirrors/StopMirror": WRITE.on(lambda request: request.table.rpartition(".")[0]).logged_as(
        lambda request: request.table
    ),
}
