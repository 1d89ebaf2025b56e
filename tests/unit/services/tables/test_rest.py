"""The Iceberg REST API on a local state: outcomes, idempotency keys, locations, purges, grants and limits."""

import asyncio
import copy
import gzip
import json
import random
import subprocess
import sys

import msgspec
import pytest

from cluster.pb.orrery.tables.v1 import mirrors_pb2
from cluster.pb.orrery.tables.v1.tables_pb2 import DESCRIPTOR, ListTablesRequest
from cluster.pipeline import Caller
from cluster.replica import NoLeader, ProposalTimeout
from cluster.users.authenticator import Authenticator
from cluster.users.records import Grant
from orrery.backup.create import _stateful_services
from runtime.real import SystemClock
from services.tables.api.admin import TablesApi
from services.tables.metadata.documents import FILE_BYTES_MAX, REQUEST_BYTES_MAX
from services.tables.permissions import PERMISSIONS
from services.tables.state import CatalogState, Entry, Failure, Namespace
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.tables.local_catalog import SCHEMA, TABLES, LocalCatalog, append, commit

TABLE = f"{TABLES}/t"
KEY = "017f22e2-79b0-7cc3-98c4-dc0c0c07398f"
VERSION = {
    "version-id": 1,
    "timestamp-ms": 1,
    "schema-id": 0,
    "summary": {},
    "default-namespace": ["db"],
    "representations": [{"type": "sql", "sql": "select 1", "dialect": "spark"}],
}


@pytest.fixture
def rest():
    return LocalCatalog()


async def snapshot_ids(rest, table=TABLE):
    return [each["snapshot-id"] for each in (await rest.ok("GET", table))["metadata"]["snapshots"]]


async def test_one_of_several_concurrent_appends_wins(rest):
    base = await rest.create()
    results = await asyncio.gather(*(rest.call("POST", TABLE, append(base, number)) for number in (1, 2, 3)))
    assert [status for status, _ in results] == [200, 409, 409]
    assert await snapshot_ids(rest) == [1]


async def test_a_transaction_changes_all_tables_or_none(rest):
    def change(name, number):
        return {"identifier": {"namespace": ["db"], "name": name}, **append(bases[name], number)}

    bases = {name: await rest.create(name) for name in "abc"}
    await rest.ok("POST", "transactions/commit", {"table-changes": [change("a", 1), change("b", 1)]})
    for names, status in (("ca", 409), ("cc", 400)):
        body = {"table-changes": [change(name, 2) for name in names]}
        assert (await rest.call("POST", "transactions/commit", body))[0] == status
    assert [await snapshot_ids(rest, f"{TABLES}/{name}") for name in "abc"] == [[1], [1], []]


@pytest.mark.parametrize(("error", "status"), [(ProposalTimeout, 500), (NoLeader, 503), (RuntimeError, 500)])
async def test_only_a_definite_failure_is_reported_as_one(rest, monkeypatch, error, status):
    async def fail(command):
        raise error

    base = await rest.create()
    monkeypatch.setattr(rest.state, "propose", fail)
    assert (await rest.call("POST", TABLE, append(base, 1)))[0] == status


async def test_a_commit_that_is_sent_twice_does_not_get_a_4xx(rest):
    body = append(base := await rest.create(), 1)
    await rest.ok("POST", TABLE, body)
    for requirements in (body["requirements"], [], [{"type": "assert-create"}]):
        assert (await rest.call("POST", TABLE, body | {"requirements": requirements}))[0] == 500
    assert (await rest.call("POST", TABLE, append(base, 1, manifest_list=f"{base['location']}/other")))[0] == 409
    assert await snapshot_ids(rest) == [1]


