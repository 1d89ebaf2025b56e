"""No entry point reveals or changes a table that the user is denied, under its own name or through its files."""

import json
from urllib.parse import quote

import pytest

from cluster.pb.orrery.tables.v1 import mirrors_pb2
from cluster.pb.orrery.tables.v1.tables_pb2 import ListTablesRequest
from cluster.pipeline import AccessDenied, Caller
from cluster.users.records import Grant
from runtime.real import SystemRandomness
from services.tables.api.admin import TablesApi
from services.tables.api.mirrors import MirrorsApi
from services.tables.api.operations import Operations
from services.tables.mirror.commands import SetMirrorStatus, StartMirror
from services.tables.mirror.definition import Mirror, MirrorStatus
from tests.unit.services.tables.local_catalog import SCHEMA, TABLES, LocalCatalog, append, commit, is_upgraded
from tests.unit.services.tables.test_rest import KEY, VERSION, log_in

ALL = Grant("*", ("*",))
IN_DB = Grant("tables", ("read", "write")).for_name(b"db")
SECRET = {"namespace": ["db"], "name": "secret"}
OTHER = {"namespace": ["db"], "name": "other"}
REGISTRATION = {"name": "secret", "metadata-location": "s3://warehouse/db.db/file"}
ENTRY_OPERATIONS = {
    "createTable": ("write", {"name": "secret", "schema": SCHEMA}),
    "createView": ("write", {"name": "secret", "schema": SCHEMA, "view-version": VERSION}),
    "commitTransaction": ("read write", {"table-changes": [commit() | {"identifier": SECRET}]}),
    "updateTable": ("read write", commit()),
    "replaceView": ("read write", commit()),
    "tableExists": ("read", b""),
    "viewExists": ("read", b""),
    "reportMetrics": ("read", {}),
    **{
        name.format(kind): value
        for kind in ("Table", "View")
        for name, value in {
            "load{}": ("read", b""),
            "drop{}": ("write", b""),
            "register{}": ("read write", REGISTRATION),
            "rename{}": ("read write", {"source": SECRET, "destination": OTHER}),
        }.items()
    },
}
"""The actions that each operation needs on `db.secret`, and its request."""
OTHER_OPERATIONS = {
    "getConfig", "listNamespaces", "createNamespace", "loadNamespaceMetadata", "namespaceExists", "dropNamespace",
    "updateProperties", "listTables", "listViews",
}  # fmt: skip


def denial(name, *actions):
    return Grant("tables", actions or ("*",), deny=True).for_name(name.encode())


def caller_of(rest):
    users = rest.users
    return Caller(users.access.principal(users.directory.users["ann"]))


async def test_every_operation_on_a_table_or_view_applies_its_denials():
    rest = LocalCatalog()
    await rest.create("secret")
    routes = {name: route for route, (name, _) in Operations(rest.catalog, {}, rest.budget).routes.items()}
    assert routes.keys() == ENTRY_OPERATIONS.keys() | OTHER_OPERATIONS
    for name, (actions, body) in ENTRY_OPERATIONS.items():
        method, path = routes[name].format(namespace="db", table="secret", view="secret").split(" /")
        for action in actions.split():
            log_in(rest, ALL, denial("db.secret", action))
            assert (await rest.call(method, path, body))[0] == 403, (name, action)


async def test_the_administration_api_omits_a_denied_table():
    rest = LocalCatalog()
    for name in "a", "secret":
        await rest.create(name)
    log_in(rest, IN_DB, denial("db.secret"))
    page = await TablesApi(rest.catalog).list_tables(ListTablesRequest(namespace="db", limit=1), caller_of(rest))
    assert ([each.name for each in page.tables], page.next_page_token) == (["a"], "")


