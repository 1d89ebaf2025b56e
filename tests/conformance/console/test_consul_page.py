"""The pages for Consul's keys and sessions."""

import pytest
import urllib3

from tests.conformance.console.tab import MARKUP

NAMES = ".data-list td:first-child"
VALUE = ".value pre"


@pytest.fixture
def consul(variables):
    """A function that sends a request to the Consul API, and returns the JSON response or None."""
    address = variables["CONSUL_HTTP_ADDR"].removeprefix("http://")

    def request(method, path, **options):
        response = urllib3.request(method, f"http://{address}/v1/{path}", timeout=60, **options)
        assert response.status in (200, 404), response.data
        return response.json() if response.data else None

    return request


async def test_keys_are_paged_created_and_deleted(tab, consul):
    names = [f"paged/{number:02}" for number in range(55)]
    consul("PUT", "txn", json=[{"KV": {"Verb": "set", "Key": name}} for name in names])
    await tab.click("#navigation a", "Consul")
    await tab.enter("prefix", "paged/")
    await tab.expect(NAMES, *names[:50])
    await tab.click(".data-list button", "Next")
    await tab.expect(NAMES, *names[50:])

    name = f"paged/../?#%{MARKUP}"
    await tab.enter("contains", "?#%")
    await tab.click("button", "New key")
    await tab.submit("Create", key=name, value=MARKUP)
    await tab.expect(NAMES, name)
    await tab.expect(VALUE, MARKUP)
    consul("PUT", "txn", json=[{"KV": {"Verb": "set", "Key": name, "Value": "bmV3"}}])
    await tab.click(".toolbar button", "Refresh")
    await tab.expect(VALUE, "new")
    await tab.click(".data-detail button", "Delete")
    await tab.submit("Delete")
    await tab.expect(NAMES)
    assert consul("GET", "kv/paged/?keys") == names


async def test_an_edit_keeps_the_lock_and_destroying_the_session_releases_it(tab, consul):
    session = consul("PUT", "session/create", json={"Name": MARKUP, "TTL": "10m"})["ID"]
    flags = 2**64 - 1
    assert consul("PUT", f"kv/locked/leader?acquire={session}&flags={flags}", body=b"old")
    await tab.click("#navigation a", "Consul")
    await tab.enter("prefix", "locked/")
    await tab.click(".data-list button", "locked/leader")
    await tab.click(".data-detail button", "Edit")
    await tab.submit("Save", value="new")
    await tab.expect(VALUE, "new")
    (entry,) = consul("GET", "kv/locked/leader")
    assert (entry["Session"], entry["Flags"]) == (session, flags)

    await tab.click(".data-detail a", session)
    await tab.expect_text(".data-detail dd", MARKUP)
    await tab.click(".data-detail button", "Destroy")
    await tab.submit("Destroy")
    await tab.expect(NAMES)
    (entry,) = consul("GET", "kv/locked/leader")
    assert "Session" not in entry
