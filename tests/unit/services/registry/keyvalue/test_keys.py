"""Tests `/v1/kv/` and `/v1/txn` on registry processes and a kv node."""

import asyncio
import json
import random

import pytest

from runtime.real import SystemClock
from services.registry.keyvalue.replica import ALL_SESSIONS, KeyValueReplica
from tests.unit.services.registry.keyvalue.consul import Consul, operation


async def test_writes_are_read_at_another_process(consul: Consul, other: Consul) -> None:
    assert await other.entry("a") is None
    assert await consul.put(f"a?flags={2**64 - 1}", b"\xff1")
    entry = await other.entry("a")
    index = entry["ModifyIndex"]
    assert entry == {
        "LockIndex": 0, "Key": "a", "Flags": 2**64 - 1, "Value": "/zE=", "CreateIndex": index, "ModifyIndex": index
    }  # fmt: skip
    assert await other.put(f"a?flags={2**64 - 1}", b"\xff1")
    assert await consul.entry("a") == entry
    assert not await other.put("a?cas=0")
    assert not await other.put(f"a?cas={index + 1}")
    assert await other.put(f"a?cas={index}", b"2")
    assert (await other.call("GET", "kv/a?raw&stale")).body == b"2"
    assert (await consul.entry("a"))["CreateIndex"] == index
    assert not await consul.ok("DELETE", f"kv/a?cas={index}")
    assert await consul.ok("DELETE", "kv/a")
    assert await other.entry("a") is None


async def test_listings(consul: Consul) -> None:
    assert await consul.ok("GET", "kv/?keys") == []
    for key in ("a/", "a/b/c", "a/b/d", "a/%C3%A9%3F%25", "ab"):
        await consul.put(key)
    assert await consul.ok("GET", "kv/a/?keys&separator=/") == ["a/", "a/b/", "a/é?%"]
    assert await consul.ok("GET", "kv/?keys&seperator=/") == ["a/", "ab"]
    listing = await consul.call("GET", "kv/a/b?recurse")
    assert [(entry["Key"], entry["Value"]) for entry in listing.json] == [("a/b/c", None), ("a/b/d", None)]
    await consul.ok("DELETE", "kv/a/b?recurse")
    empty = await consul.call("GET", "kv/a/b?recurse")
    assert (empty.status, empty.body) == (404, b"")
    assert empty.consul_index > listing.consul_index
    assert await consul.ok("GET", "kv/a?keys") == ["a/", "a/é?%", "ab"]


async def test_repeated_slashes_are_redirected_unless_they_are_encoded(consul: Consul) -> None:
    assert (await consul.call("PUT", "kv//a//b", b"1")).status == 301
    assert (await consul.call("DELETE", "kv/a//?recurse")).status == 301
    assert (await consul.call("GET", "kv/?recurse")).status == 404
    assert await consul.put("a%2F%2Fb")
    assert await consul.ok("GET", "kv/?keys&separator=//") == ["a//"]


async def test_a_blocking_query_returns_only_for_its_own_keys(consul: Consul, other: Consul) -> None:
    await consul.put("a/1")
    await consul.put("a/2")
    index = (await other.call("GET", "kv/a/?keys")).consul_index
    listing = asyncio.create_task(other.call("GET", f"kv/a/?keys&index={index}"))
    await consul.put("b")
    unchanged = await other.call("GET", f"kv/a/?keys&index={index}&wait=20ms")
    assert unchanged.consul_index == index
    assert not listing.done()
    await consul.ok("DELETE", "kv/a/1")
    assert (await listing).json == ["a/2"]


