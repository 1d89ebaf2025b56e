"""The JSON gateway returns the same status, content type and body fields as etcd's.

Method: a table of requests runs in order against etcd and Orrery. Cluster IDs, member IDs, terms and TTLs are masked,
and revisions are relative to the start of the run. For malformed JSON, only the error code is compared, because the
message depends on the parser.
"""

import http.client
import json
from dataclasses import dataclass
from typing import Any

import grpc
import pytest

from tests.conformance.clusters import Cluster, wait_for

REVISIONS = {"revision", "create_revision", "mod_revision", "compact_revision", "hash_revision", "rev"}
MASKED = {"cluster_id", "member_id", "raft_term", "TTL"}
SECONDS_MAX = 15.0

A, B, NONE = "Z2F0ZXdheS9h", "Z2F0ZXdheS9i", "Z2F0ZXdheS96"  # gateway/a, gateway/b, gateway/z
LEASE = "7587"
LOCK, ENTRY = "Z2F0ZXdheS9sb2Nr", "Z2F0ZXdheS9sb2NrLzFkYTM="  # gateway/lock, gateway/lock/<the lease in hexadecimal>
END = "Z2F0ZXdheTA="  # gateway0
ONE = "MQ=="
TWO = "Mg=="


@dataclass(frozen=True)
class Step:
    """One request. In its body, "+N" stands for the base revision plus N."""

    name: str
    path: str
    body: object = None
    method: str = "POST"
    lines: int = 0
    """Number of lines to read from a streaming response, or 0 to read the whole response."""
    headers: tuple[tuple[str, str], ...] = ()
    is_unreadable: bool = False
    """Whether the error message comes from the JSON parser, and so is not compared."""


def malformed_step(name: str, path: str, body: str) -> Step:
    return Step(name, path, body, is_unreadable=True)


