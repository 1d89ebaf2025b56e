"""The calls of the postgres service's console page. Each opens a session at the client port, with the user's login.

Both `read` and `write` count as changes. A read-only transaction prevents mistakes, but it is no security boundary:
functions such as `pg_terminate_backend` and `dblink_exec` work in one.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ssl import SSLContext
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from net.http import HttpError
from net.security.tls import TlsFiles, TlsSection
from plugin.page_calls import PAGE_ROWS, Call, CallContext, ListPage, Value
from services.postgres.operations.session_state import SessionBaseline, is_session_command
from services.postgres.operations.text_client import Login, Result, ServerError, TextClient

SESSIONS_MAX = 8
CATALOG_TIMEOUT_S = 10
GRACE_S = 5
"""The time, beyond a statement's limit, for the login and for the server's own report of the timeout."""
LOGIN_CHARACTERS_MAX = 1000
_NEEDS_CONFIRMATION = ("25006", "25001", "2D000")
"""The SQLSTATEs of a statement that writes, that cannot run in a transaction block, or that commits."""
_LIST_RELATIONS = """
    SELECT c.oid, nspname, relname, CASE relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view'
        WHEN 'f' THEN 'foreign table' WHEN 'p' THEN 'partitioned table' ELSE 'table' END
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND (nspname, relname) >= ($1::name, $2::name) AND strpos(lower(nspname || '.' || relname), lower($3)) > 0
    ORDER BY nspname, relname LIMIT $4
"""
_DESCRIBE_RELATION = """
    SELECT nspname, relname, pg_get_userbyid(relowner), CASE WHEN reltuples >= 0 THEN reltuples::bigint END
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = $1
"""
_PARTS = {
    "columns": """
        SELECT attname, format_type(atttypid, atttypmod), concat_ws(' ', CASE WHEN attnotnull THEN 'NOT NULL' END,
            CASE WHEN attidentity <> '' THEN 'IDENTITY' END,
            CASE WHEN attgenerated <> '' THEN 'GENERATED AS ' ELSE 'DEFAULT ' END || pg_get_expr(adbin, adrelid))
        FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum
    """,
    "constraints": "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = $1 ORDER BY 1",
    "indexes": "SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = $1 ORDER BY 1",
}
_NAME_TYPES = "SELECT pg_catalog.format_type(id, modifier) FROM unnest($1::oid[], $2::int[]) AS types (id, modifier)"

_OWN_SESSION = "each statement runs in its own session and transaction"
_sessions: dict[object, TextClient] = {}
"""The open sessions, by the random ID with which a page cancels its statement."""

Text = Annotated[str, Meta(pattern=r"\A[^\x00]*+\Z", max_length=1 << 20)]


class _ListRelations(Struct):
    login: Login
    contains: Text = ""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class _Relation(Struct):
    oid: str
    schema: str
    name: str
    kind: str


class _DescribeRelation(Struct):
    login: Login
    oid: Annotated[str, Meta(pattern=r"\A[0-9]{1,10}\Z")]


class _Cancel(Struct):
    id: Annotated[str, Meta(min_length=16, max_length=64)]


class _Statement(_Cancel):
    login: Login
    sql: Text
    timeout_s: Annotated[int, Meta(ge=1, le=120)] = 30


class _Column(Struct):
    name: str
    type: str


class _StatementResult(Struct):
    """The result that `orrery/console/page/query.js` displays."""

    columns: list[_Column] = []
    rows: list[list[Value | None]] = []
    summary: str = ""
    is_cut: bool = False
    notices: list[str] = []
    is_write: bool = False
    """Whether the statement can change data. `read` has then not run it, or has discarded its effects."""


async def _choose_client(context: CallContext) -> tuple[TextClient, SSLContext | None]:
    """Returns a client for the primary's node, or for any node during a failover. It needs `read` on the service."""
    response = await context.api.request("/v1/postgres/members")
    primary = next((member["name"] for member in response["members"] if member.get("role") == "primary"), "")
    nodes = list(context.api.live_nodes())
    if not nodes:
        raise HttpError(503, "no process of postgres is running")
    node = next((node for node in nodes if node.name == primary), nodes[0])
    tls = None
    if files := node.client_certificate:
        tls = TlsFiles(TlsSection(files.certificate, files.key, files.ca)).new_context("postgresql", is_server=False)
    return TextClient(node.host, node.ports["client"]), tls


@asynccontextmanager
async def _session(
    context: CallContext, login: Login, timeout_s: int = CATALOG_TIMEOUT_S, statement_id: str = ""
) -> AsyncIterator[TextClient]:
    """Yields a session, and converts its errors to HttpError."""
    for text in msgspec.structs.astuple(login):
        if not 0 < len(text) <= LOGIN_CHARACTERS_MAX or "\0" in text:
            raise HttpError(
                400, f"the user, the password and the database must have 1 to {LOGIN_CHARACTERS_MAX} characters"
            )
    client, tls = await _choose_client(context)
    key = statement_id or object()  # A session without an ID counts toward the limit, but no page can cancel it.
    if len(_sessions) >= SESSIONS_MAX or key in _sessions:
        raise HttpError(429, f"the console runs at most {SESSIONS_MAX} statements at a time; try again later")
    _sessions[key] = client
    try:
        async with asyncio.timeout(timeout_s + GRACE_S):
            await client.connect(login, tls, timeout_s)
            yield client
    except ServerError as error:
        is_denied = error.sqlstate.startswith(("28", "42501"))  # Invalid authorization, or insufficient privilege.
        raise HttpError(403 if is_denied else 400, str(error)) from None
    except EOFError:
        raise HttpError(503, "the server closed the connection; a change may or may not have been committed") from None
    except TimeoutError:
        await client.cancel()
        raise HttpError(504, f"no result within {timeout_s} s; a change may or may not have been committed") from None
    except asyncio.CancelledError:
        await client.cancel()
        raise
    finally:
        del _sessions[key]
        client.close()


