"""Assembles a process of the postgres service: the server, the proxy and the administration API."""

import asyncio

from cluster.jobs import spawn_job
from cluster.membership.config import membership_keys
from cluster.pb.orrery.postgres.v1 import postgres_pb2
from cluster.pb.orrery.postgres.v1.postgres_pb2_grpc import add_PostgresServicer_to_server
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import add_SnapshotsServicer_to_server
from cluster.service import Process, Service
from cluster.service.savepoints import UNKNOWN_COUNT, UnchangedSavepoints
from cluster.telemetry import Check
from runtime.tasks import TaskScope
from services.postgres.api import PERMISSIONS, PostgresApi
from services.postgres.config import PostgresConfig
from services.postgres.proxy.ports import build_ports
from services.postgres.replication.patroni import PatroniServer
from services.postgres.routing import Routing
from services.postgres.savepoints.server import ServerSavepoints
from services.postgres.server.base_backup import BaseBackupService
from services.postgres.server.clock import ServerClock
from services.postgres.server.instance import Instance
from services.postgres.server.standalone import StandaloneServer


class PostgresService(Service[PostgresConfig]):
    """One PostgreSQL server, with the ports through which clients and other members reach it."""

    name = "postgres"
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: PostgresConfig) -> None:
        super().__init__(process, config)
        self.routing = Routing()
        self.instance = Instance(config.postgres, config.data_dir, config.tls)
        self.server: StandaloneServer | PatroniServer = StandaloneServer(config.node, self.instance, self.routing)
        """Runs the instance's server, and keeps `routing` up to date."""
        self.savepoints = ServerSavepoints(self.instance)
        if len(config.postgres.members) > 1:
            self.server = PatroniServer(process, config, self.instance, self.routing)
            self.savepoints = UnchangedSavepoints(lambda: UNKNOWN_COUNT)
        self._clock = ServerClock(process, self.instance)
        self._observer: asyncio.Task[None] | None = None
        self._api = PostgresApi(config, self.routing, self.instance)
        port = process.grpc_port(config.postgres.api_listen, [postgres_pb2.DESCRIPTOR])
        add_PostgresServicer_to_server(self._api, port.server)
        process.metrics.register(self._api)
        self._backups = BaseBackupService(process, self.instance, membership_keys(config.membership))
        add_SnapshotsServicer_to_server(self._backups, port.server)

    async def open(self) -> None:
        # A single server replays its WAL before `start_tasks`.
        self._observer = asyncio.create_task(self.instance.progress.observe_replay(lambda: self.checks()[0].ok))
        await self._clock.open()
        await self.server.start()
        await self._backups.load_last_backup_time()
        *ports, peer = build_ports(self.process, self.config.postgres, self.routing, self.instance)
        self.process.ports.extend(ports)
        self.process.internal_ports.append(peer)  # A primary replicates until it has stopped.
        if isinstance(self.server, PatroniServer):
            peer.on_startup = self.server.links.admit_member

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self.server.run(), name="server")
        spawn_job(scope, "statistics", self._api.sample_periodically)

    def checks(self) -> list[Check]:
        reason = self.server.unready_reason
        progress = self.instance.progress.text
        return [Check("server", not reason, f"{reason}; {progress}" if reason and progress else reason)]

    def role(self) -> tuple[str, str]:
        primary = self.routing.roles.primary
        return "leader" if primary == self.config.node else "follower", primary

    def stays_member_after_stop(self) -> bool:
        return True  # A backup through the registry must not omit a stopped service.

    async def finish(self) -> None:
        await self.server.stop()  # The client ports have closed. `close` aborts what still runs.

    async def close(self) -> None:
        if self._observer is not None:
            self._observer.cancel()
        self._clock.close()
        await self.instance.keeper.close()
