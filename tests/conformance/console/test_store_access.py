"""The pages for objects, the cache and documents use the caller's credentials."""

import json
from base64 import b64encode
from contextlib import closing

import pytest
import urllib3

from cluster.deployment.variables import CONSOLE_VARIABLE
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.console.stores import aws_client, console_request

GRANTS = (
    "console read",
    "cache read,write --prefix ann:",
    "objects read,write --prefix files/ann/",
    "documents read,write --name ann",
    "documents read --name bob",
)


@pytest.fixture(scope="module")
def ann(tmp_path_factory):
    """Runs a call as a user with GRANTS. The shared cluster with users has no document store."""
    folder = tmp_path_factory.mktemp("stores")
    options = ("--profile", "small", "--users")
    with closing(OrreryCluster(folder, services="cache,objects,documents", options=options)) as cluster:
        cluster.command("users", "roles", "add", "ann")
        for grant in GRANTS:
            cluster.command("users", "grants", "add", "ann", *grant.split())
        password = json.loads(cluster.command("users", "add", "ann", "--role", "ann", "--json"))["password"]
        variables = json.loads(cluster.command("env", "--json"))
        aws_client(variables, "s3").create_bucket(Bucket="files")
        for table in ("ann", "bob", "eve"):
            aws_client(variables, "dynamodb").create_table(
                TableName=table,
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                BillingMode="PAY_PER_REQUEST",
            )
        url = variables[CONSOLE_VARIABLE].partition("/#")[0]
        basic = urllib3.make_headers(basic_auth=f"ann:{password}")
        wait_for(
            "ann logs in",
            lambda: urllib3.request("POST", f"{url}/api/login", headers=basic, timeout=60).status == 200,
            60,
        )
        login = urllib3.request("POST", f"{url}/api/login", headers=basic, timeout=60)
        session = {"cookie": login.headers["set-cookie"].partition(";")[0]}
        session["x-orrery-edit-token"] = login.json()["edit_token"]
        yield lambda call, **body: urllib3.request(
            "POST", f"{url}/api/calls/{call}", json=body, headers=session, timeout=60
        )


def encode(text):
    return b64encode(text.encode()).decode()


def test_cache_calls_have_the_grants_of_the_user(ann):
    def create(name):
        return ann("cache/create", name=encode(name), type="hash", content={}).status

    wait_for("ann can write", lambda: create("ann:a") == 200, 60)
    assert create("bob:a") == 403
    assert {ann(f"cache/{call}", key="b" + encode("bob:a")).status for call in ("get", "delete")} == {403}
    assert ann("cache/list").status == 403
    [row] = ann("cache/list", pattern=encode("ann:a")).json()["rows"]
    assert ann("cache/delete", key=row["id"]).status == 200
    assert create("ann:[1]") == 200
    assert len(ann("cache/list", pattern=encode("ann:[1]")).json()["rows"]) == 1


def test_object_calls_have_the_grants_of_the_user(ann):
    wait_for("ann can write", lambda: ann("objects/put", bucket="files", key="ann/a", data="YQ==").status == 200, 60)
    for call in ("put", "start_upload", "delete"):
        assert ann(f"objects/{call}", bucket="files", key="bob/a", data="").status == 403
    assert ann("objects/create_bucket", bucket="other").status == ann("objects/list", bucket="files").status == 403
    assert [row["key"] for row in ann("objects/list", bucket="files", prefix="ann/").json()["rows"]] == ["ann/a"]
    assert b"Enter a longer prefix" in ann("objects/list", bucket="files").data
    assert [row["name"] for row in ann("objects/buckets", contains="files").json()["rows"]] == ["files"]
    assert ann("objects/download", bucket="files", key="ann/a").data == b"a"
    etag = ann("objects/get", bucket="files", key="ann/a").json()["etag"]
    assert ann("objects/delete", bucket="files", key="ann/a", etag=etag).status == 200


def test_document_calls_have_the_grants_of_the_user(ann):
    item = '{"id": {"S": "a"}}'
    wait_for("ann can write", lambda: ann("documents/create", table="ann", text=item).status == 200, 60)
    assert ann("documents/create", table="bob", text=item).status == 403
    assert ann("documents/delete", table="bob", key=item, original=item).status == 403
    assert [ann("documents/list", table=table).status for table in ("ann", "bob", "eve")] == [200, 200, 403]
    assert [row["name"] for row in ann("documents/tables").json()["rows"]] == ["ann", "bob"]


def test_an_anonymous_visitor_cannot_read_a_cache_that_has_a_password(tmp_path):
    options = ("--profile", "small", "--set", "cache.password=private")
    with closing(OrreryCluster(tmp_path, services="cache", options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        wait_for("the operator can read", lambda: console_request(variables, "calls/cache/list", {}).status == 200, 60)
        assert console_request(variables, "calls/cache/list", {}, has_key=False).status == 401
