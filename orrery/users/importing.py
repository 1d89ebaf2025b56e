"""`orrery users import`: transfers the services' own credentials to the user store. It is repeatable."""

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.users.store import UserStore
from orrery.users.edits import Row
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.user_import import UserImporter

_PART = "operations.user_import"


async def import_all(store: UserStore, directory: ClusterDirectory, state: ClusterState | None) -> list[Row]:
    """Imports the users of every service that has its own, and returns the result for each. Raises OperatorError."""
    if state is None or not state.users_keys_file:
        raise OperatorError("the import needs a cluster that `orrery up --users` has started")
    rows: list[Row] = []
    for service in services_with_module(_PART):
        import_users: UserImporter = import_service_module(service, _PART).import_users
        rows += [{"service": service, **each._asdict()} for each in await import_users(store, directory, state)]
    return rows