@pytest.mark.parametrize("protection", ["read denial", "write denial", "rename", "namespace denial"])
async def test_the_files_of_a_protected_table_cannot_be_used(protection):
    rest = LocalCatalog()
    directory = (await rest.create("secret"))["location"]
    own = await rest.create("own")
    file = (await rest.ok("GET", f"{TABLES}/secret"))["metadata-location"]
    await rest.create("wide", location="s3://warehouse/db.db")
    rest.store.files[copy := "s3://warehouse/db.db/copies/1.metadata.json"] = rest.store.files[file]
    if protection in ("rename", "namespace denial"):
        await rest.ok("POST", "namespaces", {"namespace": ["hr"]})
        await rest.ok("POST", "tables/rename", {"source": SECRET, "destination": SECRET | {"namespace": ["hr"]}})
    grants = {"rename": [IN_DB], "namespace denial": [ALL, denial("hr", "read")]}
    log_in(rest, *grants.get(protection, [IN_DB, denial("db.secret", protection.split()[0])]))
    places = (directory, f"{directory}/", f"{directory}/data", directory.replace("s3:", "s3a:"))
    creation = {"name": "new", "schema": SCHEMA}
    moves = [{"action": "set-location", "location": at} for at in places]
    moves += [{"action": "set-properties", "updates": {f"write.{at}.path": directory}} for at in ("data", "metadata")]
    requests = [
        *(("namespaces/db/register", {"name": "new", "metadata-location": each}) for each in (file, copy)),
        ("namespaces/db/register-view", {"name": "new", "metadata-location": file}),
        *((TABLES, creation | {"location": each}) for each in (*places, "s3://warehouse/db.db")),
        (TABLES, creation | {"location": directory, "stage-create": True}),
        ("namespaces/db/views", creation | {"location": directory, "view-version": VERSION}),
        *((f"{TABLES}/{name}", commit(move)) for name in ("own", "wide") for move in moves),
        (f"{TABLES}/own", append(own, 1, manifest_list=f"{directory}/metadata/snap-1.avro")),
        ("transactions/commit", {"table-changes": [commit(moves[0]) | {"identifier": SECRET | {"name": "own"}}]}),
    ]
    assert [(await rest.call("POST", *request))[0] for request in requests] == [403] * len(requests)
    await rest.ok("POST", f"{TABLES}/own", append(own, 1))
    await rest.ok("POST", TABLES, creation | {"location": f"{directory}2"})


@pytest.mark.parametrize("name", ["secret", "x" + "é" * 40])
@pytest.mark.parametrize("denied", ["table", "bucket", "prefix", "data"])
async def test_the_files_of_a_dropped_table_cannot_be_used_despite_a_denial(name, denied):
    rest = LocalCatalog()
    metadata = await rest.create(name)
    directory = metadata["location"]
    (file,) = rest.store.files
    await rest.ok("DELETE", f"{TABLES}/{quote(name)}")
    objects = Grant("objects", ("write",), deny=True)
    denials = {
        "table": denial(f"db.{name}", "write"),
        "bucket": objects.for_name(b"warehouse"),
        "prefix": objects.for_prefix(b"warehouse/"),
        "data": objects.for_prefix(f"{directory.removeprefix('s3://')}/data/".encode()),
    }
    registration = "namespaces/db/register", {"name": "new", "metadata-location": file}
    log_in(rest, IN_DB, denials[denied])
    await rest.create("own")
    requests = [
        registration,
        (TABLES, {"name": "new", "schema": SCHEMA, "location": directory}),
        (f"{TABLES}/own", commit({"action": "set-location", "location": directory})),
    ]
    assert [(await rest.call("POST", *request))[0] for request in requests] == [403] * len(requests)
    log_in(rest, IN_DB, denial("db.secret2"), objects.for_prefix(b"warehouse/hr.db/"))
    await rest.ok("POST", *registration)


async def test_the_metadata_file_of_a_denied_table_that_has_moved_cannot_be_registered():
    rest = LocalCatalog()
    await rest.create("secret", location="s3://warehouse/db.db/first")
    file = (await rest.ok("GET", f"{TABLES}/secret"))["metadata-location"]
    await rest.ok("POST", f"{TABLES}/secret", commit({"action": "set-location", "location": "s3://warehouse/db.db/2"}))
    log_in(rest, IN_DB, denial("db.secret"))
    assert (await rest.call("POST", "namespaces/db/register", {"name": "new", "metadata-location": file}))[0] == 403