STEPS = [
    Step("delete what an earlier run left", "/v3/kv/deleterange", {"key": A, "range_end": END}),
    Step("put", "/v3/kv/put", {"key": A, "value": ONE}),
    Step("put again, with prev_kv", "/v3/kv/put", {"key": A, "value": TWO, "prev_kv": True}),
    Step("camel case is taken", "/v3/kv/put", {"key": A, "value": ONE, "prevKv": True}),
    Step("put without key", "/v3/kv/put", {"value": ONE}),
    Step("ignore_value with a value", "/v3/kv/put", {"key": A, "value": ONE, "ignore_value": True}),
    Step("ignore_value of no key", "/v3/kv/put", {"key": NONE, "ignore_value": True}),
    Step("put with no such lease", "/v3/kv/put", {"key": A, "lease": "12345"}),
    Step("an empty value", "/v3/kv/put", {"key": B}),
    Step("range", "/v3/kv/range", {"key": A}),
    Step("range of no key", "/v3/kv/range", {"key": NONE}),
    Step("range of a prefix", "/v3/kv/range", {"key": A, "range_end": END}),
    Step("limit and order", "/v3/kv/range", {"key": A, "range_end": END, "limit": 1, "sort_order": "DESCEND"}),
    Step("enums by number", "/v3/kv/range", {"key": A, "range_end": END, "sort_order": 2, "sort_target": 0}),
    Step("numbers as strings", "/v3/kv/range", {"key": A, "range_end": END, "limit": "1"}),
    Step("keys only", "/v3/kv/range", {"key": A, "range_end": END, "keys_only": True}),
    Step("count only", "/v3/kv/range", {"key": A, "range_end": END, "count_only": True}),
    Step("an older revision", "/v3/kv/range", {"key": A, "revision": "+2"}),
    Step("serializable", "/v3/kv/range", {"key": A, "serializable": True}),
    Step("a future revision", "/v3/kv/range", {"key": A, "revision": "+1000"}),
    Step("unknown fields are ignored", "/v3/kv/range", {"key": A, "bogus": {"a": [1]}}),
    Step("null is nothing", "/v3/kv/range", {"key": A, "limit": None}),
    Step("no body", "/v3/kv/range"),
    Step("null as the body", "/v3/kv/range", "null"),
    Step("a value behind the body", "/v3/kv/range", '{"key":"' + A + '"} trailing'),
    Step("3.3's path", "/v3beta/kv/range", {"key": A}),
    Step("the query is no part of it", f"/v3/kv/range?key={A}", {}),
    Step("another content type", "/v3/kv/range", {"key": A}, headers=(("Content-Type", "text/plain"),)),
    Step("metadata", "/v3/kv/range", {"key": A}, headers=(("Grpc-Metadata-hasleader", "true"),)),
    malformed_step("half an object", "/v3/kv/range", '{"key":"' + A + '",'),
    malformed_step("an array", "/v3/kv/range", "[]"),
    malformed_step("no JSON", "/v3/kv/range", "key"),
    malformed_step("a form", "/v3/kv/range", "key=a"),
    malformed_step("an unknown name of an enum", "/v3/kv/range", '{"key":"' + A + '","sort_order":"SIDEWAYS"}'),
    malformed_step("letters as a number", "/v3/kv/range", '{"key":"' + A + '","limit":"abc"}'),
    malformed_step("half a number", "/v3/kv/range", '{"key":"' + A + '","limit":1.5}'),
    malformed_step("a number too large", "/v3/kv/range", '{"key":"' + A + '","limit":9223372036854775808}'),
    malformed_step("a number as bytes", "/v3/kv/range", '{"key":7}'),
    malformed_step("not base64", "/v3/kv/range", '{"key":"!!!!"}'),
    malformed_step("a string as a truth", "/v3/kv/range", '{"key":"' + A + '","serializable":"yes"}'),
    Step(
        "txn that succeeds",
        "/v3/kv/txn",
        {
            "compare": [{"key": A, "target": "VALUE", "value": ONE, "result": "EQUAL"}],
            "success": [{"requestRange": {"key": A}}, {"request_put": {"key": A, "value": TWO, "prev_kv": True}}],
        },
    ),
    Step(
        "txn that fails",
        "/v3/kv/txn",
        {
            "compare": [{"key": A, "target": "VERSION", "version": "0"}],
            "failure": [{"request_delete_range": {"key": B, "prev_kv": True}}],
        },
    ),
    Step("txn of nothing", "/v3/kv/txn", {}),
    Step(
        "nested txn",
        "/v3/kv/txn",
        {
            "compare": [{"key": A, "target": "MOD", "mod_revision": "1", "result": "GREATER"}],
            "success": [{"request_txn": {"success": [{"request_range": {"key": A, "count_only": True}}]}}],
        },
    ),
    Step(
        "one key twice",
        "/v3/kv/txn",
        {"success": [{"request_put": {"key": A}}, {"request_put": {"key": A}}]},
    ),
    Step("grant", "/v3/lease/grant", {"TTL": "600", "ID": "7587"}),
    Step("grant again", "/v3/lease/grant", {"TTL": 600, "ID": 7587}),
    Step("put with a lease", "/v3/kv/put", {"key": B, "value": ONE, "lease": "7587"}),
    Step("time to live", "/v3/lease/timetolive", {"ID": "7587", "keys": True}),
    Step("time to live of none", "/v3/kv/lease/timetolive", {"ID": "1"}),
    Step("leases", "/v3/lease/leases", {}),
    Step("leases, elsewhere", "/v3/kv/lease/leases"),
    Step("keep alive", "/v3/lease/keepalive", {"ID": "7587"}),
    Step("keep alive, twice", "/v3/lease/keepalive", '{"ID":"7587"}\n{"ID":7587}'),
    Step("keep alive of none", "/v3/lease/keepalive", {"ID": "7588"}),
    Step("keep alive with a bad end", "/v3/lease/keepalive", '{"ID":"7587"} xx'),
    malformed_step("keep alive of nonsense", "/v3/lease/keepalive", "xx"),
    Step("lock", "/v3/lock/lock", {"name": LOCK, "lease": LEASE}),
    Step("lock again", "/v3/lock/lock", {"name": LOCK, "lease": LEASE}),
    Step("lock with no such lease", "/v3/lock/lock", {"name": LOCK, "lease": "7588"}),
    Step("the key of a lock", "/v3/kv/range", {"key": ENTRY}),
    Step("unlock", "/v3/lock/unlock", {"key": ENTRY}),
    Step("unlock again", "/v3/lock/unlock", {"key": ENTRY}),
    Step("unlock nothing", "/v3/lock/unlock", {}),
    Step("leader of none", "/v3/election/leader", {"name": LOCK}),
    Step("campaign", "/v3/election/campaign", {"name": LOCK, "lease": LEASE, "value": ONE}),
    Step("campaign again", "/v3/election/campaign", {"name": LOCK, "lease": LEASE, "value": TWO}),
    Step("leader", "/v3/election/leader", {"name": LOCK}),
    Step("observe", "/v3/election/observe", {"name": LOCK}, lines=1),
    Step("proclaim without a leader", "/v3/election/proclaim", {"value": ONE}),
    Step("proclaim without a key", "/v3/election/proclaim", {"leader": {}, "value": ONE}),
    Step("proclaim too late", "/v3/election/proclaim", {"leader": {"key": ENTRY, "rev": "1", "lease": LEASE}}),
    Step("resign without a leader", "/v3/election/resign", {}),
    Step("resign too late", "/v3/election/resign", {"leader": {"key": ENTRY, "rev": "1", "lease": LEASE}}),
    Step("still leads", "/v3/election/leader", {"name": LOCK}),
    Step("authenticate", "/v3/auth/authenticate", {"name": "patroni", "password": "secret"}),
    Step("enable authentication", "/v3/auth/enable", {}),
    Step("users", "/v3/auth/user/list", {}),
    Step("roles", "/v3/auth/role/list", {}),
    Step("revoke", "/v3/kv/lease/revoke", {"ID": "7587"}),
    Step("revoke again", "/v3/lease/revoke", {"ID": "7587"}),
    Step("too large a TTL", "/v3/lease/grant", {"TTL": "9000000001"}),
    Step("the key went with its lease", "/v3/kv/range", {"key": B}),
    Step("watch the past", "/v3/watch", {"create_request": {"key": A, "start_revision": "+1"}}, lines=2),
    Step(
        "watch with prev_kv and filters",
        "/v3/watch",
        {"createRequest": {"key": B, "start_revision": "+1", "prev_kv": True, "filters": ["NOPUT"]}},
        lines=2,
    ),
    Step("watch with an id", "/v3/watch", {"create_request": {"key": A, "watch_id": "5"}}, lines=1),
    malformed_step("watch of half an object", "/v3/watch", '{"create_request":{"key":"' + A + '"}'),
    malformed_step("watch of an unknown filter", "/v3/watch", '{"create_request":{"filters":["X"]}}'),
    Step("compact", "/v3/kv/compaction", {"revision": "+3"}),
    Step("compact again", "/v3/kv/compaction", {"revision": "+2"}),
    Step("a compacted revision", "/v3/kv/range", {"key": A, "revision": "+2"}),
    Step("watch what is compacted", "/v3/watch", {"create_request": {"key": A, "start_revision": "+1"}}, lines=2),
    Step("delete", "/v3/kv/deleterange", {"key": A, "prev_kv": True}),
    Step("delete nothing", "/v3/kv/deleterange", {"key": A}),
    Step("a wrong method", "/v3/kv/range", method="GET"),
    Step("another wrong method", "/v3/kv/range", {}, method="PUT"),
    Step("no such path", "/v3/none", {}),
    Step("nearly a path", "/v3/kv/range/", {}),
    Step("an older gateway", "/v3alpha/kv/range", {"key": A}),
    Step("version by POST", "/version", {}),
    Step("health", "/health", method="GET"),
    Step("health by POST", "/health", {}),
    Step("nothing", "/nothing", method="GET"),
    Step("options", "/v3/kv/range", method="OPTIONS"),
]