async def test_a_creation_that_loses_to_its_own_copy_does_not_get_a_4xx(rest, monkeypatch):
    snapshot = append(await rest.create(), 1)["updates"]
    definition = [
        {"action": "add-schema", "schema": SCHEMA},
        {"action": "add-spec", "spec": {}},
        {"action": "add-sort-order", "sort-order": {}},
    ]
    body = {"requirements": [{"type": "assert-create"}], "updates": definition + snapshot}
    peer = LocalCatalog()
    peer.catalog._state = rest.state
    peer.catalog.files = rest.store

    async def commit_copy(*_):
        monkeypatch.undo()
        await peer.ok("POST", f"{TABLES}/u", body)

    monkeypatch.setattr(rest.store, "write", commit_copy)
    status, document = await rest.call("POST", f"{TABLES}/u", body)
    assert (status, document["error"]["type"]) == (500, "CommitStateUnknownException")


async def test_a_failed_write_changes_nothing(rest):
    base = await rest.create()
    rest.store.is_available = False
    assert (await rest.call("POST", TABLE, append(base, 1)))[0] == 503
    assert await snapshot_ids(rest) == []


async def test_requests_with_one_idempotency_key_have_one_outcome(rest):
    base = await rest.create()
    first = await rest.ok("POST", TABLE, append(base, 1), idempotency_key=KEY)
    assert await rest.ok("POST", TABLE, append(base, 1), idempotency_key=KEY) == first
    assert (await rest.call("DELETE", f"{TABLES}/u", idempotency_key=KEY))[0] == 404
    await rest.create("u")
    assert (await rest.call("DELETE", f"{TABLES}/u", idempotency_key=KEY))[0] == 404
    await rest.ok("DELETE", TABLE, idempotency_key=KEY)
    # The commit succeeded, so its repetition must not get a 4xx even though the table is gone.
    assert (await rest.call("POST", TABLE, append(base, 1), idempotency_key=KEY))[0] == 500
    await rest.create()
    await rest.ok("DELETE", TABLE, idempotency_key=KEY)
    assert [each["name"] for each in (await rest.ok("GET", TABLES))["identifiers"]] == ["t", "u"]


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_a_large_response_waits_while_clients_do_not_read_theirs(rest, method):
    await rest.create(properties={"large": "x" * 100_000})
    rest.budget.held = rest.budget.bytes_max
    request = asyncio.create_task(rest.ok(method, TABLE, commit()))
    while not (rest.budget.waiting_count or request.done()):
        await asyncio.sleep(0)
    assert not request.done()
    rest.budget.release(rest.budget.bytes_max)
    await request
    assert rest.budget.held == 0


async def test_listings_are_paged(rest):
    for name in "cäab":
        await rest.create(name)
    first = await rest.ok("GET", f"{TABLES}?pageToken=&pageSize=3")
    last = await rest.ok("GET", f"{TABLES}?pageSize=3&pageToken={first['next-page-token']}")
    assert [[each["name"] for each in page["identifiers"]] for page in (first, last)] == [[*"abc"], ["ä"]]
    assert last["next-page-token"] is None
    assert len((await rest.ok("GET", f"{TABLES}?pageSize=3"))["identifiers"]) == 4
    admin = TablesApi(rest.catalog)
    token = (await admin.list_tables(ListTablesRequest(limit=3), Caller())).next_page_token
    assert [each.name for each in (await admin.list_tables(ListTablesRequest(page_token=token), Caller())).tables] == [
        "ä"
    ]


@pytest.mark.parametrize(
    "location",
    ["file:/tmp/t", "s3://other/t", "s3://warehouse", "s3://warehouse/a/../b", "s3://warehouse/" + "a" * 1100],
)
async def test_locations_outside_the_warehouse_are_rejected(rest, location):
    base = await rest.create()
    requests = [
        (TABLES, {"name": "u", "schema": SCHEMA, "location": location}),
        ("namespaces/db/register", {"name": "u", "metadata-location": location}),
        ("namespaces/db/views", {"name": "u", "schema": SCHEMA, "view-version": VERSION, "location": location}),
        (TABLE, commit({"action": "set-location", "location": location})),
        (TABLE, commit({"action": "set-properties", "updates": {"write.metadata.path": location}})),
        (TABLE, append(base, 1, manifest_list=location)),
    ]
    assert [(await rest.call("POST", *request))[0] for request in requests] == [400] * len(requests)


