"""A user store in memory, for tests of the protocols that use it."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from cluster.users.access import AccessControl
from cluster.users.changes import Change
from cluster.users.directory import Directory
from cluster.users.logins import PasswordLogins
from cluster.users.passwords import HASHES, make_verifier
from cluster.users.records import Grant
from cluster.users.store import Edit
from runtime import Clock
from runtime.real import SystemRandomness

T = TypeVar("T")
VERIFIERS = {algorithm: make_verifier(b"secret", algorithm, b"s" * 16, 16) for algorithm in HASHES}


class LocalUsers:
    """A replacement for `ProcessUsers` that needs no kv. Every user has the password `secret`."""

    def __init__(self, service: str, clock: Clock) -> None:
        self.access = AccessControl(service, [b"k" * 32], clock)
        self.logins = PasswordLogins(self.access, SystemRandomness())
        self.directory = Directory({})
        self.access.install(self.directory)

    def commit(self, edit: Callable[[Change], T], scope: str = "") -> T:
        change = Change(self.directory, SystemRandomness(), scope)
        result = edit(change)
        self._install(change)
        return result

    def _install(self, change: Change) -> None:
        values = {**self.directory.values, **change.writes}
        self.directory = Directory({key: value for key, value in values.items() if value is not None}, self.directory)
        self.access.install(self.directory)

    async def change(self, edit: Edit[T], *, actor: str) -> tuple[T, list[str]]:
        change = Change(self.directory, SystemRandomness(), self.access.service)
        edited = edit(change)
        result = await edited if isinstance(edited, Awaitable) else edited
        self._install(change)
        return result, []

    def set_user(self, name: str, *grants: Grant) -> None:
        """Adds a user if necessary, and replaces its grants."""
        if name not in self.directory.users:
            self.commit(lambda change: change.add_user(name))
        self.commit(lambda change: change.update_user(name, grants=grants, verifiers=VERIFIERS))