@dataclass(frozen=True)
class Response:
    """The compared parts of a response."""

    status: int
    content_type: str
    body: object


def run_steps(cluster: Cluster) -> dict[str, Response]:
    """Runs all steps through the first member."""
    base = int(send(cluster, Step("", "/v3/kv/range", {"key": NONE}), 0)[2]["header"]["revision"])
    deleted = send(cluster, STEPS[0], base)[2]
    base = int(deleted["header"]["revision"])
    answers = {}
    for step in STEPS[1:]:
        status, content_type, body = send(cluster, step, base)
        if step.is_unreadable:
            body = {"code": body["code"]} if isinstance(body, dict) else body
        answers[step.name] = Response(status, content_type, masked(body, base))
    return answers


def send(cluster: Cluster, step: Step, base: int) -> tuple[int, str, Any]:
    connection = http.client.HTTPConnection(cluster.client_addresses[0], timeout=SECONDS_MAX)
    try:
        text = (
            step.body
            if isinstance(step.body, str)
            else ""
            if step.body is None
            else json.dumps(resolve_revisions(step.body, base))
        )
        connection.request(step.method, step.path, text.encode(), dict(step.headers))
        response = connection.getresponse()
        content_type = response.headers.get("content-type", "")
        if step.lines:
            return response.status, content_type, [json.loads(response.readline()) for _ in range(step.lines)]
        raw = response.read().decode()
        if "application/json" not in content_type:
            return response.status, content_type if raw else "", raw
        values = [json.loads(line) for line in raw.splitlines()]
        return response.status, content_type, values[0] if len(values) == 1 else values
    finally:
        connection.close()


