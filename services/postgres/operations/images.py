"""Declares the images of PostgreSQL, whose containers `image_servers` and `image_clients` convert."""

from collections.abc import Collection
from pathlib import PurePosixPath

from plugin.images.container import Container
from plugin.images.replacement import HOST_REFERENCE, ProjectPart, port_reference, reference
from plugin.images.support import DatabaseSupport, Image, ImageSupport
from services.postgres.operations.image_clients import convert_variables, find_wrong_passwords, replace_pooler
from services.postgres.operations.image_servers import (
    PASSWORD,
    SERVICE,
    reason_to_keep,
    replace_postgres,
    requested_major,
    share_server,
)

_PATTERN = r"postgres(ql)?(-[0-9]+(-\w+)?)?|postgis|pgvector|pgvecto-rs|timescaledb(-ha|-postgis)?|pgautoupgrade"
_SIMILAR = "paradedb|citus|spilo.*|pg_?duckdb|vchord-postgres|postgres-(?!.*(exporter|backup|meta|mcp)).*"
_HOME = "/var/lib/postgresql"


class _PostgresImage(Image):
    def declared_volumes(self, container: Container) -> list[str]:
        major = requested_major(container.image)
        declared = []
        if major is None or major >= 18:
            declared.append(_HOME)
        if major is None or major < 18:
            declared.append(f"{_HOME}/data")
        return declared

    def has_data_in(self, container: Container, mounts: Collection[str]) -> bool:
        default = "/home/postgres/pgdata/data" if container.image_name == "timescaledb-ha" else f"{_HOME}/data"
        directory = PurePosixPath(container.environment.get("PGDATA") or default)
        return any(directory.is_relative_to(path) for path in mounts if path)


def _shorten_references(total: ProjectPart) -> None:
    port = port_reference(SERVICE)
    for name, value in total.environment.items():
        total.environment[name] = value.replace(f"{HOST_REFERENCE}:{port}", f"{reference('PGHOST')}:{port}")


IMAGES = ImageSupport(
    servers=[_PostgresImage(_PATTERN, replace_postgres, is_durable=True, bitnami_name="postgresql")],
    similar_images={SERVICE: _SIMILAR},
    login_variables={"PGHOST": "PG(USER|DATABASE)"},
    shorten_references=_shorten_references,
    database=DatabaseSupport(
        password_setting=PASSWORD,
        password_variable="PGPASSWORD",  # noqa: S106 - the name of the variable
        default_password="postgres",  # noqa: S106 - for a server that had none
        consoles=("pgadmin", "pgadmin4", "pgweb", "adminer"),
        share_server=share_server,
        replace_pooler=replace_pooler,
        convert_variables=convert_variables,
        find_wrong_passwords=find_wrong_passwords,
        address_variables=lambda host, port: {"PGHOST": host, "PGPORT": str(port)},
        requested_major=requested_major,
        reason_to_keep=reason_to_keep,
    ),
)
