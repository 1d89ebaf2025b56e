"""The object store's part of `orrery users import`: its IAM users move to the user store."""

from cluster.clients.objects import S3Failure
from cluster.clients.objects.environment import create_http_client, s3_client
from cluster.users.store import UserStore
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.user_import import ImportResult
from runtime.real import EventLoopNet, SystemClock
from services.objects.operations.users import import_iam_users


async def import_users(store: UserStore, directory: ClusterDirectory, state: ClusterState) -> list[ImportResult]:
    """Requests the import from the object store, which writes to the user store itself. Raises OperatorError."""
    if "objects" not in state.services:
        return []
    variables = client_variables_with_secrets(directory, state)
    http = create_http_client(variables, EventLoopNet())
    try:
        return [ImportResult(**row) for row in await import_iam_users(s3_client(variables, http, SystemClock()))]
    except S3Failure as error:
        raise OperatorError(f"cannot import the S3 users: {error}") from error
    finally:
        http.close()
