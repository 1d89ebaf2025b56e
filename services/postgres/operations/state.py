"""Describes and ages the committed rows of all databases. See `plugin.state`."""

import json
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress

import asyncpg

from net.bearer import INTERNAL_CLIENT
from net.http import HttpError
from plugin.service_api import ServiceApiClient
from plugin.state import PLACE_ENTRIES_MAX, VALUE_BYTES_MAX, ServiceState

_SETTINGS = {
    "application_name": INTERNAL_CLIENT,
    "default_transaction_read_only": "on",
    "lock_timeout": "200ms",
    "statement_timeout": "0",
    "search_path": "pg_catalog",
    "role": "none",
    "bytea_output": "hex",
}
"""They override the defaults of the database. Only DDL, TRUNCATE and LOCK in an open transaction block a reader."""
_LIST_DATABASES = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate"
_LIST_SEQUENCES = "SELECT schemaname || '.' || sequencename, coalesce(last_value, 0) FROM pg_sequences"
_LIST_TABLES = """
    WITH serial (relation, number) AS (
        SELECT attrelid, attnum FROM pg_attribute WHERE attidentity <> ''
        UNION SELECT adrelid, adnum FROM pg_attrdef JOIN pg_depend ON objid = pg_attrdef.oid
            JOIN pg_sequence ON seqrelid = refobjid WHERE classid = 'pg_attrdef'::regclass
    ), surrogate (relation, number) AS (
        SELECT * FROM serial
        UNION SELECT conrelid, conkey[1] FROM pg_constraint JOIN serial ON (confrelid, confkey[1]) = (relation, number)
    )
    SELECT nspname, relname,
        format(CASE relkind WHEN 'r' THEN 'ONLY %I.%I' ELSE '%I.%I' END, nspname, relname) AS source,
        ARRAY(
            SELECT attname::text FROM pg_attribute JOIN surrogate ON (attrelid, attnum) = (relation, number)
            WHERE attrelid = c.oid
        ) AS surrogates,
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND atttypid = 'bytea'::regtype) AS binaries
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
"""
"""Lists the tables that belong to no extension. A surrogate is a column that a sequence fills, or its foreign key."""
_READ_ROWS = """
    SELECT CASE WHEN octet_length(document) > {bytes_max} THEN json_build_object('md5', md5(document))::text
        ELSE document END
    FROM (SELECT row_to_json(each_row.*)::text FROM {source} each_row LIMIT {limit}) AS documents (document)
"""
_ALLOW_AGING = "SET default_transaction_read_only = off; SET session_replication_role = replica"
"""The role turns triggers off, except those that are enabled as ALWAYS or REPLICA."""
_LIST_AGING_TABLES = """
    SELECT format('%I.%I', nspname, relname), array_agg(ARRAY[attname::text, quote_ident(attname)])
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
    WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
        AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique AND attnum = ANY (indkey))
    GROUP BY nspname, relname
"""
"""Lists partitions instead of their parent, whose UPDATE would also write to the server of a foreign partition."""
_LOCATE_ROWS = "SELECT ctid, row_to_json(each_row.*)::text FROM ONLY {table} each_row LIMIT {limit}"
_AGE_ROW = """
    UPDATE ONLY {table} SET ({columns}) = (SELECT {columns} FROM json_populate_record(NULL::{table}, $2))
    WHERE ctid = $1
"""


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each row. A place names its database only if the table's name occurs in an earlier one."""
    places: set[str] = set()
    for database in await _list_databases(variables):
        async with _connect(variables, database) as connection:
            await _read_sequences(connection, database, state)
            for table in await connection.fetch(_LIST_TABLES):
                name = f"{table['nspname']}.{table['relname']}".removeprefix("public.")
                place = f"postgres:{name}"
                if place in places:
                    place += f" (database {database})"
                places.add(place)
                await _read_table(connection, table, place, state)


