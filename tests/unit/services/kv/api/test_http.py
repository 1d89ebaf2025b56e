"""Tests the HTTP handler, called without a connection, on a member without consensus or disk."""

import asyncio
import base64
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, Counter

from cluster.pb.etcd.etcdserverpb import rpc_pb2
from net.http import Headers, Request, Response
from net.http.outbound import close_body
from net.rpc.transcoding.encoding import descriptor_of
from runtime.real import SystemClock, SystemRandomness
from services.kv.api import json_parts
from services.kv.api.http import EtcdHttpApi, http_limits
from services.kv.api.json_parts import GatewayServer
from services.kv.config import KvSection
from tests.local_kv import LocalNode
from tests.unit.cluster.pipeline.standalone import new_pipeline

KEY_A_BASE64 = "YQ=="


@pytest.fixture
async def node() -> AsyncIterator[LocalNode]:
    settings = KvSection(request_timeout_ms=50)
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness(), settings=settings) as local:
        yield local


@pytest.fixture
def http(node: LocalNode) -> EtcdHttpApi:
    return handler(node)


def handler(node: LocalNode) -> EtcdHttpApi:
    registry = CollectorRegistry()
    Counter("asked", "A metric.", registry=registry).inc()
    rpcs = GatewayServer()
    node.node.add_client_servicers(rpcs)
    return EtcdHttpApi(new_pipeline(), node.node.calls, rpcs, registry, "3.6.0")


async def send_request(
    http: EtcdHttpApi, method: str, target: str, body: object = None, *fields: tuple[str, str]
) -> Response:
    raw = b"" if body is None else json.dumps(body).encode()
    return await http(Request(method, target, Headers(fields), raw, "1.1", "127.0.0.1:9"))


async def post(http: EtcdHttpApi, path: str, body: object = None) -> Any:
    response = await send_request(http, "POST", path, body)
    assert response.content_type == "application/json"
    assert isinstance(response.body, bytes)
    return response.status, json.loads(response.body)


def text(response: Response) -> tuple[int, str]:
    assert isinstance(response.body, bytes)
    return response.status, response.body.decode()


async def test_put_and_range_over_json(http: EtcdHttpApi, node: LocalNode) -> None:
    status, put = await post(http, "/v3/kv/put", {"key": KEY_A_BASE64, "value": "MQ=="})
    assert (status, put["header"]["revision"]) == (200, "2")
    assert put["header"]["member_id"] == str(node.node.identity.member.id)
    for path in ("/v3/kv/range", "/v3beta/kv/range"):
        _, found = await post(http, path, {"key": KEY_A_BASE64})
        assert found["kvs"] == [
            {"key": KEY_A_BASE64, "value": "MQ==", "create_revision": "2", "mod_revision": "2", "version": "1"}
        ]
        assert found["count"] == "1"


async def test_errors_match_etcd(http: EtcdHttpApi, node: LocalNode) -> None:
    message = "etcdserver: key is not provided"
    assert await post(http, "/v3/kv/put", {}) == (400, {"error": message, "message": message, "code": 3})
    status, error = await post(http, "/v3/lease/revoke", {"ID": "7"})
    assert (status, error["message"]) == (404, "etcdserver: requested lease not found")
    node.replica.block_requests()
    status, error = await post(http, "/v3/kv/range", {"key": KEY_A_BASE64})
    assert (status, error["message"], error["code"]) == (503, "etcdserver: request timed out", 14)


async def test_watch_streams_json_lines_until_member_stops(http: EtcdHttpApi, node: LocalNode) -> None:
    await post(http, "/v3/kv/put", {"key": KEY_A_BASE64, "value": "MQ=="})
    response = await send_request(
        http, "POST", "/v3/watch", {"create_request": {"key": KEY_A_BASE64, "start_revision": "2"}}
    )
    assert not isinstance(response.body, bytes)
    lines = b""
    parts: AsyncIterator[bytes | memoryview] = response.body
    async with asyncio.timeout(10):
        while lines.count(b"\n") < 2:
            lines += await anext(parts)
        created, event = (json.loads(line)["result"] for line in lines.splitlines())
        assert created["created"] is True
        assert event["events"][0]["kv"]["value"] == "MQ=="
        node.node.stop_streams()
        (last,) = [part async for part in parts]
    assert json.loads(bytes(last))["error"]["message"] == "etcdserver: server stopped"