async def test_oversized_and_unknown_input_is_rejected(rest):
    await rest.create()
    fields = [{"id": n, "name": f"c{n}", "type": "int", "required": False} for n in range(10_001)]
    bodies = {
        "at most 8388608 bytes": json.dumps(commit()).encode() + b" " * REQUEST_BYTES_MAX,
        "nested at most": b'{"requirements": [], "updates": [], "x": ' + b"[" * 64 + b"]" * 64 + b"}",
        "Invalid JSON": b"[" * 100_000,
        "250000 values": commit() | {"x": [0] * 250_000},
        "Invalid value 'shuffle'": commit({"action": "shuffle"}),
        "1000 updates": commit(*[{"action": "remove-statistics", "snapshot-id": 1}] * 1001),
        "10000 columns": commit({"action": "add-schema", "schema": {"type": "struct", "fields": fields}}),
    }
    for message, body in bodies.items():
        status, document = await rest.call("POST", TABLE, body)
        assert (status, message in document["error"]["message"]) == (400, True), document
    for content in (gzip.compress(bytes(FILE_BYTES_MAX + 1), 1), b"\x1f\x8bxxxx", b"{}", b""):
        rest.store.files[location := "s3://warehouse/file"] = content
        assert (await rest.call("POST", "namespaces/db/register", {"name": "u", "metadata-location": location}))[
            0
        ] == 400


async def test_a_registered_v1_file_is_upgraded_and_keeps_unknown_fields(rest):
    await rest.create()
    snapshot = {"snapshot-id": 7, "timestamp-ms": 1, "manifests": ["s3://warehouse/old/m.avro"], "custom": [1]}
    file = {
        "format-version": 1,
        "table-uuid": KEY,
        "location": "s3://warehouse/old",
        "last-updated-ms": 1,
        "last-column-id": 1,
        "schema": SCHEMA,
        "current-snapshot-id": 7,
        "snapshots": [snapshot],
        "vendor": {},
        "partition-spec": [{"source-id": 1, "name": "id", "transform": "identity"}],
    }
    rest.store.files[location := "s3://warehouse/old/v1.gz.metadata.json"] = gzip.compress(json.dumps(file).encode())
    await rest.ok("POST", "namespaces/db/register", {"name": "old", "metadata-location": location})
    upgrade = commit({"action": "upgrade-format-version", "format-version": 2})
    new = (await rest.ok("POST", f"{TABLES}/old", upgrade))["metadata"]
    assert (new["vendor"], new["snapshots"], new["last-partition-id"]) == ({}, [snapshot], 1000)
    assert (new["refs"]["main"]["snapshot-id"], new["metadata-log"][0]["metadata-file"]) == (7, location)


async def test_expiry_leaves_no_gap_in_the_snapshot_log(rest):
    base = await rest.create()
    for number in (1, 2, 3, 4):
        base = (await rest.ok("POST", TABLE, append(base, number)))["metadata"]
    removals = ({"action": "remove-snapshots", "snapshot-ids": [number]} for number in (2, *range(10, 2000)))
    base = (await rest.ok("POST", TABLE, commit(*removals)))["metadata"]
    assert [[each["snapshot-id"] for each in base[name]] for name in ("snapshots", "snapshot-log")] == [
        [1, 3, 4],
        [3, 4],
    ]


async def test_row_ids_of_format_3_never_overlap(rest):
    base = await rest.create(properties={"format-version": "3"})
    base = (await rest.ok("POST", TABLE, append(base, 1, first_row_id=0, added_rows=5)))["metadata"]
    assert base["next-row-id"] == 5
    assert (await rest.call("POST", TABLE, append(base, 2, first_row_id=4, added_rows=1)))[0] == 409
    assert (await rest.call("POST", TABLE, append(base, 2)))[0] == 400


