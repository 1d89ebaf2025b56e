"""The credentials that can change data through the console."""

import json
from base64 import b64encode
from contextlib import closing
from functools import partial
from itertools import count

import pytest
import urllib3

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.deployment.variables import CONSOLE_VARIABLE
from cluster.spec import TOKEN_VARIABLE
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import OrreryCluster, wait_for

NUMBERS = count()


def call(url, name, parameters, headers):
    return urllib3.request("POST", f"{url}/api/calls/{name}", json=parameters, headers=headers, timeout=60)


def put(url, prefix, headers):
    key = b64encode(f"{prefix}{next(NUMBERS)}".encode()).decode()
    return call(url, "kv/put", {"key": key, "revision": "0"}, headers).status


def changes():
    calls = {
        each: import_service_module(each, "operations.calls").CALLS for each in services_with_module("operations.calls")
    }
    return [f"{service}/{name}" for service, own in calls.items() for name in own if own[name].changes_data]


def test_only_the_edit_key_changes_data_without_users(cluster, variables):
    url, _, edit_key = variables[CONSOLE_VARIABLE].partition("/#")
    fault_key = ClusterDirectory(str(cluster._folder)).console_key.read_text().strip()
    assert put(url, "access/", {"x-orrery-key": edit_key}) == 200
    for headers in (
        {},
        {"x-orrery-key": fault_key},
        {"x-orrery-key": edit_key, "origin": "http://127.0.0.1:1"},
        {"x-orrery-key": edit_key, "sec-fetch-site": "same-site"},
    ):
        assert {call(url, name, {}, headers).status for name in changes()} == {403}
    assert call(url, "kv/list", {}, {}).status == 200
    assert call(url, "kv/list", {"limit": 10**6}, {}).status == 400
    assert call(url, "kv/missing", {}, {}).status == call(url, "missing/list", {}, {}).status == 404


async def test_the_change_buttons_need_the_edit_key(cluster, variables, blank_tab):
    url, _, edit_key = variables[CONSOLE_VARIABLE].partition("#")
    view_key = ClusterDirectory(str(cluster._folder)).console_key.read_text().strip()
    for number, (key, state) in enumerate([(view_key, "disabled"), (edit_key, "enabled"), ("revoked", "disabled")]):
        await blank_tab.visit(f"{url}?page=kv/keys&prefix={number}#{key}")
        await blank_tab.expect_text(f"#page form button:{state}", "New key")


@pytest.fixture(scope="module")
def with_users(tmp_path_factory):
    """The variables of a cluster in which ann may write the keys `ann/...`, and her password."""
    with closing(OrreryCluster(tmp_path_factory.mktemp("users"), options=("--profile", "small", "--users"))) as own:
        own.command("users", "roles", "add", "ann")
        own.command("users", "grants", "add", "ann", "console", "read")
        own.command("users", "grants", "add", "ann", "kv", "read,write", "--prefix", "ann/")
        password = json.loads(own.command("users", "add", "ann", "--role", "ann", "--json"))["password"]
        yield json.loads(own.command("env", "--json")), password


def log_in(variables, password):
    url = variables[CONSOLE_VARIABLE].partition("/#")[0]
    headers = urllib3.make_headers(basic_auth=f"ann:{password}")
    send = partial(urllib3.request, "POST", f"{url}/api/login", headers=headers, timeout=60)
    wait_for("the login succeeds", lambda: send().status == 200, 60)
    return send()


def test_calls_have_the_grants_of_the_user(with_users):
    variables, password = with_users
    url, _, key = variables[CONSOLE_VARIABLE].partition("/#")
    response = log_in(variables, password)
    cookie = {"cookie": response.headers["set-cookie"].partition(";")[0]}
    session = cookie | {"x-orrery-edit-token": response.json()["edit_token"]}
    wait_for("ann can write", lambda: put(url, "ann/", session) == 200, 60)
    assert put(url, "bob/", session) == put(url, "bob/", session | {"x-orrery-key": key}) == 403
    denied = call(url, "kv/list", {}, cookie | {"x-orrery-key": key})
    assert (denied.status, b"Enter a longer prefix" in denied.data) == (403, True)
    assert call(url, "kv/list", {"prefix": b64encode(b"ann/").decode()}, cookie).json()["rows"]
    cookie_as_token = {"authorization": "Bearer " + cookie["cookie"].partition("=")[2]}
    for headers in ({}, {"x-orrery-key": key}, cookie, cookie_as_token):
        assert {call(url, name, {}, headers).status for name in changes()} == {401}
    assert put(url, "bob/", {"authorization": f"Bearer {variables[TOKEN_VARIABLE]}"}) == 200


