"""The permissions of the gRPC API. Resources of the kind `sns` are the names of topics."""

from cluster.pipeline.permissions import Permission

TOPIC = "sns"
PERMISSIONS: dict[str, Permission] = {}
