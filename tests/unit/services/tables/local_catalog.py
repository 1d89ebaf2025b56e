"""The catalog's REST API on an unreplicated state and an in-memory file store."""

import json
import random
from typing import Any

from prometheus_client import CollectorRegistry

from cluster.replica import local_state
from cluster.users.authenticator import Authenticator
from net.http import Headers, Request
from net.rpc.response_budget import ResponseBudget
from runtime.sim import SeededRandomness
from services.tables import errors
from services.tables.api.operations import Operations
from services.tables.api.rest import RestApi
from services.tables.catalog import Catalog
from services.tables.metrics import CatalogMetrics
from services.tables.state import CatalogState
from services.tables.warehouse import Warehouse
from tests.unit.cluster.pipeline.standalone import new_pipeline

SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": True}]}
TABLES = "namespaces/db/tables"


async def is_upgraded(feature: str) -> bool:
    """The feature gate of a cluster without older members."""
    return True


class FixedClock:
    def wall_s(self) -> float:
        return 1_800_000_000.0

    def monotonic_s(self) -> float:
        return 0.0


class MemoryFileStore:
    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.is_available = True

    async def create_bucket(self, bucket: str) -> None:
        errors.require(self.is_available, "The object store failed", errors.UNAVAILABLE)

    async def read(self, location: str) -> bytes:
        errors.require(location in self.files, f"{location} does not exist", errors.NOT_FOUND)
        return self.files[location]

    async def write(self, location: str, data: bytes) -> None:
        errors.require(self.is_available, "The object store failed", errors.UNAVAILABLE)
        self.files[location] = data

    async def delete_directory(self, location: str, may_delete: Any) -> None:
        self.files = {name: data for name, data in self.files.items() if not name.startswith(f"{location}/")}


class LocalCatalog:
    """Sends requests directly to the REST handler."""

    def __init__(self) -> None:
        self.state = local_state(CatalogState())
        self.store = MemoryFileStore()
        clock = FixedClock()
        self.catalog = Catalog(
            self.state, self.store, Warehouse(["warehouse"]), clock, SeededRandomness(random.Random(1))
        )
        self.budget = ResponseBudget()
        self.users: Any = None
        self.token = ""
        """The bearer token of requests that have no Authorization header."""
        self.start_api()

    def start_api(self, authenticator: Authenticator | None = None) -> None:
        """Replaces the API, its pipeline and its metrics."""
        self.metrics = CollectorRegistry()
        self.pipeline = new_pipeline(self.metrics, clock=FixedClock(), authenticator=authenticator)
        self.api = RestApi(self.pipeline, self.catalog, Operations(self.catalog, {}, self.budget))
        CatalogMetrics(self.metrics, self.api.protocol)

    async def call(self, method: str, path: str, body: object = b"", **headers: str) -> tuple[int, Any]:
        if self.token:
            headers.setdefault("authorization", f"Bearer {self.token}")
        fields = Headers([(name.replace("_", "-"), value) for name, value in headers.items()])
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        response = await self.api(Request(method, f"/v1/{path}", fields, data, "1.1"))
        assert isinstance(response.body, bytes)
        return response.status, json.loads(response.body or b"null")

    async def ok(self, method: str, path: str, body: object = b"", **headers: str) -> Any:
        status, document = await self.call(method, path, body, **headers)
        assert status in (200, 204), document
        return document

    async def create(self, name: str = "t", **fields: object) -> Any:
        """Creates a table in the namespace `db`, and returns its metadata."""
        await self.call("POST", "namespaces", {"namespace": ["db"]})
        return (await self.ok("POST", TABLES, {"name": name, "schema": SCHEMA, **fields}))["metadata"]


def append(base: Any, number: int, **fields: object) -> dict[str, Any]:
    """Returns the commit that adds a snapshot to the main branch of the metadata `base`."""
    parent = base["refs"].get("main", {}).get("snapshot-id")
    snapshot = {
        "snapshot-id": number,
        "parent-snapshot-id": parent,
        "sequence-number": base["last-sequence-number"] + 1,
        "timestamp-ms": base["last-updated-ms"],
        "manifest-list": f"{base['location']}/metadata/snap-{number}.avro",
        "summary": {"operation": "append"},
        **{name.replace("_", "-"): value for name, value in fields.items()},
    }
    return {
        "requirements": [{"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent}],
        "updates": [
            {"action": "add-snapshot", "snapshot": snapshot},
            {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": number},
        ],
    }


def commit(*updates: object) -> dict[str, Any]:
    return {"requirements": [], "updates": updates}
