"""The permissions of the administration API. `api/dynamodb.py` checks the grants for each table."""

from cluster.pipeline.permissions import ADMIN, READ, Permission

PERMISSIONS: dict[str, Permission] = {
    "Documents/ListTables": READ.checked_by_servicer(),
    "Documents/ListItems": READ.on_regional("table"),
    "Documents/ListShards": READ,
    "Documents/SplitShard": ADMIN.logged_as(lambda request: f"group/{request.group}"),
}