def test_a_logout_ends_the_session_of_a_copied_cookie(with_users):
    url = with_users[0][CONSOLE_VARIABLE].partition("/#")[0]
    send = partial(urllib3.request, timeout=60)
    for _ in range(2):
        cookie, other = ({"cookie": log_in(*with_users).headers["set-cookie"].partition(";")[0]} for _ in range(2))
        token = cookie["cookie"].partition("=")[2]
        as_password = urllib3.make_headers(basic_auth=f"ann:{token}")
        assert send("POST", f"{url}/api/login", headers=as_password).status == 401
        assert send("GET", f"{url}/api/pages", headers=cookie).status == 200
        assert send("POST", f"{url}/api/logout", headers=cookie).status == 200
        for headers in (cookie, {"authorization": f"Bearer {token}"}):
            assert send("GET", f"{url}/api/pages", headers=headers).status == 401
        assert send("GET", f"{url}/api/pages", headers=other).status == 200


def test_requests_and_fault_rules_need_the_permissions_of_logs_and_buttons(cluster, variables, with_users):
    def statuses(url, headers):
        requests = [("GET", "requests?unknown=1"), ("GET", "fault-rules"), ("GET", "fault-kinds")]
        requests += [("POST", "fault-rules"), ("DELETE", "fault-rules/x")]
        return [
            urllib3.request(verb, f"{url}/api/{path}", headers=headers, timeout=60).status for verb, path in requests
        ]

    url = variables[CONSOLE_VARIABLE].partition("/#")[0]
    key = {"x-orrery-key": ClusterDirectory(str(cluster._folder)).console_key.read_text().strip()}
    assert statuses(url, key) == [400, 200, 200, 400, 400]
    assert set(statuses(url, {})) == {401}
    assert set(statuses(url, key | {"origin": "http://127.0.0.1:1"})) == {403}
    url, response = with_users[0][CONSOLE_VARIABLE].partition("/#")[0], log_in(*with_users)
    assert set(statuses(url, {"cookie": response.headers["set-cookie"].partition(";")[0]})) == {403}


def test_only_the_edit_key_or_root_changes_snapshots(cluster, variables, with_users):
    def statuses(url, headers):
        send = partial(urllib3.request, url=f"{url}/api/snapshots", headers=headers, timeout=60)
        return send("GET").status, send("POST", json={"action": "restore", "name": "missing"}).status

    url, _, edit_key = variables[CONSOLE_VARIABLE].partition("/#")
    view_key = ClusterDirectory(str(cluster._folder)).console_key.read_text().strip()
    assert statuses(url, {}) == (401, 403)
    assert statuses(url, {"x-orrery-key": view_key}) == (200, 403)
    assert statuses(url, {"x-orrery-key": edit_key}) == (200, 404)

    protected, _ = with_users
    url, _, edit_key = protected[CONSOLE_VARIABLE].partition("/#")
    login = log_in(*with_users)
    ann = {"cookie": login.headers["set-cookie"].partition(";")[0], "x-orrery-edit-token": login.json()["edit_token"]}
    assert statuses(url, ann) == (403, 403)
    assert statuses(url, {"x-orrery-key": edit_key}) == (200, 401)
    assert statuses(url, {"authorization": f"Bearer {protected[TOKEN_VARIABLE]}"}) == (200, 404)


async def test_a_user_logs_in_and_creates_a_key(with_users, blank_tab):
    variables, password = with_users
    await blank_tab.visit(variables[CONSOLE_VARIABLE].replace("#", "?page=kv/keys&prefix=ann/new#"))
    await blank_tab.expect("#page form button:disabled", "New key")
    await blank_tab.session.evaluate(f"""
        document.getElementById("login-name").value = "ann";
        document.getElementById("login-password").value = {json.dumps(password)};""")
    await blank_tab.click("#account button", "Log in")
    await blank_tab.expect("#user", "ann")
    await blank_tab.click("#page button:enabled", "New key")
    await blank_tab.submit("Create", key="bob/new")
    await blank_tab.expect_text("dialog[open] .problem", "permission denied")
    await blank_tab.submit("Create", key="ann/new", value="text")
    await blank_tab.expect(".value pre", "text")
    await blank_tab.enter("prefix", "")
    await blank_tab.expect_text(".data-list", "Enter a longer prefix")
    await blank_tab.click("#logout", "Log out")
    await blank_tab.expect_text("#account button", "Log in")
    assert await blank_tab.session.evaluate("localStorage.length") == 0