async def test_version(http: EtcdHttpApi) -> None:
    response = await send_request(http, "GET", "/version")
    assert response.content_type == "application/json"
    assert json.loads(text(response)[1]) == {"etcdserver": "3.6.0", "etcdcluster": "3.6.0", "storage": "3.6.0"}


async def test_metrics(http: EtcdHttpApi) -> None:
    response = await send_request(http, "GET", "/metrics")
    assert "asked_total 1.0" in text(response)[1]
    assert response.content_type.startswith("text/plain; version=0.0.4")


async def test_health_requires_quorum_unless_serializable(http: EtcdHttpApi, node: LocalNode) -> None:
    assert text(await send_request(http, "GET", "/health")) == (200, '{"health":"true"}')
    assert text(await send_request(http, "GET", "/readyz")) == (200, "ok\n")
    assert text(await send_request(http, "GET", "/readyz/linearizable_read?verbose")) == (
        200,
        "[+]linearizable_read ok\nok\n",
    )

    node.replica.block_requests()
    status, body = text(await send_request(http, "GET", "/health"))
    assert (status, json.loads(body)) == (
        503,
        {"health": "false", "reason": "RANGE ERROR:etcdserver: request timed out"},
    )
    status, body = text(await send_request(http, "GET", "/readyz"))
    assert (status, "[-]linearizable_read failed: etcdserver: request timed out\n" in body) == (503, True)
    assert text(await send_request(http, "GET", "/readyz?exclude=linearizable_read")) == (200, "ok\n")

    node.replica.set_leader(0)
    await asyncio.sleep(0)
    status, body = text(await send_request(http, "GET", "/health"))
    assert (status, json.loads(body)["reason"]) == (503, "RAFT NO LEADER")
    assert text(await send_request(http, "GET", "/health?serializable=true")) == (200, '{"health":"true"}')
    assert text(await send_request(http, "GET", "/livez")) == (200, "ok\n")


@pytest.mark.parametrize(
    ("method", "target", "status", "body"),
    [
        ("GET", "/", 404, "404 page not found\n"),
        ("GET", "/v2/keys", 404, "404 page not found\n"),
        ("GET", "/v3alpha/kv/range", 404, "404 page not found\n"),
        ("POST", "/v3/none", 404, "Not Found\n"),
        ("POST", "/v3/kv/range/", 404, "Not Found\n"),
        ("GET", "/v3/kv/range", 405, "Method Not Allowed\n"),
        ("POST", "/health", 405, "Method Not Allowed\n"),
        ("HEAD", "/version", 405, "Method Not Allowed\n"),
    ],
)
async def test_unknown_paths_and_methods_are_rejected(
    http: EtcdHttpApi, method: str, target: str, status: int, body: str
) -> None:
    assert text(await send_request(http, method, target)) == (status, body)


async def test_too_many_query_parameters_are_refused(http: EtcdHttpApi) -> None:
    response = await send_request(http, "GET", "/health?" + "&".join("a=b" for _ in range(100)))
    assert (response.status, response.body) == (400, b"more than 32 query parameters\n")


