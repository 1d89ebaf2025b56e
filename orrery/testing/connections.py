"""Makes SQLAlchemy and Django replace the database connections that a reset has closed by restarting their server.

By default, neither checks a connection before it is used. Libraries that the application has not imported are skipped.
This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import sys
from collections.abc import Collection
from typing import Any

_RESETS_KEY = "orrery_resets"


class _PoolListener:
    """Listens to all pools of SQLAlchemy, including those that already exist."""

    resets = 0
    drivers: frozenset[str] = frozenset()
    """The drivers of all servers that have been restarted."""

    def on_connect(self, connection: object, record: Any) -> None:
        record.info[_RESETS_KEY] = self.resets

    def on_checkout(self, connection: object, record: Any, proxy: object) -> None:
        is_affected = any(driver in connection.__class__.__module__ for driver in self.drivers)
        if is_affected and record.info.get(_RESETS_KEY) != self.resets:
            # The pool handles this error by opening a new connection.
            raise sys.modules["sqlalchemy.exc"].DisconnectionError("a reset of the cluster has closed the connection")


_listener = _PoolListener()


def discard_database_connections(drivers: Collection[str], vendor: str) -> None:
    """Discards the connections that were opened before now. The arguments come from an `ExternalSpec`."""
    if sqlalchemy := sys.modules.get("sqlalchemy"):
        if not _listener.resets:
            sqlalchemy.event.listen(sqlalchemy.pool.Pool, "connect", _listener.on_connect)
            sqlalchemy.event.listen(sqlalchemy.pool.Pool, "checkout", _listener.on_checkout)
        _listener.resets += 1
        _listener.drivers = _listener.drivers.union(drivers)
    django = sys.modules.get("django.db")
    if django is not None and sys.modules["django.conf"].settings.configured:
        for connection in django.connections.all():
            if connection.vendor == vendor:
                connection.close()
                if getattr(connection, "pool", None):
                    connection.close_pool()
