"""A server without replicas."""

import logging
import signal

import asyncpg

from cluster.external.server import ServerError
from services.postgres.routing import Roles, Routing
from services.postgres.server.instance import CONNECTION_ERRORS, Instance
from services.postgres.server.parameters import HBA_RULES, format_parameters, server_parameters
from services.postgres.server.system_settings import start_with_fallback
from services.postgres.server.unlogged import import_pending_rows

STOP_S_MAX = 4.0
"""Seconds for the exit of a server without unsaved data, after which the shutdown is immediate."""

_log = logging.getLogger(__name__)


class StandaloneServer:
    """Runs the postmaster as the keeper's command, and restarts it if it exits."""

    def __init__(self, node: str, instance: Instance, routing: Routing) -> None:
        self.instance = instance
        self._node = node
        self._routing = routing
        self._is_stopping = False

    @property
    def unready_reason(self) -> str:
        return "" if self._routing.roles.primary else "waiting for the server to start"

    async def start(self) -> None:
        instance = self.instance
        await instance.open()
        managed = {
            **instance.tls_parameters,
            "listen_addresses": "127.0.0.1",
            "port": str(instance.port),
            "unix_socket_directories": f'"{instance.socket_dir}"',
            "hba_file": await instance.write_file("pg_hba.conf", "\n".join(HBA_RULES)),
            "ident_file": await instance.write_file("pg_ident.conf", ""),
        }
        # The file in the data directory may have been written for another server. ALTER SYSTEM overrides this file,
        # but not the command line.
        text = format_parameters(server_parameters(instance.section), instance.data)
        file = await instance.write_file("postgresql.conf", text)
        self._options = [f"--config-file={file}", *(f"--{name}={value}" for name, value in managed.items())]
        if not instance.has_data:
            await instance.initialize()
            await instance.set_superuser(*self._options)
        await self._start_postmaster()
        try:
            await self._create_database()
            await import_pending_rows(instance)
        except CONNECTION_ERRORS as error:
            raise ServerError(f"cannot prepare the database {instance.section.database_name}: {error!r}") from error
        self._routing.update(Roles(self._node))

    async def run(self) -> None:
        while True:
            code = await self.instance.keeper.wait()
            self._routing.update(Roles())
            if self._is_stopping:
                return
            _log.error("the server exited, restarting it", extra={"exit_code": code})
            await self.instance.run("rm", "-f", f"{self.instance.data}/postmaster.pid")
            await self._start_postmaster()
            self._routing.update(Roles(self._node))

    async def stop(self) -> None:
        self._is_stopping = True
        await self.instance.save(signal.SIGINT)
        await self.instance.keeper.stop(signal.SIGINT, STOP_S_MAX)

    async def _create_database(self) -> None:
        instance = self.instance
        try:
            await instance.create_database()
        except (asyncpg.InvalidAuthorizationSpecificationError, asyncpg.InsufficientPrivilegeError):
            # Only a superuser may send the node's session settings.
            _log.info("restarting the server to set the superuser's password and attributes")
            instance.keeper.send_signal(signal.SIGINT)
            await instance.keeper.wait()
            await instance.set_superuser(*self._options)
            await self._start_postmaster()
            await instance.create_database()

    async def _start_postmaster(self) -> None:
        await start_with_fallback(self.instance, self._options, self.instance.start)
