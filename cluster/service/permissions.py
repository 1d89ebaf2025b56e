"""The import path of the permissions in earlier releases."""

from cluster.pipeline.permissions import ADMIN, AUTHENTICATED, PUBLIC, READ, READ_WRITE, WRITE, Permission, Resource

__all__ = ["ADMIN", "AUTHENTICATED", "PUBLIC", "READ", "READ_WRITE", "WRITE", "Permission", "Resource"]
