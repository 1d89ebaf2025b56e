"""Makes SQLAlchemy and Django replace the PostgreSQL connections that a reset has closed.

By default, neither checks a connection before it is used. Libraries that the application has not imported are skipped.
This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import re
import sys
from typing import Any

_POSTGRESQL_DRIVER = re.compile("psycopg|asyncpg|pg8000")
_RESETS_KEY = "orrery_resets"


class _PoolListener:
    """Listens to all pools of SQLAlchemy, including those that already exist."""

    resets = 0

    def on_connect(self, connection: object, record: Any) -> None:
        record.info[_RESETS_KEY] = self.resets

    def on_checkout(self, connection: object, record: Any, proxy: object) -> None:
        is_postgresql = _POSTGRESQL_DRIVER.search(connection.__class__.__module__)
        if is_postgresql and record.info.get(_RESETS_KEY) != self.resets:
            # The pool handles this error by opening a new connection.
            raise sys.modules["sqlalchemy.exc"].DisconnectionError("a reset of the cluster has closed the connection")


_listener = _PoolListener()


def discard_database_connections() -> None:
    """Discards the connections that were opened before now."""
    if sqlalchemy := sys.modules.get("sqlalchemy"):
        if not _listener.resets:
            sqlalchemy.event.listen(sqlalchemy.pool.Pool, "connect", _listener.on_connect)
            sqlalchemy.event.listen(sqlalchemy.pool.Pool, "checkout", _listener.on_checkout)
        _listener.resets += 1
    django = sys.modules.get("django.db")
    if django is not None and sys.modules["django.conf"].settings.configured:
        for connection in django.connections.all():
            if connection.vendor == "postgresql":
                connection.close()
                if getattr(connection, "pool", None):
                    connection.close_pool()


def is_django_database_test(test_class: Any) -> bool:
    """Returns whether the `setUpClass` of a class can leave a transaction or fixtures in PostgreSQL."""
    django = sys.modules.get("django.test")
    if django is None or test_class is None or not issubclass(test_class, django.TransactionTestCase):
        return False
    return any(connection.vendor == "postgresql" for connection in sys.modules["django.db"].connections.all())
