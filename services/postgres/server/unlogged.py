"""Carries unlogged tables and sequences through a copy of a running server, whose recovery would empty them.

Before the copy, the server exports them to a new folder in its data directory. In the copy, that folder is renamed to
PENDING, and the first primary imports it. The rows can be slightly older than those of the logged tables.
"""

# ruff: noqa: S608
import json
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.external.directory import DATA
from services.postgres.server.parameters import EXACT_TEXT, UNLOGGED_EXPORTS

if TYPE_CHECKING:  # Commands import this module too.
    from services.postgres.server.instance import Instance

PENDING = "pgsql_tmp.orrery_unlogged"
"""pg_basebackup skips names with this prefix, so no clone imports the rows again."""
_BEGIN = "BEGIN ISOLATION LEVEL REPEATABLE READ;" + "".join(f"SET LOCAL {setting};" for setting in EXACT_TEXT)
_RELATIONS = """
    SELECT oid::regclass AS name, relkind, relhastriggers, relhasrules,
        format('%s/{folder}/%s.%s', current_setting('data_directory'),
            (SELECT oid FROM pg_database WHERE datname = current_database()), oid) AS file
    FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S')
"""
_EXPORT = f"""{_BEGIN}
    SET LOCAL lock_timeout = '10s';
    COPY (SELECT WHERE false) TO PROGRAM 'mkdir -p {{folder}}';
    DO $$ DECLARE r record; BEGIN FOR r IN {_RELATIONS} LOOP
        IF r.relkind = 'S' THEN
            EXECUTE format('COPY (SELECT last_value, is_called FROM %s) TO %L', r.name, r.file);
        ELSE
            EXECUTE format('COPY %s TO %L (ENCODING SQL_ASCII)', r.name, r.file);
        END IF;
    END LOOP; END $$;
    COMMIT;
"""
_IMPORT = f"""{_BEGIN}
    SET LOCAL synchronous_commit = local;
    SET LOCAL search_path = pg_catalog, public;
    DO $$ DECLARE r record; fields text[]; BEGIN FOR r IN {_RELATIONS} LOOP
        CONTINUE WHEN (pg_stat_file(r.file, true)).size IS NULL;
        IF r.relkind = 'S' THEN
            fields := string_to_array(pg_read_file(r.file), chr(9));
            PERFORM setval(r.name, fields[1]::bigint, fields[2]::boolean);
            CONTINUE;
        END IF;
        BEGIN
            UPDATE pg_class SET (relhastriggers, relhasrules) = (false, false) WHERE oid = r.name;
            EXECUTE format('DELETE FROM ONLY %s', r.name);
            EXECUTE format('COPY %s FROM %L (ENCODING SQL_ASCII)', r.name, r.file);
            UPDATE pg_class SET (relhastriggers, relhasrules) = (r.relhastriggers, r.relhasrules) WHERE oid = r.name;
        EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
            RAISE WARNING 'the unlogged table % is empty, because it was altered during the copy: %', r.name, SQLERRM;
        END;
    END LOOP; END $$;
    COMMIT;
"""
"""No trigger fires, as in `Relation.refill`. The DELETE allows a repetition after an interrupted start."""


def new_folder() -> str:
    """Returns the folder for an export, relative to the data directory."""
    return f"{UNLOGGED_EXPORTS}/{secrets.token_hex(8)}"


def export_sql(folder: str) -> str:
    """Returns the statements that export the unlogged relations of the current database."""
    return _EXPORT.format(folder=folder)


def removal_sql(folder: str) -> str:
    """Returns the statement that deletes a folder as the server's user."""
    return f"COPY (SELECT WHERE false) TO PROGRAM 'rm -rf {folder}';"


def databases_sql(data: Path) -> str:
    """Returns a query for a JSON array of the databases that have unlogged relations, or "" if none has."""
    oids = {fork.parent.name for fork in data.glob("base/*/*_init") if fork.parent.name.isdecimal()}
    if not oids:
        return ""
    return f"SELECT to_json(ARRAY(SELECT datname FROM pg_database WHERE datallowconn AND oid IN ({', '.join(oids)})));"


def mark_pending(copied_data: Path, folder: str) -> None:
    """Makes the first primary with a copy of the data directory import a folder, if it exists."""
    with suppress(FileNotFoundError):
        (copied_data / folder).rename(copied_data / PENDING)


@asynccontextmanager
async def exported_rows(instance: "Instance") -> AsyncIterator[str]:
    """Keeps an export in the data directory of a primary, and yields its folder."""
    folder = new_folder()
    try:
        await _run_in_databases(instance, export_sql(folder))
        yield folder
    finally:
        await _remove(instance, folder)


async def import_pending_rows(instance: "Instance") -> None:
    """Imports and deletes PENDING, if it exists. The server must be the primary."""
    if (instance.node_dir / DATA / PENDING).exists():
        await _run_in_databases(instance, _IMPORT.format(folder=PENDING))
        await _remove(instance, PENDING)


async def _run_in_databases(instance: "Instance", script: str) -> None:
    query = databases_sql(instance.node_dir / DATA)
    if not query:
        return
    async with instance.connect() as connection:
        names = json.loads(await connection.fetchval(query))
    for name in names:
        connection = await instance.open_connection(name, query_s_max=None)
        try:
            await connection.execute(script)
        finally:
            connection.terminate()


async def _remove(instance: "Instance", folder: str) -> None:
    if (instance.node_dir / DATA / folder).exists():
        async with instance.connect() as connection:
            await connection.execute(removal_sql(folder))