async def test_a_purge_never_covers_another_tables_files(rest):
    location = (await rest.create())["location"]
    copy_request = {"name": "copy", "metadata-location": (await rest.ok("GET", TABLE))["metadata-location"]}
    await rest.create("custom", location="s3://warehouse/shared")
    await rest.ok("POST", "namespaces/db/register", copy_request)
    for table in ("custom", "t"):
        assert (await rest.call("DELETE", f"{TABLES}/{table}?purgeRequested=true"))[0] == 400
    await rest.ok("DELETE", f"{TABLES}/copy")
    await rest.ok("DELETE", f"{TABLE}?purgeRequested=True")
    assert list((await rest.catalog.read()).purges) == [location]
    assert (await rest.call("POST", "namespaces/db/register", copy_request))[0] == 400


@pytest.mark.parametrize("way", ["moved copy", "data path", "manifest list"])
async def test_a_purge_never_covers_a_directory_that_another_table_has_used(rest, way):
    location = (await rest.create())["location"]
    other = f"{TABLES}/u"
    data_path = commit({"action": "set-properties", "updates": {"write.data.path": f"{location}/more"}})
    if way == "moved copy":
        file = (await rest.ok("GET", TABLE))["metadata-location"]
        await rest.ok("POST", "namespaces/db/register", {"name": "u", "metadata-location": file})
    else:
        snapshot = append(await rest.create("u"), 1, manifest_list=f"{location}/metadata/snap.avro")
        await rest.ok("POST", other, data_path if way == "data path" else snapshot)
    move = {"action": "set-location", "location": "s3://warehouse/elsewhere"}
    await rest.ok("POST", other, commit(move, {"action": "remove-properties", "removals": ["write.data.path"]}))
    assert (await rest.call("DELETE", f"{TABLE}?purgeRequested=true"))[0] == 400
    await rest.ok("DELETE", other)
    await rest.ok("DELETE", f"{TABLE}?purgeRequested=true")
    await rest.create("u")
    assert (await rest.call("POST", other, data_path))[0] == 400


async def test_gc_enabled_prevents_a_purge_but_lost_metadata_does_not(rest):
    await rest.create(properties={"gc.enabled": "false"})
    assert (await rest.call("DELETE", f"{TABLE}?purgeRequested=true"))[0] == 400
    rest.store.files.clear()
    rest.catalog._cache.clear()
    await rest.ok("DELETE", f"{TABLE}?purgeRequested=true")


async def test_an_overwritten_metadata_file_is_used_only_after_it_is_registered_again(rest):
    metadata = await rest.create()
    peer = LocalCatalog()
    peer.catalog._state = rest.state
    peer.catalog.files = rest.store
    file = (await rest.ok("GET", TABLE))["metadata-location"]
    rest.store.files[file] = json.dumps(metadata | {"location": "s3://warehouse/other.db/t"}).encode()
    assert (await peer.call("POST", TABLE, commit({"action": "set-properties", "updates": {}})))[0] == 400
    assert list(rest.store.files) == [file]
    await peer.ok("POST", "namespaces/db/register", {"name": "t", "metadata-location": file, "overwrite": True})
    assert (await rest.ok("GET", TABLE))["metadata"]["location"] == "s3://warehouse/other.db/t"


