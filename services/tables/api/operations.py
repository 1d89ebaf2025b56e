"""The operations of the Iceberg REST API. Each checks the caller's grants. They raise CatalogError or AccessDenied."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from hashlib import sha256
from typing import Annotated, NamedTuple, TypeAlias, TypeVar
from urllib.parse import parse_qsl, unquote

from msgspec import Meta, Raw

from cluster.pipeline import Caller
from net.http import Request, Response, json_response
from net.rpc.response_budget import ResponseBudget
from services.tables import errors
from services.tables.catalog import Catalog, MetadataFile
from services.tables.errors import CatalogError, require
from services.tables.grants import require_entry, require_namespace
from services.tables.metadata.commits import Commit, CreateTable, CreateView, TableCommit, ViewCommit
from services.tables.metadata.documents import REQUEST_VALUES_MAX, Document, check_limits, decode
from services.tables.names import SEPARATOR, Identifier, Kind, Levels, validate_namespace
from services.tables.state import CreateNamespace, DropNamespace, RenameEntry, UpdateNamespace

T = TypeVar("T")

TRANSACTION_TABLES_MAX = 100
NAMESPACE_REQUEST_BYTES_MAX = 64 << 10
IDEMPOTENCY_KEY_LIFETIME = "PT5M"
NO_CONTENT = Response(204, content_type="")


class _CreateNamespace(Document):
    namespace: Levels
    properties: dict[str, str] | None = None


class _UpdateProperties(Document):
    updates: dict[str, str] | None = None
    removals: list[str] | None = None


class _Register(Document):
    name: str
    metadata_location: str
    overwrite: bool = False


class _Rename(Document):
    source: Identifier
    destination: Identifier


class _Transaction(Document):
    table_changes: Annotated[list[TableCommit], Meta(min_length=1, max_length=TRANSACTION_TABLES_MAX)]


class Call(NamedTuple):
    """A request with its caller and the parameters of its path."""

    request: Request
    caller: Caller
    namespace: Levels
    name: str
    request_key: bytes = b""
    """The digest of the idempotency key, or empty."""
    is_replay: bool = False
    """Whether a request with the same idempotency key has succeeded. The operation then only builds its response."""

    @property
    def identifier(self) -> Identifier:
        return Identifier(self.namespace, self.name)

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(self.request.query, keep_blank_values=True))

    def body(self, kind: type[T]) -> T:
        check_limits(self.request.body, REQUEST_VALUES_MAX)
        return decode(self.request.body, kind)


Operation: TypeAlias = Callable[[Call], Awaitable[Response]]


def _etag(location: str, digest: str) -> str:
    tag = sha256((digest + location).encode()).hexdigest()[:32]
    return f'"{tag}"'


def _metadata_response(file: MetadataFile) -> Response:
    document = {"metadata-location": file.location, "metadata": Raw(file.content), "config": {}}
    return json_response(document, headers=[("etag", _etag(file.location, file.digest))])


def page_token(name: str) -> str:
    """Returns the token of the page that starts with a name."""
    return name.encode().hex()


def _page(call: Call, field: str, names: Iterable[str], item: Callable[[str], object]) -> Response:
    """Returns the requested page of a listing. A token is the hexadecimal form of the first name of its page."""
    query = call.query
    try:
        start = bytes.fromhex(query.get("pageToken", "")).decode()
        size = int(query.get("pageSize", 1 << 30))
    except ValueError:
        raise CatalogError(errors.BAD_REQUEST, "Invalid pageToken or pageSize") from None
    require(size > 0, "pageSize must be positive")
    remaining = sorted(name for name in names if name >= start)
    if "pageToken" not in query:  # Such a client does not request further pages.
        size = len(remaining)
    token = page_token(remaining[size]) if len(remaining) > size else None
    return json_response({field: [item(name) for name in remaining[:size]], "next-page-token": token})


class Operations:
    """The operations, and their routes."""

    def __init__(self, catalog: Catalog, client_defaults: Mapping[str, str], budget: ResponseBudget) -> None:
        """Creates the operations. Clients receive `client_defaults` as the defaults of their catalog properties."""
        self._catalog = catalog
        self._client_defaults = client_defaults
        self._budget = budget
        namespace = "/namespaces/{namespace}"
        self.routes: dict[str, tuple[str, Operation]] = {
            "GET /config": ("getConfig", self._get_config),
            "GET /namespaces": ("listNamespaces", self._list_namespaces),
            "POST /namespaces": ("createNamespace", self._create_namespace),
            f"GET {namespace}": ("loadNamespaceMetadata", self._load_namespace),
            f"HEAD {namespace}": ("namespaceExists", self._namespace_exists),
            f"DELETE {namespace}": ("dropNamespace", self._drop_namespace),
            f"POST {namespace}/properties": ("updateProperties", self._update_namespace),
            f"POST {namespace}/register": ("registerTable", partial(self._register, "table")),
            f"POST {namespace}/register-view": ("registerView", partial(self._register, "view")),
            f"POST {namespace}/tables/{{table}}/metrics": ("reportMetrics", partial(self._exists, "table")),
            "POST /transactions/commit": ("commitTransaction", self._commit_transaction),
        }
        """The OpenAPI operation ID and the function of each operation, by its method and its path below /v1."""
        kinds: tuple[Kind, ...] = ("table", "view")
        for kind in kinds:
            entry = f"{namespace}/{kind}s/{{{kind}}}"
            title = kind.title()
            commit_name = "updateTable" if kind == "table" else "replaceView"
            self.routes |= {
                f"GET {namespace}/{kind}s": (f"list{title}s", partial(self._list, kind)),
                f"POST {namespace}/{kind}s": (f"create{title}", partial(self._create, kind)),
                f"GET {entry}": (f"load{title}", partial(self._load, kind)),
                f"HEAD {entry}": (f"{kind}Exists", partial(self._exists, kind)),
                f"POST {entry}": (commit_name, partial(self._commit, kind)),
                f"DELETE {entry}": (f"drop{title}", partial(self._drop, kind)),
                f"POST /{kind}s/rename": (f"rename{title}", partial(self._rename, kind)),
            }

    async def _get_config(self, call: Call) -> Response:
        endpoints = [route.replace(" ", " /v1/{prefix}") for route in self.routes if route != "GET /config"]
        lifetime = {"idempotency-key-lifetime": IDEMPOTENCY_KEY_LIFETIME}
        return json_response({"defaults": self._client_defaults, "overrides": {}, "endpoints": endpoints, **lifetime})

    async def _list_namespaces(self, call: Call) -> Response:
        text = call.query.get("parent", "")
        state = await self._catalog.read()
        if text not in state.namespaces:
            text = unquote(text)  # pyiceberg encodes this parameter twice.
        parent = tuple(text.split(SEPARATOR)) if text else ()
        # A namespace is listed if the caller may read it or a namespace below it.
        namespaces = (tuple(key.split(SEPARATOR)) for key in state.namespaces)
        readable = [levels for levels in namespaces if call.caller.allows("read", ".".join(levels))]
        depth = len(parent)
        descendants = [levels for levels in readable if len(levels) > depth and levels[:depth] == parent]
        names = {levels[depth] for levels in descendants}
        if parent and not names:
            require_namespace(call.caller, "read", parent)
            state.namespace(parent)  # Raises if the parent does not exist.
        return _page(call, "namespaces", names, lambda name: (*parent, name))

    def _namespace_body(self, call: Call, kind: type[T]) -> T:
        limit = NAMESPACE_REQUEST_BYTES_MAX
        require(len(call.request.body) <= limit, f"This request may have at most {limit} bytes")
        return call.body(kind)

    async def _create_namespace(self, call: Call) -> Response:
        body = self._namespace_body(call, _CreateNamespace)
        validate_namespace(body.namespace)
        require_namespace(call.caller, "admin", body.namespace)
        if not call.is_replay:
            await self._catalog.reject_denied_creation(call.caller, body.namespace)
            self._catalog.require_free_space()
            await self._catalog.propose(CreateNamespace(call.request_key, body.namespace, body.properties or {}))
        return json_response({"namespace": body.namespace, "properties": body.properties or {}})

    async def _load_namespace(self, call: Call) -> Response:
        require_namespace(call.caller, "read", call.namespace)
        properties = (await self._catalog.read()).namespace(call.namespace).properties
        return json_response({"namespace": call.namespace, "properties": properties})

    async def _namespace_exists(self, call: Call) -> Response:
        await self._load_namespace(call)
        return NO_CONTENT

    async def _drop_namespace(self, call: Call) -> Response:
        require_namespace(call.caller, "admin", call.namespace)
        if not call.is_replay:
            await self._catalog.propose(DropNamespace(call.request_key, call.namespace))
        return NO_CONTENT

    async def _update_namespace(self, call: Call) -> Response:
        require_namespace(call.caller, "admin", call.namespace)
        body = self._namespace_body(call, _UpdateProperties)
        missing = set[str]()
        updates = body.updates or {}
        removals = sorted({*(body.removals or ())})
        both = [name for name in removals if name in updates]
        require(not both, f"Cannot remove and update the same keys: {both}", errors.UNPROCESSABLE)
        if not call.is_replay:
            self._catalog.require_free_space()
            command = UpdateNamespace(call.request_key, call.namespace, updates, removals)
            missing.update(await self._catalog.propose(command))
        removed = [name for name in removals if name not in missing]
        return json_response({"updated": list(updates), "removed": removed, "missing": sorted(missing)})

    async def _list(self, kind: Kind, call: Call) -> Response:
        require_namespace(call.caller, "read", call.namespace)
        entries = (await self._catalog.read()).namespace(call.namespace).entries
        names = (name for name, entry in entries.items() if entry.kind == kind)
        namespace = ".".join(call.namespace)
        names = (name for name in names if not call.caller.denies("read", f"{namespace}.{name}"))
        return _page(call, "identifiers", names, partial(Identifier, call.namespace))

    async def _exists(self, kind: Kind, call: Call) -> Response:
        require_entry(call.caller, call.identifier, "read")
        state = await self._catalog.read()
        state.entry(kind, call.identifier)  # Raises if the entry does not exist.
        return NO_CONTENT

    async def _load(self, kind: Kind, call: Call) -> Response:
        require_entry(call.caller, call.identifier, "read")
        if call.request.query:
            snapshots = call.query.get("snapshots", "all").lower()
            require(snapshots in ("all", "refs"), "snapshots must be all or refs")
        return await self._respond_with_entry(kind, call.identifier, call.request.headers.get("if-none-match"))

    async def _respond_with_entry(self, kind: Kind, identifier: Identifier, known_etag: str | None = None) -> Response:
        entry = (await self._catalog.read()).entry(kind, identifier)
        if known_etag and known_etag == _etag(entry.metadata_location, entry.digest):
            return Response(304, content_type="", headers=[("etag", known_etag)])
        async with self._budget.reserve(entry.size):
            content = await self._catalog.read_metadata(entry)
            return _metadata_response(MetadataFile(entry.metadata_location, content, entry.digest))

    async def _respond_with_file(self, file: MetadataFile) -> Response:
        async with self._budget.reserve(len(file.content)):
            return _metadata_response(file)

    async def _create(self, kind: Kind, call: Call) -> Response:
        require_namespace(call.caller, "write", call.namespace)
        body = call.body(CreateTable) if kind == "table" else call.body(CreateView)
        identifier = Identifier(call.namespace, body.name)
        require_entry(call.caller, identifier, "write")
        if isinstance(body, CreateTable) and body.stage_create:
            content = await self._catalog.stage(call.caller, identifier, body.as_commit())
            return json_response({"metadata": Raw(content), "config": {}})
        return await self._commit_one(call, identifier, body.as_commit())

    async def _commit(self, kind: Kind, call: Call) -> Response:
        require_entry(call.caller, call.identifier, "write", "read")  # The response contains the table's metadata.
        commit = call.body(TableCommit) if kind == "table" else call.body(ViewCommit)
        try:
            return await self._commit_one(call, call.identifier, commit)
        except CatalogError as error:
            # For a staged table, an existing table violates the requirement `assert-create`.
            is_conflict = error.code == errors.ALREADY_EXISTS and error.message.startswith("Table")
            require(not is_conflict, "Requirement failed: table already exists", errors.COMMIT_FAILED)
            raise

    async def _commit_one(self, call: Call, identifier: Identifier, commit: Commit) -> Response:
        if call.is_replay:
            # The key may have been used for another table, and the table may have changed since its creation.
            require_entry(call.caller, identifier, "read")
            return await self._respond_with_entry(commit.kind, identifier)
        (file,) = await self._catalog.commit(call.caller, {identifier: commit}, call.request_key)
        return await self._respond_with_file(file)

    async def _commit_transaction(self, call: Call) -> Response:
        changes = call.body(_Transaction).table_changes
        commits = {change.identifier: change for change in changes if change.identifier is not None}
        require(len(commits) == len(changes), "Each change of a transaction needs the identifier of a different table")
        for identifier in commits:
            identifier.validate()
            require_entry(call.caller, identifier, "write", "read")
        if not call.is_replay:
            await self._catalog.commit(call.caller, commits, call.request_key)
        return NO_CONTENT

    async def _register(self, kind: Kind, call: Call) -> Response:
        require_namespace(call.caller, "write", call.namespace)
        body = call.body(_Register)
        identifier = Identifier(call.namespace, body.name)
        location = body.metadata_location
        require_entry(call.caller, identifier, "write", "read")
        if call.is_replay:
            return await self._respond_with_entry(kind, identifier)
        file = await self._catalog.register(
            call.caller, kind, identifier, location, call.request_key, overwrite=body.overwrite
        )
        return await self._respond_with_file(file)

    async def _rename(self, kind: Kind, call: Call) -> Response:
        body = call.body(_Rename)
        for identifier in (body.source, body.destination):
            identifier.validate()
            require_entry(call.caller, identifier, "write")
        require_entry(call.caller, body.source, "read")  # The client may be able to read the destination.
        if not call.is_replay:
            await self._catalog.propose(RenameEntry(call.request_key, kind, body.source, body.destination))
        return NO_CONTENT

    async def _drop(self, kind: Kind, call: Call) -> Response:
        require_entry(call.caller, call.identifier, "write")
        purge = call.query.get("purgeRequested", "false").lower()
        require(purge in ("true", "false"), "purgeRequested must be true or false")
        if not call.is_replay:
            await self._catalog.drop(kind, call.identifier, call.request_key, purge=purge == "true")
        return NO_CONTENT