async def test_a_table_with_the_same_uuid_in_another_namespace_does_not_prevent_a_registration():
    rest = LocalCatalog()
    uuid = (await rest.create("own"))["table-uuid"]
    file = (await rest.ok("GET", f"{TABLES}/own"))["metadata-location"]
    await rest.ok("POST", "namespaces", {"namespace": ["hr"]})
    directory = "s3://warehouse/hr.db/copy"
    copy = f"{directory}/1.metadata.json"
    rest.store.files[copy] = json.dumps(json.loads(rest.store.files[file]) | {"location": directory}).encode()
    registered = await rest.ok("POST", "namespaces/hr/register", {"name": "copy", "metadata-location": copy})
    assert registered["metadata"]["table-uuid"] == uuid
    log_in(rest, IN_DB)
    await rest.ok("POST", "namespaces/db/register", {"name": "own", "metadata-location": file, "overwrite": True})


async def test_a_user_that_may_not_read_cannot_create_a_table_in_the_directory_of_another():
    rest = LocalCatalog()
    creation = {"name": "new", "schema": SCHEMA}
    directory = (await rest.create("secret"))["location"]
    log_in(rest, Grant("tables", ("write",)).for_name(b"db"))
    assert (await rest.call("POST", TABLES, creation | {"location": directory}))[0] == 403
    await rest.ok("POST", TABLES, creation)


async def test_a_denied_table_in_the_namespace_directory_does_not_prevent_new_tables():
    rest = LocalCatalog()
    await rest.create("secret", location="s3://warehouse/db.db")
    file = (await rest.ok("GET", f"{TABLES}/secret"))["metadata-location"]
    log_in(rest, IN_DB, denial("db.secret"))
    await rest.create("new")
    assert (await rest.call("POST", "namespaces/db/register", {"name": "copy", "metadata-location": file}))[0] == 403


async def test_a_reused_idempotency_key_does_not_load_another_table():
    rest = LocalCatalog()
    await rest.create("secret", properties={"note": "confidential"})
    log_in(rest, Grant("tables", ("write",)))
    await rest.ok("POST", TABLES, {"name": "new", "schema": SCHEMA}, idempotency_key=KEY)
    status, document = await rest.call("POST", TABLES, {"name": "secret", "schema": SCHEMA}, idempotency_key=KEY)
    assert (status, "confidential" in json.dumps(document)) == (500, False)


async def test_a_denied_namespace_is_not_created_implicitly():
    rest = LocalCatalog()
    await rest.create()
    log_in(rest, ALL, denial("hr", "admin"), denial("db", "admin"))
    assert (await rest.call("POST", "namespaces", {"namespace": ["hr", "inner"]}))[0] == 403
    await rest.ok("POST", "namespaces", {"namespace": ["db", "inner"]})
    api = MirrorsApi(rest.catalog, rest.users.access, SystemRandomness(), is_upgraded)
    with pytest.raises(AccessDenied, match="admin grant on namespace hr"):
        await api.start_mirror(mirrors_pb2.Mirror(topic="orders", table="hr.orders"), caller_of(rest))


async def test_a_maintenance_error_does_not_name_the_files_of_other_tables():
    rest = LocalCatalog()
    await rest.catalog.propose(StartMirror(Mirror("db.orders", "orders")))
    status = MirrorStatus(maintenance_error="FileNotFoundError: warehouse/hr.db/secret")
    await rest.catalog.propose(SetMirrorStatus("db.orders", "", status))
    for grant, is_shown in (ALL, True), (IN_DB, False):
        log_in(rest, grant)
        api = MirrorsApi(rest.catalog, rest.users.access, SystemRandomness(), is_upgraded)
        (mirror,) = (await api.list_mirrors(mirrors_pb2.ListMirrorsRequest(), caller_of(rest))).mirrors
        assert mirror.maintenance_error
        assert ("secret" in mirror.maintenance_error) == is_shown
