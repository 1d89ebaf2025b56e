"""Tests that a stream ends when its token expires."""

import asyncio

import grpc
import pytest

from cluster.pipeline import grpc_admission
from cluster.pipeline.permissions import AUTHENTICATED
from runtime.real import SystemClock
from tests.unit.cluster.pipeline.standalone import intercepted_server, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers


class ManualWallClock(SystemClock):
    now_s = 1000.0

    def wall_s(self):
        return self.now_s


async def test_a_stream_ends_when_its_token_expires(monkeypatch):
    async def follow(request, context):
        await context.write(request)
        await asyncio.Event().wait()

    monkeypatch.setattr(grpc_admission, "EXPIRY_CHECK_S_MAX", 0.001)
    clock = ManualWallClock()
    users = LocalUsers("lock", clock)
    users.set_user("ann")
    token = users.commit(lambda change: change.add_token("ann", expires_s=2000))[1]
    server = intercepted_server(pipeline_with_users(users, {"S/Follow": AUTHENTICATED}))
    server.add_registered_method_handlers("p.S", {"Follow": grpc.unary_stream_rpc_method_handler(follow)})
    stream = server.call_streaming("/p.S/Follow", "a", metadata=(("authorization", f"Bearer {token}"),))
    assert await anext(stream) == "a"
    clock.now_s = 2000.0
    with pytest.raises(grpc.aio.AioRpcError, match="authentication failed"):
        await anext(stream)