async def test_metadata_that_clients_cannot_use_is_rejected(rest):
    def add_column(kind, identifiers=(), **more):
        field = {"id": 2, "name": "c", "type": kind, "required": False, **more}
        schema = SCHEMA | {"fields": [*SCHEMA["fields"], field], "identifier-field-ids": identifiers}
        return commit({"action": "add-schema", "schema": schema})

    base = await rest.create()
    defaults = {"int": (7, 2**31), "long": (7, "7"), "date": ("2020-01-31", "soon"), "decimal(9,2)": ("1.50", "x")}
    for kind, values in defaults.items():
        bodies = [add_column(kind, **{"write-default": value}) for value in values]
        assert [(await rest.call("POST", TABLE, body))[0] for body in bodies] == [200, 400]
    struct = {"type": "struct", "fields": [{"id": 3, "name": "key", "type": "int", "required": True}]}
    await rest.ok("POST", TABLE, add_column(struct, [3], required=True))
    bodies = [
        add_column(struct, [3]),
        append(base, 1, summary={"operation": "merge"}),
        append(base, 1, timestamp_ms=base["last-updated-ms"] * 1000),
        *(commit({"action": "set-location", "location": f"s3://warehouse/a{mark}b"}) for mark in "?#"),
    ]
    assert [(await rest.call("POST", TABLE, body))[0] for body in bodies] == [400] * len(bodies)


def log_in(rest, *grants):
    users = LocalUsers("tables", SystemClock())
    users.set_user("ann", *grants)
    rest.users = users
    rest.token = users.commit(lambda change: change.add_token("ann"))[1]
    rest.start_api(Authenticator(users.access, users.logins))


async def test_a_denial_can_name_a_table(rest):
    await rest.create()
    log_in(rest, Grant("tables", ("*",)), Grant("tables", ("*",), deny=True).for_name(b"db.t"))
    assert [(await rest.call(method, TABLE, commit()))[0] for method in ("GET", "HEAD", "POST", "DELETE")] == [403] * 4
    assert (await rest.ok("GET", TABLES))["identifiers"] == []


async def test_a_write_reveals_no_metadata_without_a_read_grant(rest):
    await rest.create()
    await rest.ok("POST", "namespaces", {"namespace": ["own"]})
    log_in(rest, Grant("tables", ("write",)), Grant("tables", ("read",)).for_name(b"own"))
    rename = {"source": {"namespace": ["db"], "name": "t"}, "destination": {"namespace": ["own"], "name": "t"}}
    assert (await rest.call("POST", TABLE, commit()))[0] == 403
    assert (await rest.call("POST", "tables/rename", rename))[0] == 403


async def test_grants_confine_a_user_to_a_namespace(rest):
    await rest.create()
    secret = (await rest.ok("GET", TABLE))["metadata-location"]
    await rest.ok("POST", "namespaces", {"namespace": ["team", "own"]})
    log_in(rest, Grant("tables", ("read", "write")).for_name(b"team.own"))
    own = "namespaces/team%1Fown"
    await rest.ok("POST", f"{own}/tables", {"name": "t", "schema": SCHEMA})
    assert (await rest.ok("GET", "namespaces"))["namespaces"] == [["team"]]
    ours = {"namespace": ["team", "own"], "name": "t"}
    theirs = {"namespace": ["db"], "name": "t"}
    denied = [
        *((method, TABLE, commit()) for method in ("GET", "HEAD", "POST", "DELETE")),
        *(("GET", path) for path in (TABLES, "namespaces/db", "namespaces?parent=db")),
        ("DELETE", own),
        ("POST", f"{own}/properties", {}),
        ("POST", "namespaces", {"namespace": ["new"]}),
        ("POST", "tables/rename", {"source": theirs, "destination": ours}),
        ("POST", "tables/rename", {"source": ours, "destination": theirs}),
        ("POST", "transactions/commit", {"table-changes": [commit() | {"identifier": theirs}]}),
        ("POST", f"{own}/register", {"name": "u", "metadata-location": secret}),
        ("POST", f"{own}/tables/t", commit({"action": "set-location", "location": "s3://warehouse/db.db/x"})),
    ]
    assert [(await rest.call(*request))[0] for request in denied] == [403] * len(denied)