@pytest.mark.parametrize("path", ["kv/a?", "kv/a?recurse&", "session/list?"])
async def test_a_blocking_query_with_the_index_of_an_earlier_cluster_returns(
    consul: Consul, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("services.registry.catalogue.CATCH_UP_S_MAX", 0.0)
    await consul.put("a")
    reply = await consul.call("GET", f"{path}index=1000000")
    assert reply.status == 200
    assert 0 < reply.consul_index < 1000000


async def test_a_blocking_query_returns_when_an_emptied_store_is_loaded() -> None:
    replica = KeyValueReplica(SystemClock())
    replica.clear(100)
    waiting = asyncio.create_task(replica.wait_for_index(ALL_SESSIONS, 100))
    await asyncio.sleep(0)
    assert not waiting.done()
    replica.clear(2)
    await asyncio.wait_for(waiting, 10)


@pytest.mark.slow
async def test_concurrent_writers_lose_no_update(consul: Consul, other: Consul) -> None:
    async def increment(client: Consul) -> None:
        while True:
            entry = await client.entry("counter")
            if await client.put(f"counter?cas={entry['ModifyIndex']}&flags={entry['Flags'] + 1}"):
                return

    await consul.put("counter")
    clients = [consul, other] * 8
    await asyncio.gather(*map(increment, clients))
    assert (await consul.entry("counter"))["Flags"] == len(clients)
    assert all(await asyncio.gather(*(client.put("counter", b"%d" % n) for n, client in enumerate(clients))))


async def test_a_transaction_sees_its_own_writes(consul: Consul) -> None:
    for key in ("t/a", "t/b", "u/a"):
        await consul.put(key, b"old")
    operations = [
        operation("delete-tree", "t/"),
        operation("set", "t/b", b"new"),
        operation("check-not-exists", "t/a"),
        operation("get-tree", ""),
    ]
    written, recreated, untouched = (each["KV"] for each in (await consul.ok("PUT", "txn", operations))["Results"])
    assert written == recreated | {"Value": None}
    assert recreated["CreateIndex"] == recreated["ModifyIndex"]
    assert await consul.ok("GET", "kv/?recurse") == [recreated, untouched]
    await consul.put("t/b", b"newer")
    assert (await consul.entry("t/b"))["CreateIndex"] == recreated["CreateIndex"]


@pytest.mark.parametrize("deletion", ["delete", "delete-tree"])
async def test_a_key_that_a_transaction_creates_and_deletes_gets_a_new_index(consul: Consul, deletion: str) -> None:
    await consul.put("earlier", b"")
    reply = await consul.ok("PUT", "txn", [operation("set", "a"), operation(deletion, "a")])
    await consul.put("later", b"")
    earlier, later = await consul.ok("GET", "kv/?recurse")
    assert earlier["CreateIndex"] < reply["Results"][0]["KV"]["CreateIndex"] < later["CreateIndex"]


async def test_a_failed_transaction_writes_nothing_and_reports_every_error(consul: Consul) -> None:
    operations = [operation("set", "a"), operation("get", "b"), operation("cas", "a", Index=0)]
    reply = await consul.call("PUT", "txn", operations)
    errors = [
        {"OpIndex": 1, "What": 'key "b" doesn\'t exist'},
        {"OpIndex": 2, "What": 'failed to set key "a", index is stale'},
    ]
    assert (reply.status, reply.json) == (409, {"Results": None, "Errors": errors})
    assert await consul.entry("a") is None


@pytest.mark.slow
async def test_a_deletion_larger_than_a_watch_response_reaches_the_replica(consul: Consul) -> None:
    for group in range(18):
        await consul.ok("PUT", "txn", [operation("set", f"{group}/{n}".ljust(16_000, "x")) for n in range(32)])
    await consul.ok("DELETE", "kv/?recurse")
    assert await consul.ok("GET", "kv/?keys") == []


async def test_a_service_keeps_its_tagged_addresses(consul: Consul, other: Consul) -> None:
    tagged = {"wan": {"Address": "example.com", "Port": 443}, "lan_ipv4": {"Address": "10.0.0.2", "Port": 81}}
    service = {"Name": "web", "Address": "10.0.0.1", "Port": 80, "TaggedAddresses": tagged}
    await consul.ok("PUT", "agent/service/register", service)
    assert await other.entry("barrier") is None
    (entry,) = await other.ok("GET", "health/service/web")
    assert entry["Service"]["TaggedAddresses"] == {"wan_ipv4": {"Address": "10.0.0.1", "Port": 80}, **tagged}


async def test_invalid_requests(consul: Consul) -> None:
    for method, path, body, status, message in (
        ("PUT", "kv/", b"", 400, "Missing key name"),
        ("PUT", "kv/a?flags=-1", b"", 500, 'strconv.ParseUint: parsing "-1": invalid syntax'),
        ("PUT", "kv/a?cas=0&acquire=x", b"", 400, "Conflicting flags: acquire=x&cas=0"),
        ("PUT", "kv/a?acquire=", b"", 500, "missing session"),
        ("PUT", "kv/a?dc=other", b"", 500, "No path to datacenter"),
        ("PUT", "kv/a", b"x" * 524_289, 413, "Request body(524289 bytes) too large, max size: 524288 bytes."),
        ("PUT", "kv/%FF", b"", 400, "Invalid key: it is not UTF-8"),
        ("PUT", "txn", b"[", 400, "Failed to parse body: unexpected EOF"),
        ("PUT", "txn", [{}] * 129, 413, "Transaction contains too many operations (129 > 128)"),
        ("PUT", "txn", [operation("set", "k" * 20_000)], 413, "Key is too large (20000 > 16384 bytes)"),
        (
            "PUT",
            "session/create",
            {"TTL": "1s"},
            500,
            "Invalid Session TTL '1000000000', must be between [10s=24h0m0s]",
        ),
        ("PUT", "session/create", {"Node": "x"}, 500, "Missing node registration"),
        ("PUT", "session/create", {"Checks": ["x"]}, 500, "Missing check 'x' registration"),
    ):
        reply = await consul.call(method, path, body)
        assert (reply.status, reply.body.decode().rstrip()) == (status, message)


async def test_mutated_bodies_get_a_result_or_a_client_error(consul: Consul) -> None:
    generator = random.Random(1)
    values = [None, True, -1, 2**64, 1.5, "", "é", "1h", "delete-tree", [], [None], ["x"], {}, [{"ID": 1}]]
    session_fields = ["Name", "Node", "LockDelay", "Behavior", "TTL", "Checks", "NodeChecks", "ServiceChecks"]
    for _ in range(100):
        session = {generator.choice(session_fields): generator.choice(values)}
        fields = {generator.choice(["Verb", "Key", "Value", "Flags", "Index", "Session"]): generator.choice(values)}
        verb = generator.choice(["set", "cas", "lock", "unlock", "get-or-empty", "check-index", "delete-cas"])
        for path, body in (("session/create", session), ("txn", [{"KV": {"Verb": verb, "Key": "a", **fields}}])):
            reply = await consul.call("PUT", path, json.dumps(body).encode())
            assert reply.status in (200, 400, 409) or reply.body.startswith(_SESSION_ERRORS), (body, reply)


_SESSION_ERRORS = (b"Invalid ", b"Missing ", b"Must provide", b"Session TTL")