def test_the_largest_request_fits_as_json() -> None:
    value = 1536 * 1024
    assert http_limits(value).body_bytes_max >= len(
        json.dumps({"key": KEY_A_BASE64, "value": "x" * (-(-value // 3) * 4)})
    )


def _field_names() -> set[str]:
    kinds: list[type[Message]] = [
        rpc_pb2.TxnRequest,
        rpc_pb2.RangeRequest,
        rpc_pb2.PutRequest,
        rpc_pb2.Compare,
        rpc_pb2.RequestOp,
    ]
    return {field.name for kind in kinds for field in descriptor_of(kind()).fields}


field_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-3, 3)
    | st.sampled_from(["", KEY_A_BASE64, "YQ", "!", "1", "NONE", "KEY", "EQUAL"]),
    lambda inner: (
        st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(sorted(_field_names())), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.mark.slow
def test_arbitrary_body_causes_no_internal_error() -> None:
    """Every request body succeeds or is rejected with 400, and none causes an internal error."""
    with asyncio.Runner() as runner:
        member = LocalNode.start(clock=SystemClock(), random=SystemRandomness())
        http = handler(runner.run(member.__aenter__()))

        @settings(max_examples=150, deadline=None)
        @given(
            st.sampled_from(["range", "put", "deleterange", "txn", "lease/leases"]),
            st.dictionaries(st.sampled_from(sorted(_field_names())), field_values, max_size=4),
        )
        def play(path: str, body: dict[str, object]) -> None:
            status, answer = runner.run(post(http, f"/v3/kv/{path}", body))
            assert status in (200, 400), answer

        try:
            play()
        finally:
            runner.run(member.__aexit__(None, None, None))


def in_base64(**fields: bytes) -> dict[str, object]:
    return {name: base64.b64encode(value).decode() for name, value in fields.items()}


async def read_chunks(response: Response) -> list[bytes]:
    assert (response.status, response.content_type) == (200, "application/json")
    assert not isinstance(response.body, bytes)
    return [bytes(chunk) async for chunk in response.body]


@pytest.mark.slow
@pytest.mark.parametrize("part_bytes", [1, 40, 300, 10_000])
async def test_a_response_in_parts_has_the_same_text(monkeypatch: pytest.MonkeyPatch, part_bytes: int) -> None:
    keys = in_base64(key=b"k", range_end=b"l")
    missing = in_base64(key=b"missing")
    put = in_base64(key=b"k3", value=b"new") | {"prev_kv": True}
    reads = [{"request_range": each} for each in (keys, missing, keys | {"limit": 2}, keys | {"keys_only": True})]
    writes = [{"request_put": put}, {"request_delete_range": missing}, {"request_txn": {}}]
    requests = [
        *[("put", in_base64(key=b"k%d" % at, value=bytes(at * at))) for at in range(20)],
        *[("range", each["request_range"]) for each in reads],
        ("put", put),
        ("txn", {"success": [*reads, {"request_txn": {"success": reads}}, *writes]}),
        ("txn", {"compare": [missing | {"target": "VERSION", "version": 1}], "failure": reads}),
        ("deleterange", keys | {"prev_kv": True}),
        ("deleterange", keys),
    ]

    async def send_all() -> AsyncIterator[Response]:
        async with LocalNode.start(clock=SystemClock(), random=SystemRandomness()) as node:
            for method, body in requests:
                yield await send_request(handler(node), "POST", f"/v3/kv/{method}", body)

    whole = [response.body async for response in send_all()]
    monkeypatch.setattr(json_parts, "WHOLE_RESPONSE_BYTES_MAX", 0)
    monkeypatch.setattr(json_parts, "PART_BYTES", part_bytes)
    assert [b"".join(await read_chunks(response)) async for response in send_all()] == whole


async def test_a_large_response_is_sent_in_parts_within_the_budget(http: EtcdHttpApi, node: LocalNode) -> None:
    for key in range(20):
        await node.kv.Put(rpc_pb2.PutRequest(key=b"k%d" % key, value=bytes(30_000)))
    txn = {"success": [{"request_range": in_base64(key=b"k", range_end=b"l")}] * 5}
    budget = node.node.calls.budget
    chunks = await read_chunks(await send_request(http, "POST", "/v3/kv/txn", txn))
    assert max(map(len, chunks)) < 3 * json_parts.PART_BYTES
    assert [len(each["response_range"]["kvs"]) for each in json.loads(b"".join(chunks))["responses"]] == [20] * 5
    assert budget.held == 0

    abandoned = (await send_request(http, "POST", "/v3/kv/txn", txn)).body
    assert not isinstance(abandoned, bytes)
    await anext(abandoned)
    assert budget.held > 5 * 20 * 30_000
    await close_body(abandoned)
    assert budget.held == 0
