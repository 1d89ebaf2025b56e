"""The broker applies a user's grants to the calls of its console pages."""

import urllib3

from cluster.deployment.variables import CONSOLE_VARIABLE
from tests.conformance.clusters import wait_for


def test_calls_have_the_grants_of_the_user(users_cluster, users_env, add_user):
    grants = "console read", "broker read,write --prefix pages-", "broker write --prefix unreadable-pages"
    password = add_user("pages", *grants)["password"]
    users_cluster.command("broker", "topic", "create", "unreadable-pages")
    for kind in ("topic", "queue"):
        for name in ("pages-own", "not-pages"):
            users_cluster.command("broker", kind, "create", name)
    url = users_env[CONSOLE_VARIABLE].partition("/#")[0]

    def log_in():
        return urllib3.request(
            "POST", f"{url}/api/login", headers=urllib3.make_headers(basic_auth=f"pages:{password}"), timeout=60
        )

    wait_for("the login succeeds", lambda: log_in().status == 200, 60)
    login = log_in()
    headers = {
        "cookie": login.headers["set-cookie"].partition(";")[0],
        "x-orrery-edit-token": login.json()["edit_token"],
    }

    def call(name, **parameters):
        return urllib3.request("POST", f"{url}/api/calls/broker/{name}", json=parameters, headers=headers, timeout=60)

    wait_for("the user can send", lambda: call("send", queue="pages-own", body="YQ==").status == 200, 60)
    wait_for("the user can produce", lambda: call("produce", topic="pages-own", key="YQ==").status == 200, 60)
    assert call("records", topic="pages-own").json()["rows"]
    assert call("messages", queue="pages-own").json()["rows"]
    assert call("reset_offsets", group="pages-own", topic="pages-own", to="latest").status == 200
    denied = [
        call("reset_offsets", group="not-pages", topic="pages-own", to="latest"),
        call("reset_offsets", group="pages-own", topic="not-pages", to="latest"),
        call("produce", topic="not-pages"),
        call("records", topic="not-pages"),
        call("record", topic="not-pages", partition=0, offset="0"),
        call("send", queue="not-pages", body="YQ=="),
        call("messages", queue="not-pages"),
        call("offsets", group="not-pages"),
        *(call(name, queue="pages-own") for name in ("purge", "redrive", "move")),
    ]
    assert [each.status for each in denied] == [403] * len(denied)
    for kind in ("group", "topic"):
        names = {"group": "pages-own", "topic": "pages-own", kind: "unreadable-pages"}
        response = call("reset_offsets", **names, to="latest")
        assert response.status == 403
        assert f"a reset needs the read permission on {kind} unreadable-pages" in response.data.decode()
    for name in ("topics", "queues"):
        assert "Enter a full name" in call(name).json()["note"]
        assert call(name, contains="not-pages").json()["rows"] == []
        assert [each["name"] for each in call(name, contains="pages-own").json()["rows"]] == ["pages-own"]
