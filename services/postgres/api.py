"""The administration API and the metrics, which both report the members and the local server's statistics."""

import asyncio
from collections.abc import Iterator
from typing import Any

import grpc
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from cluster.pb.orrery.postgres.v1 import postgres_pb2 as pb
from cluster.pb.orrery.postgres.v1.postgres_pb2_grpc import PostgresServicer
from cluster.pipeline.permissions import READ
from services.postgres.config import PostgresConfig
from services.postgres.routing import Routing
from services.postgres.server.instance import CONNECTION_ERRORS, Instance

PERMISSIONS = {"Postgres/ListMembers": READ, "Postgres/ListDatabases": READ}
SAMPLE_INTERVAL_S = 10.0
_DATABASES = """
    SELECT namesend(d.datname) AS name, namesend(pg_get_userbyid(datdba)) AS owner,
        pg_database_size(d.oid) AS size_bytes,
        (SELECT count(*) FROM pg_stat_activity
            WHERE datid = d.oid AND backend_type = 'client backend' AND pid <> pg_backend_pid()) AS connections,
        xact_commit AS commits, xact_rollback AS rollbacks, deadlocks
    FROM pg_database d JOIN pg_stat_database s ON s.datid = d.oid WHERE NOT datistemplate ORDER BY d.datname
"""
_DATABASE_METRICS = (
    (GaugeMetricFamily, "connections", "connections", "Client connections to the local server, by database."),
    (GaugeMetricFamily, "database_size_bytes", "size_bytes", "Size of each database in bytes."),
    (CounterMetricFamily, "commits", "commits", "Committed transactions, by database."),
    (CounterMetricFamily, "rollbacks", "rollbacks", "Transactions that were rolled back, by database."),
    (CounterMetricFamily, "deadlocks", "deadlocks", "Detected deadlocks, by database."),
)


class PostgresApi(PostgresServicer):
    """The gRPC servicer, and the collector of the service's metrics."""

    def __init__(self, config: PostgresConfig, routing: Routing, instance: Instance) -> None:
        self._node = config.node
        member_names = [member.partition("=")[0] for member in config.postgres.members]
        self._members = sorted({config.node, *member_names})
        self._routing = routing
        self._instance = instance
        self._databases: list[Any] = []
        """The rows of the latest sample, or none if it failed."""
        self._querying = asyncio.Lock()
        """Limits the node to one of the server's connection slots."""

    async def ListMembers(self, request: pb.ListMembersRequest, context: Any) -> pb.ListMembersResponse:  # noqa: N802
        response = pb.ListMembersResponse()
        for name in self._members:
            role = self._role_of(name)
            lag = self._routing.lag_bytes.get(name)
            response.members.add(name=name, role=role, state="running" if role else "unavailable", lag_bytes=lag)
        return response

    async def ListDatabases(self, request: pb.ListDatabasesRequest, context: Any) -> pb.ListDatabasesResponse:  # noqa: N802
        if problem := await self._sample():
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"cannot query the server: {problem}")
        fields = pb.Database.DESCRIPTOR.fields_by_name
        databases = [pb.Database(**{name: row[name] for name in fields}) for row in self._databases]
        return pb.ListDatabasesResponse(databases=databases)

    async def sample_periodically(self) -> None:
        while True:
            if self._role_of(self._node):
                await self._sample()
            await asyncio.sleep(SAMPLE_INTERVAL_S)

    def collect(self) -> Iterator[Metric]:
        role = self._role_of(self._node)
        lag = self._routing.lag_bytes.get(self._node, 0)
        yield GaugeMetricFamily("orrery_postgres_up", "Whether the local server serves clients.", bool(role))
        yield GaugeMetricFamily(
            "orrery_postgres_primary", "Whether the local server is the primary.", role == "primary"
        )
        yield GaugeMetricFamily("orrery_postgres_replication_lag_bytes", "WAL that is not replayed locally yet.", lag)
        if role == "primary" and len(self._members) > 1:
            text = "Replicas that stream from this primary. Each can confirm commits."
            yield GaugeMetricFamily("orrery_postgres_replicas", text, len(self._routing.roles.replicas))
        for kind, name, column, text in _DATABASE_METRICS:
            family = kind(f"orrery_postgres_{name}", text, labels=["database"])
            if role:
                for row in self._databases:
                    family.add_metric([row["name"]], row[column] or 0)
            yield family

    def _role_of(self, member: str) -> str:
        """Returns `primary`, `replica`, or an empty string if the member is unavailable."""
        roles = self._routing.roles
        if member == roles.primary:
            return "primary"
        if member in roles.replicas:
            return "replica"
        return ""

    async def _sample(self) -> str:
        """Reads the statistics of the databases. Returns the error, or an empty string."""
        try:
            async with self._querying, self._instance.connect() as connection:
                rows = await connection.fetch(_DATABASES)
        except CONNECTION_ERRORS as error:
            self._databases = []
            return str(error) or type(error).__name__
        databases = [dict(row) for row in rows]
        for database in databases:
            for column in ("name", "owner"):
                # A name has the encoding of the session that created it.
                database[column] = database[column].decode(errors="backslashreplace")
        self._databases = databases
        return ""
