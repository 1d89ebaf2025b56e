"""The clients that the simulator and `orrery chaos` run against the catalog.

The current snapshot of each table is a compare-and-set register. The audit also checks that acknowledged snapshots
stay, that refused ones never appear, that transactions are atomic, and that every pointer's file exists.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Any

from msgspec import DecodeError, json

from cluster.clients.objects import Credentials, S3Client
from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import GuaranteeViolation
from net.bearer import authorization_of
from net.http import ClientLimits, HttpClient, parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime import Runtime
from services.tables.errors import NOT_FOUND, CatalogError
from services.tables.files import S3FileStore

GROUPS = {"plain": ("plain",), "keyed": ("keyed",), "pair": ("left", "right")}
"""The tables that each kind of commit changes. A keyed commit is repeated with one idempotency key until it ends."""
COMMITS_PER_GENERATION = 150
"""The number of commits after which the clients move to new tables, which bounds the size of the metadata files."""
RETRY_PAUSE_S = 0.2
NO_RESPONSE = 0
SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": True}]}


class TablesWorkload:
    """Commits snapshots and loads tables through random nodes. Raises GuaranteeViolation."""

    def __init__(
        self,
        addresses: Callable[[], Sequence[str]],
        history: HistoryRecorder,
        namespace: str,
        pause_s_max: float,
        timeout_s: float,
    ) -> None:
        self.stopping = False
        self._addresses = addresses
        self._history = history
        self._namespace = namespace
        self._pause_s_max = pause_s_max
        self._timeout_s = timeout_s
        self._tables_path = f"namespaces/{namespace}/tables"
        self._last_snapshot_id = 0
        self._created: dict[tuple[str, ...], None] = {}
        """The groups of tables that have been created, as an ordered set."""
        self._acknowledged: dict[str, set[int]] = {}
        """The snapshot IDs of the successful commits, by table."""
        self._refused: set[int] = set()
        """The snapshot IDs of the commits that definitely failed."""
        self._files: dict[str, None] = {}
        """The metadata locations that the catalog has returned, as an ordered set."""

    async def prepare(self, runtime: Runtime) -> None:
        await self._retry(runtime, "POST", "namespaces", {"namespace": [self._namespace]})
        for kind in GROUPS:
            await self._current_tables(runtime, kind)

    async def _current_tables(self, runtime: Runtime, kind: str) -> tuple[str, ...]:
        generation = self._last_snapshot_id // COMMITS_PER_GENERATION
        tables = tuple(f"{name}-{generation}" for name in GROUPS[kind])
        if tables not in self._created:
            for table in tables:
                await self._retry(runtime, "POST", self._tables_path, {"name": table, "schema": SCHEMA})
                self._acknowledged.setdefault(table, set())
            self._created[tables] = None
        return tables

    async def run_client(self, client: str, runtime: Runtime) -> None:
        """Appends snapshots until `stopping` is set."""
        while not self.stopping:
            kind = [*GROUPS][runtime.random.integer(0, len(GROUPS))]
            tables = await self._current_tables(runtime, kind)
            bases = await self._load_available(client, runtime, tables)
            if len(bases) == len(tables):
                await self._commit(client, runtime, bases, is_keyed=kind == "keyed")
                await self._load(client, runtime, tables[0])
            await asyncio.sleep(runtime.random.random() * self._pause_s_max)

    async def _load_available(self, client: str, runtime: Runtime, tables: tuple[str, ...]) -> dict[str, Any]:
        """Returns the metadata of each table that could be loaded, by table name."""
        loaded = {}
        for table in tables:
            metadata = await self._load(client, runtime, table)
            if metadata:
                loaded[table] = metadata
        return loaded

    async def _load(self, client: str, runtime: Runtime, table: str, address: str = "") -> Any:
        """Returns a table's metadata, or None if the node is unavailable."""
        invocation = self._history.invoke(client, "read", table)
        status, body = await self._send(runtime, "GET", f"{self._tables_path}/{table}", address=address)
        if status in (NO_RESPONSE, 503):
            self._history.fail(invocation, error=status)
            return None
        if status != 200:
            raise GuaranteeViolation(f"table {table} cannot be loaded: {body}")
        self._files[body["metadata-location"]] = None
        self._history.ok(invocation, _current_snapshot(body["metadata"]))
        return body["metadata"]

    async def _commit(self, client: str, runtime: Runtime, bases: dict[str, Any], *, is_keyed: bool) -> None:
        self._last_snapshot_id += 1
        snapshot_id = self._last_snapshot_id
        changes = [self._append(table, base, snapshot_id) for table, base in bases.items()]
        invocations = [
            self._history.invoke(f"{client}-{index}", "cas", table, [_current_snapshot(base), snapshot_id])
            for index, (table, base) in enumerate(bases.items())
        ]
        path = f"{self._tables_path}/{next(iter(bases))}"
        if len(changes) > 1:
            status, body = await self._send(runtime, "POST", "transactions/commit", {"table-changes": changes})
        elif is_keyed:
            digits = runtime.random.bytes(6).hex()
            uuid_v7 = f"{snapshot_id:08x}-0000-7000-8000-{digits}"
            status, body = await self._retry(runtime, "POST", path, changes[0], key=uuid_v7)
        else:
            status, body = await self._send(runtime, "POST", path, changes[0])
        if status not in (200, 204, 409, 503, 500, NO_RESPONSE):
            raise GuaranteeViolation(f"a valid commit was rejected: {body}")
        for table, invocation in zip(bases, invocations, strict=True):
            if status in (200, 204):
                self._acknowledged[table].add(snapshot_id)
                self._history.ok(invocation)
            elif status in (409, 503):
                self._refused.add(snapshot_id)
                self._history.fail(invocation, error=status)
            else:
                self._history.info(invocation, error=status)

    def _append(self, table: str, base: Any, snapshot_id: int) -> dict[str, object]:
        parent = _current_snapshot(base)
        snapshot = {
            "snapshot-id": snapshot_id,
            "parent-snapshot-id": parent,
            "sequence-number": base["last-sequence-number"] + 1,
            "timestamp-ms": base["last-updated-ms"],
            "manifest-list": f"{base['location']}/metadata/snap-{snapshot_id}.avro",
            "summary": {"operation": "append"},
        }
        return {
            "identifier": {"namespace": [self._namespace], "name": table},
            "requirements": [{"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent}],
            "updates": [
                {"action": "add-snapshot", "snapshot": snapshot},
                {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": snapshot_id},
            ],
        }

    async def audit(self, runtime: Runtime, objects: Sequence[str], credentials: Credentials | None) -> None:
        """Loads every table through every node, and reads the metadata files from the S3 addresses `objects`."""
        for tables in self._created:
            # A commit whose response was lost may still be in flight. After this one, its requirement fails.
            while not await self._fence(runtime, tables):  # noqa: ASYNC110
                await asyncio.sleep(RETRY_PAUSE_S)
            snapshot_sets = []
            for table in tables:
                for address in self._addresses():
                    metadata = await self._load_until_available(runtime, table, address)
                    snapshots = {snapshot["snapshot-id"] for snapshot in metadata["snapshots"]}
                    snapshot_sets.append(snapshots)
                    if lost := self._acknowledged[table] - snapshots:
                        raise GuaranteeViolation(f"table {table} lost the acknowledged snapshots {sorted(lost)}")
                    if extra := self._refused & snapshots:
                        raise GuaranteeViolation(f"table {table} has the refused snapshots {sorted(extra)}")
            if partial := set.union(*snapshot_sets) - set.intersection(*snapshot_sets):
                raise GuaranteeViolation(f"the transactions {sorted(partial)} changed only some of {tables}")
        await self._check_files(runtime, objects, credentials)

    async def _load_until_available(self, runtime: Runtime, table: str, address: str) -> Any:
        while True:
            metadata = await self._load("auditor", runtime, table, address)
            if metadata:
                return metadata
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _fence(self, runtime: Runtime, tables: tuple[str, ...]) -> bool:
        """Commits one more snapshot to `tables`, and returns whether the commit was acknowledged."""
        bases = await self._load_available("auditor", runtime, tables)
        if len(bases) < len(tables):
            return False
        await self._commit("auditor", runtime, bases, is_keyed=False)
        return self._last_snapshot_id in self._acknowledged[tables[0]]

    async def _check_files(self, runtime: Runtime, objects: Sequence[str], credentials: Credentials | None) -> None:
        limits = ClientLimits(connect_s_max=self._timeout_s, reply_s_max=self._timeout_s)
        with closing(HttpClient(runtime.net, limits)) as http:
            urls = [parse_url(f"http://{address}") for address in objects]
            store = S3FileStore([S3Client(http, url, credentials, runtime.clock, attempts_max=1) for url in urls])
            for location in self._files:
                while True:
                    try:
                        await store.read(location)
                        break
                    except CatalogError as error:
                        if error.code == NOT_FOUND:
                            raise GuaranteeViolation(f"a pointer named the missing file {location}") from error

    async def clean_up(self, runtime: Runtime) -> None:
        """Purges the tables and drops the namespace, unless the service is unavailable."""
        paths = [f"{self._tables_path}/{table}?purgeRequested=true" for table in self._acknowledged]
        with suppress(TimeoutError):
            for path in (*paths, f"namespaces/{self._namespace}"):
                async with asyncio.timeout(2 * self._timeout_s):
                    await self._retry(runtime, "DELETE", path)

    async def _retry(self, runtime: Runtime, method: str, path: str, body: object = None, key: str = "") -> Any:
        """Repeats a request until it has a status below 500."""
        while True:
            status, response_body = await self._send(runtime, method, path, body, key)
            if 200 <= status < 500:
                return status, response_body
            await asyncio.sleep(RETRY_PAUSE_S)

    async def _send(
        self, runtime: Runtime, method: str, path: str, body: object = None, key: str = "", address: str = ""
    ) -> tuple[int, Any]:
        """Sends one request, by default to a random node, and returns the status and the decoded body."""
        addresses = self._addresses()
        if not address:
            address = addresses[runtime.random.integer(0, len(addresses))]
        url = parse_url(f"http://{address}/v1/{path}")
        headers = {"Authorization": authorization_of(runtime.net), "Idempotency-Key": key}
        present = [(name, value) for name, value in headers.items() if value]
        request = prepare_request(url, method, present, b"" if body is None else json.encode(body))
        try:
            response = await fetch(runtime.net, request, within_s=self._timeout_s, limits=FetchLimits())
            return response.status, json.decode(response.body or b"null")
        except (FetchFailed, DecodeError):
            return NO_RESPONSE, None


def _current_snapshot(metadata: Any) -> int | None:
    snapshot_id: int = metadata["current-snapshot-id"]
    return None if snapshot_id == -1 else snapshot_id
