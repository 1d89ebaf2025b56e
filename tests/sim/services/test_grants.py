"""Grants in simulated services: revocation during a wait, writes that reveal data, other names, and page tokens."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import grpc
import pytest

from cluster.deployment.catalog import SERVICES
from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from cluster.pb.etcd.v3lockpb import v3lock_pb2, v3lock_pb2_grpc
from cluster.pb.orrery.broker.v1 import broker_pb2, broker_pb2_grpc
from cluster.pb.orrery.lock.v1 import lock_pb2, lock_pb2_grpc
from cluster.users.changes import Change
from cluster.users.records import Grant
from lab.sim.cluster import SimCluster
from net.bearer import with_token
from net.http import Headers, HttpClient, Request, parse_url
from net.rpc.factories import create_channel
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.scheduler.api.eventbridge import EventBridgeApi
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import Recorder

ALL = Grant("*", ("*",))
WRITE = Grant("*", ("write",))
DENIAL = Grant("*", ("*",), deny=True)


@dataclass
class Session:
    """The users `ann` and `bob` of one service. Both start with all permissions."""

    service: Any
    address: str
    runtime: Runtime
    tokens: dict[str, str]

    def channel(self, user: str) -> grpc.aio.Channel:
        net = with_token(self.runtime.net, self.tokens[user])
        return create_channel(self.address, net=net, random=self.runtime.random)

    async def grant_ann(self, *grants: Grant) -> None:
        await self.service.process.users.change(lambda change: change.update_user("ann", grants=grants), actor="")

    async def http(self, user: str, method: str, path: str, body: str = "") -> tuple[int, str]:
        headers = [("authorization", f"Bearer {self.tokens[user]}"), ("content-type", "application/json")]
        client = HttpClient(self.runtime.net)
        url = parse_url(f"http://{self.address}{path}")
        async with await client.request(method, url, headers, body.encode()) as response:
            return response.status, bytes(await response.stream.read(4096)).decode()


def add_users(change: Change) -> dict[str, str]:
    for name in "ann", "bob":
        change.add_user(name)
        change.update_user(name, grants=(ALL,))
    return {name: change.add_token(name)[1] for name in ("ann", "bob")}


def simulate(name: str, script: Callable[[Session], Awaitable[None]]) -> None:
    async def scenario(world: World) -> None:
        counts = dict.fromkeys(("kv", *(each for each, _ in SERVICES[name].needs.values()), name), 1)
        cluster = SimCluster(world, counts, ["client"], {each: {"users.kv_peers": ("kv-1:2380",)} for each in counts})
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which the groups elect their leaders.
        service = cluster.services[f"{name}-1"]
        tokens = (await service.process.users.change(add_users, actor="root"))[0]
        address = cluster.address(f"{name}-1", *(["grpc"] if name == "broker" else []))
        async with asyncio.timeout(300):
            await cluster.clients[0].boot(lambda runtime: script(Session(service, address, runtime, tokens)))

    run(1, scenario, options=SwarmOptions())


async def revoke_during(session: Session, call: Awaitable[Any]) -> asyncio.Future[Any]:
    waiting = asyncio.ensure_future(call)
    await asyncio.sleep(1)
    assert not waiting.done()
    await session.grant_ann(ALL, DENIAL.for_prefix(b"a"))
    return waiting


@pytest.mark.parametrize("options", [{}, {"acknowledge": True}, {"keep_available": True}])
def test_a_revoked_receive_leaves_the_message_in_the_queue(options: dict[str, bool]) -> None:
    async def script(session: Session) -> None:
        ann, bob = (broker_pb2_grpc.QueuesStub(session.channel(user)) for user in session.tokens)
        await bob.Create(broker_pb2.CreateQueueRequest(queue="a"))
        request = broker_pb2.ReceiveRequest(queue="a", wait_ms=20_000, **options)
        waiting = await revoke_during(session, ann.Receive(request))
        next_waiter = asyncio.ensure_future(bob.Receive(request))
        await bob.Send(broker_pb2.SendRequest(queue="a", messages=[{"body": b"x"}]))
        with pytest.raises(grpc.aio.AioRpcError, match="PERMISSION_DENIED"):
            await waiting
        assert len((await next_waiter).messages) == 1

    simulate("broker", script)


def test_the_long_poll_of_a_removed_user_receives_no_message() -> None:
    async def script(session: Session) -> None:
        ann, bob = (broker_pb2_grpc.QueuesStub(session.channel(user)) for user in session.tokens)
        await bob.Create(broker_pb2.CreateQueueRequest(queue="a"))
        request = broker_pb2.ReceiveRequest(queue="a", wait_ms=20_000)
        waiting = asyncio.ensure_future(ann.Receive(request))
        await asyncio.sleep(1)
        assert not waiting.done()
        await session.service.process.users.change(lambda change: change.remove_user("ann"), actor="root")
        await bob.Send(broker_pb2.SendRequest(queue="a", messages=[{"body": b"x"}]))
        with pytest.raises(grpc.aio.AioRpcError, match="PERMISSION_DENIED"):
            await waiting
        assert [(each.body, each.deliveries) for each in (await bob.Receive(request)).messages] == [(b"x", 1)]

    simulate("broker", script)


def test_a_denial_of_a_kafka_operation_applies_to_grpc() -> None:
    async def script(session: Session) -> None:
        topics = broker_pb2_grpc.TopicsStub(session.channel("ann"))
        await session.grant_ann(ALL, Grant("broker", ("delete",), deny=True, kind="topic"))
        await topics.Create(broker_pb2.CreateTopicRequest(topic="a"))
        with pytest.raises(grpc.aio.AioRpcError, match="PERMISSION_DENIED"):
            await topics.Delete(broker_pb2.TopicRequest(topic="a"))

    simulate("broker", script)


@pytest.mark.parametrize("api", ["unary", "json", "stream"])
def test_a_revoked_waiter_does_not_get_the_lock(api: str) -> None:
    async def script(session: Session) -> None:
        ann, bob = (lock_pb2_grpc.LocksStub(session.channel(user)) for user in session.tokens)

        async def acquire() -> str:
            if api == "json":
                return (await session.http("ann", "POST", "/v1/lock/locks/a/acquire", '{"waitMsMax": 9000}'))[1]
            if api == "unary":
                return await ann.Acquire(lock_pb2.AcquireRequest(name="a", wait_ms_max=9000)).details()
            await stream.write(lock_pb2.SessionRequest(open={"ttl_s": 30}))
            await stream.read()
            wanted = {"name": "a", "hold_id": 1, "exclusive": {}, "wait_ms_max": 9000}
            await stream.write(lock_pb2.SessionRequest(id=1, acquire=wanted))
            return (await stream.read()).refused.message

        stream = ann.Session()
        held = await bob.Acquire(lock_pb2.AcquireRequest(name="a"))
        waiting = await revoke_during(session, acquire())
        await bob.End(lock_pb2.SessionReference(session_id=held.session_id))
        assert "permission denied" in await waiting
        await bob.Acquire(lock_pb2.AcquireRequest(name="a", wait_ms_max=1000))

    simulate("lock", script)


def test_a_revoked_waiter_does_not_get_an_etcd_lock() -> None:
    async def script(session: Session) -> None:
        ann, bob = (v3lock_pb2_grpc.LockStub(session.channel(user)) for user in session.tokens)
        leases = rpc_pb2_grpc.LeaseStub(session.channel("bob"))
        first, second = [(await leases.LeaseGrant(rpc_pb2.LeaseGrantRequest(TTL=200))).ID for _ in range(2)]
        held = await bob.Lock(v3lock_pb2.LockRequest(name=b"a", lease=first))
        waiting = await revoke_during(session, ann.Lock(v3lock_pb2.LockRequest(name=b"a", lease=second)))
        await bob.Unlock(v3lock_pb2.UnlockRequest(key=held.key))
        with pytest.raises(grpc.aio.AioRpcError, match="permission denied"):
            await waiting
        await bob.Lock(v3lock_pb2.LockRequest(name=b"a", lease=first), timeout=5)

    simulate("kv", script)


def test_a_search_update_reveals_nothing_without_a_read_grant() -> None:
    async def script(session: Session) -> None:
        assert (await session.http("bob", "PUT", "/pay/_doc/1", '{"salary": "secret"}'))[0] == 201
        await session.grant_ann(WRITE)
        for path, body in (
            ("/pay/_update/1?_source=true", '{"doc": {}}'),
            ("/pay/_update/1", '{"doc": {"a": 1}, "_source": ["salary"]}'),
            ("/pay/_bulk", '{"update": {"_id": "1", "_source": true}}\n{"doc": {}}\n'),
            ("/pay/_update_by_query", "{}"),
        ):
            assert "security_exception" in (await session.http("ann", "POST", path, body))[1], path
        guess = await session.http("ann", "POST", "/pay/_update/1", '{"doc": {"salary": "secret"}}')
        assert json.loads(guess[1])["result"] == "updated"

    simulate("search", script)


def test_a_denial_of_a_search_alias_applies() -> None:
    async def script(session: Session) -> None:
        assert (await session.http("bob", "PUT", "/pay-1", '{"aliases": {"current": {}}}'))[0] == 200
        await session.grant_ann(ALL, DENIAL.for_name(b"current"))
        for method, path in ("GET", "/current/_search"), ("GET", "/current/_doc/1"), ("PUT", "/current/_doc/1"):
            assert (await session.http("ann", method, path, "{}" if method == "PUT" else ""))[0] == 403
        assert json.loads((await session.http("ann", "GET", "/cur*/_search"))[1])["_shards"]["total"] == 0
        assert (await session.http("ann", "GET", "/pay-1/_search"))[0] == 200

    simulate("search", script)


def test_schedules_of_others_are_neither_listed_nor_deleted() -> None:
    async def script(session: Session) -> None:
        caller = FixedUser(session.service.process.users.access.find_token(session.tokens["ann"]))
        api = EventBridgeApi(session.service.process.pipeline, caller, session.runtime.random, session.service.store)

        async def call(method: str, target: str, **body: object) -> tuple[int, Any]:
            response = await api(Request(method, target, Headers([]), json.dumps(body).encode(), "1.1"))
            return response.status, json.loads(response.body)

        target = {"Arn": "arn:aws:sqs:us-east-1:000000000000:jobs", "RoleArn": "arn:aws:iam::000000000000:role/r"}
        schedule = {"ScheduleExpression": "rate(1 day)", "Target": target, "FlexibleTimeWindow": {"Mode": "OFF"}}
        await call("POST", "/schedule-groups/g")
        assert (await call("POST", "/schedules/a", GroupName="g", **schedule))[0] == 403
        api.access = None  # The rest of the test concerns the grants on schedules, not those on targets.
        for name in "a", "b", "c", "d":
            assert (await call("POST", f"/schedules/{name}", GroupName="g", **schedule))[0] == 200
        await session.grant_ann(ALL, DENIAL.for_name(b"g/b"), DENIAL.for_name(b"g/d"))
        first = (await call("GET", "/schedules?MaxResults=1"))[1]
        assert ([each["Name"] for each in first["Schedules"]], first["NextToken"]) == (["a"], "g/c")
        last = (await call("GET", "/schedules?MaxResults=1&NextToken=g/c"))[1]
        assert ([each["Name"] for each in last["Schedules"]], last.get("NextToken")) == (["c"], None)
        recorder = Recorder(session.service.process.pipeline)
        assert (await call("DELETE", "/schedule-groups/g"))[0] == 403
        await call("PUT", "/schedules/a", GroupName="g", **schedule)
        await call("GET", "/schedules/absent")
        await call("GET", "/schedules")
        await call("GET", "/invented")
        assert recorder.summary() == [
            ("DeleteScheduleGroup", ["g/"], "denied", "AccessDeniedException"),
            ("UpdateSchedule", ["g/a"], "ok", ""),
            ("GetSchedule", ["absent"], "rejected", "ResourceNotFoundException"),
            ("ListSchedules", [], "ok", ""),
            ("unknown", ["GET /invented"], "rejected", "UnknownOperationException"),
        ]

    simulate("scheduler", script)
