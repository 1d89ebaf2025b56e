"""The calls of the tables service's console page. They use the Iceberg REST API, and a process for each query."""

import asyncio
import os
import sys
from contextlib import suppress
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Meta, Raw, Struct

from cluster.spec import AWS_REGION
from net.http import HttpError
from net.security.tls import TlsSection
from plugin.page_calls import PAGE_ROWS, Call, CallContext, ListPage
from services.tables.client.connection import Connection
from services.tables.mirror.extra import missing_extra_message
from services.tables.names import SEPARATOR

QUERIES_MAX = 2
_QUERY_MODULE = f"{__package__}.query_process"
_CREDENTIAL_VARIABLES = ("AWS_", "ORRERY_", "PYICEBERG_")

_queries: dict[str, asyncio.Event] = {}
"""The event that cancels each running query, by the random ID that its page has chosen."""


class _ListEntries(Struct):
    namespace: list[str] = []
    contains: str = ""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class _Entry(Struct):
    kind: str
    name: str


class _DescribeEntry(Struct):
    namespace: Annotated[list[str], Meta(min_length=1)]
    kind: Literal["table", "view"]
    name: Annotated[str, Meta(min_length=1)]


class _Snapshot(Struct, rename="kebab"):
    snapshot_id: int
    summary: Raw = Raw(b"{}")


class _Metadata(Struct, rename="kebab"):
    """The described part of a table's or view's metadata. Lists stay encoded, because a file can have 32 MiB."""

    location: str
    format_version: int
    schemas: list[Raw]
    current_schema_id: int = 0
    partition_specs: list[Raw] = []
    default_spec_id: int = 0
    current_snapshot_id: int | None = None
    snapshots: list[_Snapshot] = []
    versions: list[Raw] = []
    current_version_id: int = 0


class _Loaded(Struct):
    metadata: _Metadata


class _Cancel(Struct):
    id: Annotated[str, Meta(min_length=16, max_length=64)]


class _Query(_Cancel):
    sql: Annotated[str, Meta(max_length=100_000)]
    timeout_s: Annotated[int, Meta(ge=1, le=120)] = 30


class QueryRequest(Struct):
    """The input of a query's process."""

    connection: Connection
    sql: str
    timeout_s: int


async def _get(context: CallContext, target: str, response_type: Any = Any) -> Any:
    context.api.port = "iceberg"
    status, body = await context.api.forward(f"/v1/namespaces{target}")
    if status != 200:
        raise HttpError(status, msgspec.json.decode(body)["error"]["message"])
    return msgspec.json.decode(body, type=response_type)


def _path(*names: str) -> str:
    return "".join(f"/{quote(name, safe='')}" for name in names)


async def _list_entries(context: CallContext, request: _ListEntries) -> ListPage[_Entry]:
    """Lists the children of a namespace. The catalog has at most 11,000 entries, so each call reads all of them."""
    parent = SEPARATOR.join(request.namespace)
    listing = await _get(context, f"?{urlencode({'parent': parent})}")
    entries = [("namespace", levels[-1]) for levels in listing["namespaces"]]
    note = ""
    try:
        if parent:
            for kind in ("table", "view"):
                listing = await _get(context, _path(parent, f"{kind}s"))
                entries += [(kind, identifier["name"]) for identifier in listing["identifiers"]]
    except HttpError as error:
        if error.status != 403:
            raise
        note = f"{error.message}."  # The user may read only namespaces below this one.
    start = tuple(request.cursor.split(":", 1))  # A cursor has the form KIND:NAME.
    substring = request.contains.lower()
    matching = [(kind, name) for kind, name in entries if substring in name.lower()]
    remaining = sorted(entry for entry in matching if entry >= start)
    page = [_Entry(kind, name) for kind, name in remaining[: request.limit]]
    next_cursor = ":".join(remaining[request.limit]) if len(remaining) > request.limit else ""
    return ListPage(page, next_cursor, len(entries), note)


def _select(items: list[Raw], key: str, value: int) -> Any:
    """Returns the last object whose field `key` equals `value`, or an empty object. A missing field counts as 0."""
    for raw in reversed(items):
        item = msgspec.json.decode(raw)
        if item.get(key, 0) == value:
            return item
    return {}


def _format_type(field_type: Any) -> str:
    match field_type:
        case {"type": "struct", "fields": fields}:
            members = (f"{field['name']}: {_format_type(field['type'])}" for field in fields)
            return f"struct<{', '.join(members)}>"
        case {"type": "list", "element": element}:
            return f"list<{_format_type(element)}>"
        case {"type": "map", "key": key, "value": value}:
            return f"map<{_format_type(key)}, {_format_type(value)}>"
    return str(field_type)