async def age_data(api: ServiceApiClient, variables: Mapping[str, str], age: Callable[[bytes], bytes]) -> None:
    """Ages the columns of any type, except those of unique keys. It skips a table that rejects the change."""
    for database in await _list_databases(variables):
        async with _connect(variables, database) as connection:
            await connection.execute(_ALLOW_AGING)
            for table, columns in await connection.fetch(_LIST_AGING_TABLES):
                with suppress(asyncpg.PostgresError):
                    await _age_table(connection, table, dict(columns), age)


async def _age_table(
    connection: "asyncpg.Connection[asyncpg.Record]",
    table: str,
    quoted_columns: Mapping[str, str],
    age: Callable[[bytes], bytes],
) -> None:
    rows = await connection.fetch(_LOCATE_ROWS.format(table=table, limit=PLACE_ENTRIES_MAX))
    for location, document in rows:
        aged_document = age(document.encode()).decode()
        fields = json.loads(document, parse_float=str, parse_int=str)
        aged_fields = json.loads(aged_document, parse_float=str, parse_int=str)
        changed = [quoted for column, quoted in quoted_columns.items() if aged_fields.get(column) != fields[column]]
        if changed:
            statement = _AGE_ROW.format(table=table, columns=", ".join(changed))
            await connection.execute(statement, location, aged_document)


async def _list_databases(variables: Mapping[str, str]) -> list[str]:
    async with _connect(variables, "postgres") as connection:
        return sorted(row["datname"] for row in await connection.fetch(_LIST_DATABASES))


@asynccontextmanager
async def _connect(variables: Mapping[str, str], database: str) -> AsyncIterator["asyncpg.Connection[asyncpg.Record]"]:
    """Provides a session of the superuser, and converts its errors to HttpError."""
    tls = None
    if "PGSSLROOTCERT" in variables:
        tls = ssl.create_default_context(cafile=variables["PGSSLROOTCERT"])
        tls.load_cert_chain(variables["PGSSLCERT"], variables["PGSSLKEY"])
    try:
        connection = await asyncpg.connect(
            host=variables["PGHOST"],
            port=int(variables["PGPORT"]),
            user=variables["PGUSER"],
            password=variables["PGPASSWORD"],
            database=database,
            ssl=tls or False,
            server_settings=_SETTINGS,
        )
        try:
            if connection.get_server_version().major >= 17:
                await connection.execute("SET transaction_timeout = 0")
            yield connection
        finally:
            await connection.close()  # A remaining session would make the test's DROP DATABASE wait.
    except (asyncpg.PostgresError, asyncpg.InterfaceError) as error:
        raise HttpError(503, str(error)) from error


async def _read_sequences(connection: "asyncpg.Connection[asyncpg.Record]", database: str, state: ServiceState) -> None:
    try:
        rows = await connection.fetch(_LIST_SEQUENCES)
    except asyncpg.LockNotAvailableError:
        state.gaps[f"postgres:{database}"] = "one of its sequences is locked"
        return
    for name, last_value in rows:
        state.sequences[f"{database}.{name}"] = last_value


async def _read_table(
    connection: "asyncpg.Connection[asyncpg.Record]", table: asyncpg.Record, place: str, state: ServiceState
) -> None:
    query = _READ_ROWS.format(source=table["source"], limit=PLACE_ENTRIES_MAX + 1, bytes_max=VALUE_BYTES_MAX)
    try:
        rows = await connection.fetch(query)
    except asyncpg.LockNotAvailableError:
        state.gaps[place] = "it is locked"
        return
    if len(rows) > PLACE_ENTRIES_MAX:
        state.skip_large_place(place)
        return
    for (document,) in rows:
        fields = json.loads(document, parse_float=str, parse_int=str)
        for column, value in fields.items():
            if value is not None and column in table["surrogates"]:
                fields[column] = "*"
            elif value is not None and column in table["binaries"]:
                fields[column] = bytes.fromhex(value.removeprefix("\\x"))
        state.add(place, fields)
