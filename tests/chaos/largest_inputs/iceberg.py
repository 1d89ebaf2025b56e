"""Iceberg's REST API: namespaces, tables, commits, transactions, views and purges; and the mirror of a topic."""

import json
import uuid

from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same
from tests.chaos.largest_inputs.kafka import LONG_MAX, RECORD_BYTES, create_topic, produce


def _schema(names: list[str]) -> dict:
    fields = [{"id": n, "name": name, "type": "string", "required": False} for n, name in enumerate(names, 1)]
    return {"type": "struct", "schema-id": 0, "fields": fields}


def write(clients: Clients, content: Content) -> Verify:
    http = clients.http("PYICEBERG_CATALOG__DEFAULT__URI")
    s3 = clients.aws("s3", "AWS_ENDPOINT_URL")

    def change(method: str, path: str, body: dict | None = None) -> dict:
        key = uuid.UUID(int=content.getrandbits(128) & ~(0xF << 76 | 3 << 62) | 7 << 76 | 2 << 62)
        return http(method, path, body, headers={"idempotency-key": str(key)})

    levels = [content.name(15) for _ in range(16)]
    namespace = content.name(255)
    properties = {"p": content.text(8 * KIB - 1)}
    change("POST", "/v1/namespaces", {"namespace": levels, "properties": properties})
    change("POST", "/v1/namespaces", {"namespace": [namespace]})
    path = f"/v1/namespaces/{namespace}"

    def create(columns: list[str]) -> tuple[str, str]:
        created = change("POST", f"{path}/tables", {"name": (name := content.name(255)), "schema": _schema(columns)})
        return name, created["metadata"]["location"]

    def set_properties(count: int, size: int) -> dict:
        return {"action": "set-properties", "updates": {content.text(16): content.text(size) for _ in range(count)}}

    columns = [content.name(255) for _ in range(10_000)]
    (wide, _), (purged, location) = create(columns), create(["a"])
    updates = [set_properties(1, 8 * MIB // 1000 - 80) for _ in range(1000)]
    change("POST", f"{path}/tables/{wide}", {"requirements": [], "updates": updates})
    renamed = {"namespace": [namespace], "name": content.name(255)}
    change("POST", "/v1/tables/rename", {"source": renamed | {"name": wide}, "destination": renamed})
    expected = {renamed["name"]: {key: value for each in updates for key, value in each["updates"].items()}}
    changes = []
    for _ in range(100):
        (name, _), update = create(["a"]), set_properties(1, 81 * KIB)
        changes.append({"identifier": renamed | {"name": name}, "requirements": [], "updates": [update]})
        expected[name] = update["updates"]
    change("POST", "/v1/transactions/commit", {"table-changes": changes})

    view = content.name(255)
    sql = [{"type": "sql", "dialect": "spark", "sql": content.text(8 * MIB - KIB)}]
    version = {"version-id": 1, "timestamp-ms": 1, "schema-id": 0, "summary": {}, "default-namespace": []}
    definition = {"schema": _schema(["a"]), "view-version": version | {"representations": sql}, "properties": {}}
    change("POST", f"{path}/views", {"name": view, **definition})
    change("DELETE", f"{path}/tables/{purged}?purgeRequested=true")
    bucket, _, prefix = location.removeprefix("s3://").partition("/")
    eventually("the table is purged", lambda: not s3.list_objects_v2(Bucket=bucket, Prefix=prefix)["KeyCount"])

    def verify() -> None:
        assert_same("the namespace", http("GET", f"/v1/namespaces/{'%1F'.join(levels)}")["properties"], properties)
        tables = {name: http("GET", f"{path}/tables/{name}")["metadata"] for name in expected}
        found = {name: {key: tables[name]["properties"].get(key) for key in expected[name]} for name in expected}
        assert_same("properties", found, expected)
        (schema,) = tables[renamed["name"]]["schemas"]
        assert_same("columns", {each["id"]: each["name"] for each in schema["fields"]}, dict(enumerate(columns, 1)))
        (stored,) = http("GET", f"{path}/views/{view}")["metadata"]["versions"]
        assert_same("the view", stored["representations"][0], sql[0])
        assert len(http("GET", f"{path}/tables")["identifiers"]) == len(expected)

    return verify


def write_mirror(clients: Clients, content: Content) -> Verify:
    http = clients.http("ORRERY_TABLES_ENDPOINTS")
    topic = create_topic(clients, content.name(249))
    columns = [content.name(255) for _ in range(500)]
    rows = [{name: content.text(RECORD_BYTES // 500 - 264) for name in columns} for _ in range(2)]
    produce(clients, topic, [{"value": json.dumps(row).encode(), "timestamp": LONG_MAX} for row in rows])
    mirror = {"topic": topic, "interval_s": 1, "columns": [{"name": name, "type": "string"} for name in columns]}
    table = http("POST", "/v1/tables/mirrors", mirror)["table"]

    def is_mirrored() -> bool:
        (status,) = http("GET", "/v1/tables/mirrors")["mirrors"]
        assert status["state"] != "failed", status["error"]
        return int(status.get("rows", 0)) == len(rows)

    eventually("the records are mirrored", is_mirrored)

    def verify() -> None:
        found = json.loads(clients.command("tables", "query", "--json", f"SELECT * FROM {table} ORDER BY _offset"))
        found = [{name: row[name] for name in columns} for row in found]
        assert_same("rows", dict(enumerate(found)), dict(enumerate(rows)))

    return verify
