"""Commands reach a service while its first node has no quorum or fails."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from net.http import HttpError
from net.http.client_connection import NoResponse
from plugin import service_api
from services.kv.operations.calls import read_range


def create_client():
    client = service_api.ServiceApiClient("tables", None, None)
    nodes = [SimpleNamespace(name=name, host=name, ports={"client": 1, "admin": 2}, certificates="") for name in "ab"]
    client.live_nodes = lambda: nodes
    return client


@pytest.mark.parametrize(
    ("body", "ready", "expected"),
    [(None, "ab", ["a", "b"]), (None, "b", ["b"]), ({}, "b", ["b"]), ({}, "ab", ["a"])],
    ids=[
        "a read is repeated",
        "a read goes to a ready node",
        "a write goes to a ready node",
        "a write is not repeated",
    ],
)
async def test_node_without_a_quorum_is_avoided(monkeypatch, body, ready, expected):
    called = []

    async def request_json(http, url, body, method):
        called.append(url.host)
        if url.host == "a":
            raise HttpError(503, "this node cannot reach a quorum")

    async def read_readiness(http, url):
        return 200 if url.host in ready else 503, b""

    monkeypatch.setattr(service_api, "request_json", request_json)
    monkeypatch.setattr(service_api, "read_response", read_readiness)
    client = create_client()
    client.reads_from_ready_node = body is None
    with pytest.raises(HttpError) if expected == ["a"] else nullcontext():
        await client.request("/v1/mirrors", body)
    assert called == expected


@pytest.mark.parametrize("error", [ConnectionRefusedError, ConnectionResetError, NoResponse, TimeoutError])
@pytest.mark.parametrize("is_read", [False, True])
async def test_a_write_is_repeated_only_if_nothing_was_sent(monkeypatch, error, is_read):
    called = []

    async def request_json(http, url, body, method=""):
        called.append(url.host)
        if url.host == "a":
            raise error

    async def read_readiness(http, url):
        return 200, b""

    monkeypatch.setattr(service_api, "request_json", request_json)
    monkeypatch.setattr(service_api, "read_response", read_readiness)
    request = read_range(create_client(), {}) if is_read else create_client().request("/v3/kv/put", {})
    if is_read or error is ConnectionRefusedError:
        await request
        assert called == ["a", "b"]
    else:
        with pytest.raises(HttpError, match=rf"outcome of the request is unknown \(a: {error.__name__}\)") as raised:
            await request
        assert (raised.value.status, called) == (503, ["a"])