async def _describe_entry(context: CallContext, request: _DescribeEntry) -> dict[str, object]:
    path = _path(SEPARATOR.join(request.namespace), f"{request.kind}s", request.name)
    metadata: _Metadata = (await _get(context, path, _Loaded)).metadata
    version = _select(metadata.versions, "version-id", metadata.current_version_id)
    schema_id = version.get("schema-id", metadata.current_schema_id)  # A view's current version names its schema.
    fields = _select(metadata.schemas, "schema-id", schema_id)["fields"]
    column_names = {field["id"]: field["name"] for field in fields}
    spec = _select(metadata.partition_specs, "spec-id", metadata.default_spec_id)
    partitioning = []
    for field in spec.get("fields", ()):
        source = column_names.get(field.get("source-id"), field["name"])
        partitioning.append(f"{field['transform']}({source})")
    representations = version.get("representations", ())
    return {
        "location": metadata.location,
        "format_version": metadata.format_version,
        "columns": [(field["name"], _format_type(field["type"]), field["required"]) for field in fields],
        "partitioning": partitioning,
        "snapshots": len(metadata.snapshots),
        "records": _current_summary(metadata).get("total-records", ""),
        "definitions": [representation["sql"] for representation in representations if "sql" in representation],
    }


def _current_summary(metadata: _Metadata) -> Any:
    """Returns the summary of the current snapshot, or an empty object."""
    for snapshot in metadata.snapshots:
        if snapshot.snapshot_id == metadata.current_snapshot_id:
            return msgspec.json.decode(snapshot.summary) or {}
    return {}


def _connection(context: CallContext) -> Connection:
    """Returns the addresses of the catalog and the object store, with the caller's credentials for both."""
    node = min(context.api.live_nodes(), key=lambda candidate: context.api.rank(candidate.name), default=None)
    if node is None:
        raise HttpError(503, "no process of tables is running")
    variables = context.aws_variables()
    files = node.client_certificate
    return Connection(
        catalog_url=str(node.endpoints["iceberg"]),
        admin_url="",
        s3_urls=(variables["AWS_ENDPOINT_URL"],),
        access_key=variables["AWS_ACCESS_KEY_ID"],
        secret_key=variables["AWS_SECRET_ACCESS_KEY"],
        session_token=variables.get("AWS_SESSION_TOKEN", ""),
        region=AWS_REGION,
        token=context.token,
        tls=TlsSection(files.certificate, files.key, files.ca) if files else TlsSection(),
    )


async def _run_process(request: QueryRequest, canceled: asyncio.Event) -> Raw:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", _QUERY_MODULE),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={name: value for name, value in os.environ.items() if not name.startswith(_CREDENTIAL_VARIABLES)},
    )
    running = asyncio.create_task(process.communicate(msgspec.json.encode(request)))
    canceling = asyncio.create_task(canceled.wait())
    try:
        done, _ = await asyncio.wait((running, canceling), timeout=request.timeout_s, return_when="FIRST_COMPLETED")
    finally:
        canceling.cancel()
        with suppress(ProcessLookupError):
            process.kill()
        output, _ = await running
    if running not in done:
        raise HttpError(400, "the query was canceled" if done else f"the query took more than {request.timeout_s} s")
    if process.returncode:
        reason = output.decode(errors="replace").strip()
        raise HttpError(400, reason or f"the query's process exited with status {process.returncode}")
    return Raw(output)


async def _query(context: CallContext, request: _Query) -> Raw:
    if problem := missing_extra_message():
        raise HttpError(501, problem)
    if len(_queries) >= QUERIES_MAX or request.id in _queries:
        raise HttpError(429, f"the console runs at most {QUERIES_MAX} queries at a time; try again later")
    _queries[request.id] = canceled = asyncio.Event()
    try:
        return await _run_process(QueryRequest(_connection(context), request.sql, request.timeout_s), canceled)
    finally:
        del _queries[request.id]


async def _cancel(_: CallContext, request: _Cancel) -> None:
    if (canceled := _queries.get(request.id)) is not None:
        canceled.set()


CALLS = {
    "list": Call(_list_entries, _ListEntries, for_readers=True),
    "describe": Call(_describe_entry, _DescribeEntry),
    "query": Call(_query, _Query, needs_key=True),
    "cancel": Call(_cancel, _Cancel, needs_key=True),
}