def mutate(document, source):
    """Replaces or removes one random value of a JSON document."""
    slots = []
    pending = [document]
    while pending:
        parent = pending.pop()
        for key in parent if isinstance(parent, dict) else range(len(parent)):
            slots.append((parent, key))
            pending += [parent[key]] if isinstance(parent[key], dict | list) else []
    parent, key = source.choice(slots)
    other, other_key = source.choice(slots)
    parent[key] = copy.deepcopy(source.choice([None, -1, 0, 2, 2**63 - 1, 2**70, "", "x", [], {}, other[other_key]]))
    if source.random() < 0.2:
        del parent[key]


@pytest.mark.slow
async def test_mutated_requests_cause_no_internal_error_and_no_unreadable_file():
    source = random.Random(1)
    statuses = set()
    tags = {"type": "list", "element-id": 3, "element": "string", "element-required": False}
    schema = SCHEMA | {"fields": [*SCHEMA["fields"], {"id": 2, "name": "tags", "type": tags, "required": False}]}
    spec = {"fields": [{"source-id": 1, "name": "p", "transform": "bucket[4]"}]}
    order = {"fields": [{"source-id": 1, "transform": "identity", "direction": "asc", "null-order": "nulls-last"}]}
    evolution = commit(
        {"action": "add-schema", "schema": schema},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "add-spec", "spec": spec},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": order},
        {"action": "remove-snapshots", "snapshot-ids": [1]},
    )
    for _ in range(30):
        rest = LocalCatalog()
        base = await rest.create(properties={"format-version": source.choice("123")})
        for number in range(1, 40):
            path, body = source.choice(
                [
                    (TABLE, evolution),
                    (TABLE, append(base, number, first_row_id=0, added_rows=2) | {"requirements": []}),
                    (TABLES, {"name": f"t{number}", "schema": schema, "partition-spec": spec, "write-order": order}),
                    ("namespaces/db/views", {"name": f"v{number}", "schema": schema, "view-version": VERSION}),
                    ("file", base),
                ]
            )
            mutate(body := json.loads(json.dumps(body)), source)
            if path == "file":
                rest.store.files[location := f"s3://warehouse/{number}"] = json.dumps(body).encode()
                path = "namespaces/db/register"
                body = {"name": "t", "metadata-location": location, "overwrite": True}
            status, document = await rest.call("POST", path, body)
            assert status in (200, 400, 409), (body, document)
            statuses.add(status)
            await rest.ok("POST", TABLE, commit({"action": "set-properties", "updates": {"round": str(number)}}))
    assert statuses == {200, 400, 409}


def test_a_stored_state_is_readable():
    stored = (
        b"\x83\xaanamespaces\x81\xa3a\x1fb\x82\xaaproperties\x80\xa7entries\x81\xa1t\x84\xa4kind\xa5table\xa4uuid\xa1u"
        b"\xa8location\xa1l\xb1metadata_location\xa1m\xa8outcomes\x81\xc4\x01k\x82\xa4code\xa1c\xa7message\xa1m"
        b"\xa6purges\x81\xa1p\x01"
    )
    namespaces = {"a\x1fb": Namespace({}, {"t": Entry("table", "u", "l", "m")})}
    assert msgspec.msgpack.decode(stored, type=CatalogState) == CatalogState(
        namespaces, {b"k": Failure("c", "m")}, {"p": 1}
    )


def test_a_backup_reads_pointers_before_objects():
    for wanted in ([], ["tables"], ["objects", "tables"]):
        order = _stateful_services(["kv", "broker", "objects", "tables"], wanted)
        assert order.index("tables") < order.index("objects")


def test_every_method_has_a_permission():
    services = [*DESCRIPTOR.services_by_name.values(), *mirrors_pb2.DESCRIPTOR.services_by_name.values()]
    assert set(PERMISSIONS) == {f"{service.name}/{method.name}" for service in services for method in service.methods}


@pytest.mark.slow
def test_the_catalog_imports_no_table_library():
    code = "import sys, services.tables.main; sys.exit(bool({'pyiceberg', 'pyarrow', 'duckdb'} & sys.modules.keys()))"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
