"""A service's part of `orrery users import`, which transfers the service's own credentials to the user store.

A service defines a `UserImporter` named `import_users` in its `operations/user_import.py`.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeAlias

from cluster.users.store import UserStore
from plugin.local.state import ClusterDirectory, ClusterState


class ImportResult(NamedTuple):
    """The result of importing one user."""

    name: str
    result: str
    """`imported`, or the reason why the user was not imported."""


UserImporter: TypeAlias = Callable[[UserStore, ClusterDirectory, ClusterState], Awaitable[list[ImportResult]]]
"""Imports a service's users, or raises OperatorError. It must be idempotent, and is called even if the cluster does not
run the service.
"""
