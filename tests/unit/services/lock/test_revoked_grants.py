"""A simulated lock service does not renew a lock whose holder has lost its grant, and does not release it early."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc
import pytest

from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.pb.orrery.lock.v1.lock_pb2_grpc import LocksStub
from cluster.users.changes import Change
from cluster.users.records import Grant
from lab.sim.cluster import SimCluster
from net.bearer import with_token
from net.rpc.factories import create_channel
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

USERS = {"users.kv_peers": ("kv-1:2380",)}
TTL_S = 30
SetGrants = Callable[[str], Awaitable[object]]


def set_grants(change: Change, names: str) -> None:
    writes = (Grant("lock", ("write",)).for_name(name.encode()) for name in names)
    change.update_user("ann", grants=(Grant("lock", ("read",)), *writes))


def add_user(change: Change) -> str:
    change.add_user("ann")
    set_grants(change, "abc")
    return change.add_token("ann")[1]


def simulate(script: Callable[[LocksStub, SetGrants], Awaitable[None]]) -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 1, "lock": 1}, ["client"], {"kv": USERS, "lock": USERS})
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which kv elects its leader.
        users = cluster.services["lock-1"].process.users
        token = (await users.change(add_user, actor="root"))[0]

        async def client(runtime: Runtime) -> None:
            net = with_token(runtime.net, token)
            async with create_channel(cluster.address("lock-1"), net=net, random=runtime.random) as channel:
                await script(LocksStub(channel), lambda names: users.change(lambda c: set_grants(c, names), actor=""))

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(1, scenario, options=SwarmOptions())


async def is_held(locks: LocksStub, name: str) -> bool:
    return any(place.granted for place in (await locks.Inspect(pb.InspectRequest(name=name))).queue)


def test_stream_loses_its_session_at_the_next_renewal() -> None:
    async def script(locks: LocksStub, grant: SetGrants) -> None:
        requests: asyncio.Queue[pb.SessionRequest] = asyncio.Queue()

        async def send() -> AsyncIterator[pb.SessionRequest]:
            while True:
                yield await requests.get()

        async def call(**fields: object) -> str:
            requests.put_nowait(pb.SessionRequest(**fields))
            response = await stream.read()
            return response.refused.message or response.ListFields()[-1][0].name

        stream = locks.Session(send())
        assert await call(open=pb.Open(ttl_s=TTL_S)) == "opened"
        assert await call(id=1, acquire=pb.Acquire(name="a", hold_id=1, exclusive={})) == "granted"
        await grant("ab")
        assert await call(id=2, keep_alive={}) == "kept_alive"
        await grant("b")
        assert "may no longer hold the lock 'a'" in await call(id=3, keep_alive={})
        assert await is_held(locks, "a")
        await asyncio.sleep(TTL_S + 5)
        assert not await is_held(locks, "a")

    simulate(script)


def test_unary_session_can_be_ended_but_not_renewed() -> None:
    async def script(locks: LocksStub, grant: SetGrants) -> None:
        session = pb.SessionReference(session_id=(await locks.Acquire(pb.AcquireRequest(name="a"))).session_id)
        await locks.Renew(session)
        await grant("b")
        with pytest.raises(grpc.aio.AioRpcError, match="may no longer hold"):
            await locks.Renew(session)
        assert await is_held(locks, "a")
        await locks.End(session)
        assert not await is_held(locks, "a")

    simulate(script)
