"""The specification of the postgres service: ports, dependencies and environment variables."""

from cluster.spec import DatabaseUrl, EnvironmentVariable, ExternalSpec, PortSpec, ServiceSpec, StandardPort

PASSWORD_SECRET = "postgres.generated_password"  # noqa: S105 - the name of the secret
PATRONI_PREFIX = b"/orrery/postgres/"
"""The prefix of Patroni's keys in kv's system group."""

SPEC = ServiceSpec(
    name="postgres",
    aliases=("postgresql",),
    protocols="PostgreSQL",
    traits={"postgres": ("sql", "short-timeouts")},
    service="services.postgres.main:PostgresService",
    config="services.postgres.config:PostgresConfig",
    processes=3,
    first_port=820,
    standard_port=5432,
    endpoints={"postgres": "postgresql://"},
    more_ports={
        "peer": PortSpec("postgres.peer_listen", 1, 5441, is_inner=True),
        "replica": PortSpec("postgres.replica_listen", 4, 5433, scheme="postgresql://"),
        "api": PortSpec("postgres.api_listen", 5, 5445),
        "patroni": PortSpec("postgres.patroni_listen", 6, 8008, is_inner=True, scheme="http://"),
        "server": PortSpec("postgres.server_listen", 7, 5447, is_inner=True),
    },
    needs={"postgres.kv_peers": ("kv", "peer")},
    standard_ports=(StandardPort("postgres", "postgres", 5432, client_variable="PGPORT"),),
    environment=(
        EnvironmentVariable(
            "DATABASE_URL",
            "postgres",
            takes_all=False,
            related=(
                *("PGHOSTADDR", "PGSERVICE", "PGCLUSTER", "PGDATA", "PGSSL*", "PGREQUIRE*", "PGGSS*"),
                *("PGCHANNELBINDING", "PGTARGETSESSIONATTRS", "POSTGRES_URL", "SPRING_DATASOURCE_URL"),
            ),
            equivalents=(("POSTGRES_URL", "${DATABASE_URL}"), ("SPRING_DATASOURCE_URL", "${JDBC_DATABASE_URL}")),
        ),
        EnvironmentVariable("DATABASE_REPLICA_URL", "replica", takes_all=False),
        EnvironmentVariable("PGPASSWORD", secret=PASSWORD_SECRET),
        *map(EnvironmentVariable, ("PGHOST", "PGPORT", "PGUSER", "PGDATABASE", "JDBC_DATABASE_URL")),
    ),
    database_url=DatabaseUrl(
        "postg",
        variable_words=("PG", "POSTGRES"),
        variables=("DATABASE_URL", "DATABASE_REPLICA_URL", "JDBC_DATABASE_URL", "PGDATABASE"),
    ),
    resource_kinds=("roles", "databases"),
    examples=("psql -c 'select version()'",),
    local_settings=("postgres.bin_dir", "postgres.os_user", "postgres.members", "postgres.follows_clock"),
    extra_modules=("patroni", "psycopg"),
    is_optional=True,
    shares_name=True,
    external=ExternalSpec(
        bin_dir_setting="postgres.bin_dir",
        clock_setting="postgres.follows_clock",
        backup_port="api",
        has_replication=True,
        is_self_contained_alone=True,
        reads_can_write=True,
        django_vendor="postgresql",
        python_drivers=("psycopg", "asyncpg", "pg8000"),
        failure_pattern=(
            "(?:connection|cursor) already closed|InterfaceError: network error|SSL SYSCALL error|Connection terminated"
            "|is not queryable|conn closed|I/O error occurred while sending to the backend|Query read timeout"
            "|current transaction is aborted|commit unexpectedly resulted in rollback|PendingRollbackError"
            "|An error occurred in the current transaction"
        ),
        error_messages={
            "23505": "duplicate key value violates unique constraint",
            "40001": "could not serialize access",
            "40P01": "deadlock detected",
            "57P01": "terminating connection due to administrator command",
        },
    ),
    shared_certificate="postgres-server",
)
