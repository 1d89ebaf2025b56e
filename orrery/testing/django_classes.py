"""Sets up a test class of Django once, and makes the resets between its tests restore the result.

Django keeps a TestCase's rows in an open transaction, which no checkpoint can contain, so that transaction is committed
instead. The reset after the class deletes the rows.

This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import ipaddress
import os
import socket
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

SETUP_FIXTURE_PREFIX = "_unittest_setUpClass_fixture_"
"""The start of the name of the fixture from which pytest calls `setUpClass`."""


def can_share_setup(test_class: Any) -> bool:
    """Returns whether this is a database test of Django whose tests can all start from the result of `setUpClass`."""
    if not _is_database_test(test_class):
        return False
    # A TransactionTestCase loads its rows again for each later test, which needs an empty database.
    loads_rows = test_class.fixtures or test_class.serialized_rollback
    return issubclass(test_class, sys.modules["django.test"].TestCase) or not loads_rows


def uses_database_of(test_class: Any, vendors: Collection[str]) -> bool:
    """Returns whether the `setUpClass` of a class can leave a transaction or fixtures in a database of `vendors`."""
    if not _is_database_test(test_class):
        return False
    return any(connection.vendor in vendors for connection in sys.modules["django.db"].connections.all())


def _is_database_test(test_class: Any) -> bool:
    django = sys.modules.get("django.test")
    return django is not None and test_class is not None and issubclass(test_class, django.TransactionTestCase)


class ClassTransactions:
    """The transactions that `setUpClass` has opened."""

    def __init__(self, test_class: Any) -> None:
        self._test_class = test_class
        self._connections = sys.modules["django.db"].connections
        self.committed: list[str] = []
        """The aliases of the databases that have the class's rows outside a transaction."""

    @property
    def _atomics(self) -> Any:
        """The `atomic` block of each database, by alias."""
        return vars(self._test_class).get("cls_atomics", {})

    def commit(self, ports: Collection[int]) -> None:
        """Commits in the databases at these ports of the cluster. Other databases are left to Django's rollback."""
        for alias in self._atomics:
            driver_connection = self._connections[alias].connection
            if _loopback_port(driver_connection) in ports:
                driver_connection.commit()  # Leaving the `atomic` block would run the `on_commit` callbacks.
                self.committed.append(alias)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Rolls back in the databases that were committed, so that a reset finds no locks, and then begins again."""
        for alias in self.committed:
            self._connections[alias].set_rollback(True)
            self._atomics[alias].__exit__(None, None, None)
        try:
            yield
        finally:
            for alias in self.committed:
                self._atomics[alias].__enter__()

    def are_open(self) -> bool:
        """Returns False if a reset has closed a connection with uncommitted rows."""
        return not any(self._connections[alias].closed_in_transaction for alias in self._atomics)


def _loopback_port(driver_connection: Any) -> int | None:
    """Returns the server's port, or None unless the connection is a TCP connection to this machine."""
    if not hasattr(driver_connection, "fileno"):
        return None
    with socket.socket(fileno=os.dup(driver_connection.fileno())) as duplicate:
        if duplicate.family == socket.AF_UNIX:
            return None
        host, port, *_ = duplicate.getpeername()
    return port if ipaddress.ip_address(host).is_loopback else None