@asynccontextmanager
async def _catalog_session(context: CallContext, login: Login) -> AsyncIterator[TextClient]:
    """Yields a session in which no name resolves to a function or operator that another role has defined."""
    async with _session(context, login) as client:
        await client.execute("SET search_path = pg_catalog")
        yield client


async def _list_relations(context: CallContext, asked: _ListRelations) -> ListPage[_Relation]:
    schema, _, name = asked.cursor.partition("\0")
    async with _catalog_session(context, asked.login) as client:
        result = await client.execute(_LIST_RELATIONS, (schema, name, asked.contains, str(asked.limit + 1)))
    relations = [_Relation(*row) for row in result.texts()]
    next_cursor = ""
    if len(relations) > asked.limit:
        first_of_next_page = relations[-1]
        next_cursor = f"{first_of_next_page.schema}\0{first_of_next_page.name}"
    return ListPage(relations[: asked.limit], next_cursor)


async def _describe_relation(context: CallContext, asked: _DescribeRelation) -> dict[str, object]:
    async with _catalog_session(context, asked.login) as client:
        result = await client.execute(_DESCRIBE_RELATION, [asked.oid])
        rows = result.texts()
        if not rows:
            raise HttpError(404, "the table does not exist in this database")
        parts = {name: await client.execute(sql, [asked.oid]) for name, sql in _PARTS.items()}
    return {
        **dict(zip(("schema", "name", "owner", "estimated_rows"), rows[0], strict=True)),
        **{name: part.texts() for name, part in parts.items()},
        "is_cut": any(_is_truncated(part) for part in parts.values()),
    }


def _is_truncated(result: Result) -> bool:
    """Returns whether a result lacks rows, or the end of a value."""
    cells = [cell for row in result.rows for cell in row if cell]
    return result.is_cut or any(len(cell.data) < cell.size for cell in cells)


async def _name_columns(client: TextClient, result: Result) -> list[_Column]:
    """Returns a result's columns with the names of their types."""
    if not result.columns:
        return []
    types = list({(oid, modifier) for _, oid, modifier in result.columns})
    oids = ",".join(str(oid) for oid, _ in types)
    modifiers = ",".join(str(modifier) for _, modifier in types)
    formatted = await client.execute(_NAME_TYPES, ["{" + oids + "}", "{" + modifiers + "}"])
    type_names = dict(zip(types, [row[0] for row in formatted.texts()], strict=False))
    return [_Column(name, type_names.get((oid, modifier), "")) for name, oid, modifier in result.columns]


def _reject_session_change(change: str) -> HttpError:
    return HttpError(
        400,
        f"the statement was rolled back: {_OWN_SESSION}, so {change} would not reach the next one. "
        "Use qualified names, a DO block that resets its settings and drops its temporary objects, or psql",
    )


async def _read(context: CallContext, asked: _Statement) -> _StatementResult:
    """Runs a query in a read-only transaction that is never committed."""
    async with _session(context, asked.login, asked.timeout_s, asked.id) as client:
        baseline = await SessionBaseline.read(client, asked.sql)
        await client.execute("BEGIN READ ONLY")
        # A read-only transaction does not stop COPY TO a file or program, and a DO block can catch its errors.
        if not await client.returns_rows(asked.sql):
            return _StatementResult(summary="the statement is not a query", is_write=True)
        try:
            result = await client.execute(asked.sql)
        except ServerError as error:
            if error.sqlstate in _NEEDS_CONFIRMATION:
                return _StatementResult(summary=str(error), is_write=True)
            raise
        # A read-only transaction permits some changes, which the rollback would discard silently.
        assigned = await client.execute("SELECT pg_catalog.pg_current_xact_id_if_assigned()")
        transaction_id = assigned.rows[0][0]
        if transaction_id is not None or "pg_notify" in asked.sql.lower():
            return _StatementResult(summary="the statement needs a commit", is_write=True)
        if change := await baseline.find_change():
            raise _reject_session_change(change)
        columns = await _name_columns(client, result)
        return _StatementResult(columns, result.rows, "", result.is_cut, result.notices)


async def _write(context: CallContext, asked: _Statement) -> _StatementResult:
    """Runs a statement, and commits it unless it has changed its session."""
    async with _session(context, asked.login, asked.timeout_s, asked.id) as client:
        baseline = await SessionBaseline.read(client, asked.sql)
        result = await client.execute_to_completion(asked.sql)
        if is_session_command(result.tag):
            raise HttpError(
                400, f"{result.tag} has no effect: {_OWN_SESSION}. Use qualified names, a DO block, or psql"
            )
        if change := await baseline.find_change():
            if not await baseline.has_ended_transaction():
                raise _reject_session_change(change)
            # A rollback would undo only the last of the statement's transactions.
            result.notices.append(f"WARNING: {_OWN_SESSION}, so {change} does not reach the next one")
        columns = await _name_columns(client, result)
        notices = result.notices + await client.sync()
    return _StatementResult(columns, result.rows, result.tag, result.is_cut, notices, is_write=True)


async def _cancel(_: CallContext, asked: _Cancel) -> None:
    if (client := _sessions.get(asked.id)) is not None:
        await client.cancel()


CALLS = {
    "list": Call(_list_relations, _ListRelations),
    "describe": Call(_describe_relation, _DescribeRelation),
    "read": Call(_read, _Statement, changes_data=True),
    "write": Call(_write, _Statement, changes_data=True),
    "cancel": Call(_cancel, _Cancel, changes_data=True),
}