def resolve_revisions(body: object, base: int) -> object:
    """Returns the body with each "+N" replaced by an absolute revision."""
    if isinstance(body, dict):
        return {name: resolve_revisions(value, base) for name, value in body.items()}
    if isinstance(body, list):
        return [resolve_revisions(value, base) for value in body]
    if isinstance(body, str) and body.startswith("+"):
        return str(base + int(body))
    return body


def masked(body: object, base: int) -> object:
    """Returns the body with cluster-specific fields masked and revisions made relative."""
    if isinstance(body, list):
        return [masked(value, base) for value in body]
    if not isinstance(body, dict):
        return body
    if "leases" in body:  # Other suites leave their leases to expire.
        body = {**body, "leases": [lease for lease in body["leases"] if lease["ID"] == LEASE]}
    return {
        name: int(value) - base
        if name in REVISIONS and isinstance(value, str)
        else "masked"
        if name in MASKED
        else masked(value, base)
        for name, value in body.items()
    }


@pytest.fixture(scope="module")
def by_etcd(etcd: Cluster) -> dict[str, Response]:
    return run_steps(etcd)


@pytest.fixture(scope="module")
def by_orrery(orrery: Cluster) -> dict[str, Response]:
    return run_steps(orrery)


@pytest.mark.parametrize("name", [step.name for step in STEPS[1:]])
def test_response_matches_etcd(name: str, by_etcd: dict[str, Response], by_orrery: dict[str, Response]) -> None:
    assert by_orrery[name] == by_etcd[name]


def test_most_steps_succeed_on_etcd(by_etcd: dict[str, Response]) -> None:
    assert sum(answer.status == 200 for answer in by_etcd.values()) > len(STEPS) // 2


def test_watch_deadline_error_matches_etcd_format(etcd: Cluster, orrery: Cluster) -> None:
    step = Step("", "/v3/watch", {"create_request": {"key": A}}, headers=(("Grpc-Timeout", "300m"),))
    etcds, ours = (send(cluster, step, 0)[2][-1]["error"] for cluster in (etcd, orrery))
    assert ours.keys() == etcds.keys() | {"code"}  # Later gateway versions use this name.
    # etcd's gateway returns UNKNOWN instead if the stream ends just before the deadline.
    assert etcds["grpc_code"] in (grpc.StatusCode.DEADLINE_EXCEEDED.value[0], grpc.StatusCode.UNKNOWN.value[0])
    assert (ours["grpc_code"], ours["http_code"], ours["http_status"]) == (4, 504, "Gateway Timeout")


@pytest.mark.parametrize("kind", ["etcd", "orrery"])
def test_disconnected_lock_waiter_leaves_the_queue(kind: str, request: pytest.FixtureRequest) -> None:
    cluster: Cluster = request.getfixturevalue(kind)

    def places() -> int:
        keys = {"key": LOCK + "Lw==", "range_end": LOCK + "MA==", "count_only": True}
        return int(send(cluster, Step("", "/v3/kv/range", keys), 0)[2].get("count", 0))

    held = send(cluster, Step("", "/v3/lock/lock", {"name": LOCK}), 0)[2]["key"]
    caller = http.client.HTTPConnection(cluster.client_addresses[0], timeout=SECONDS_MAX)
    caller.request("POST", "/v3/lock/lock", json.dumps({"name": LOCK}))
    wait_for("the caller stands in the queue", lambda: places() == 2, SECONDS_MAX)
    caller.close()
    wait_for("the caller is out of the queue", lambda: places() == 1, SECONDS_MAX)
    send(cluster, Step("", "/v3/lock/unlock", {"key": held}), 0)


@pytest.mark.parametrize("path", ["/v3/maintenance/status", "/v3/cluster/member/list", "/v3/maintenance/hash"])
def test_status_responses_include_etcd_fields(path: str, etcd: Cluster, orrery: Cluster) -> None:
    etcds, ours = (send(cluster, Step("", path, {}), 0)[2] for cluster in (etcd, orrery))
    assert set(etcds) <= set(ours)
    assert set(etcds["header"]) <= set(ours["header"])


def test_version_and_metrics(etcd: Cluster, orrery: Cluster) -> None:
    etcds, ours = (send(cluster, Step("", "/version", method="GET"), 0) for cluster in (etcd, orrery))
    assert set(etcds[2]) <= set(ours[2])
    assert etcds[:2] == ours[:2]
    status, content_type, text = send(orrery, Step("", "/metrics", method="GET"), 0)
    assert (status, content_type.split(";")[0]) == (200, "text/plain")
    assert "etcd_server_has_leader 1" in text
