"""The limits of the gRPC API."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import grpc
import pytest

from cluster.pb.orrery.notifications.v1 import notifications_pb2 as pb
from services.notifications.api.admin import ATTRIBUTES_MAX, RUNNING_BYTES_MAX, NotificationsApi


async def test_the_number_of_attributes_is_limited():
    store = MagicMock(publish=AsyncMock(return_value=[MagicMock(message_id="1")]))
    api = NotificationsApi(store, MagicMock())
    attributes = {f"name{number}": "value" for number in range(ATTRIBUTES_MAX)}
    assert (await api.publish(pb.PublishRequest(topic="t", message="m", attributes=attributes))).message_id == "1"
    with pytest.raises(ValueError, match="at most 1000 attributes"):
        await api.publish(pb.PublishRequest(topic="t", message="m", attributes=attributes | {"": ""}))


@pytest.mark.parametrize(("received", "decoded"), [(0, RUNNING_BYTES_MAX // 3), (RUNNING_BYTES_MAX // 3, 1)])
async def test_the_size_of_the_running_calls_is_limited(received, decoded):
    may_return = asyncio.Event()
    context = AsyncMock(request_bytes=received, invocation_metadata=tuple)
    call = NotificationsApi(MagicMock(), MagicMock())._admit(lambda _: may_return.wait())
    request = pb.PublishRequest(message="m" * decoded)
    calls = [asyncio.create_task(call(request, context)) for _ in range(3)]
    await calls[2]
    may_return.set()
    assert [await calls[0], await calls[1], await call(request, context)] == [True] * 3
    context.abort.assert_awaited_once_with(grpc.StatusCode.UNAVAILABLE, "too many calls are running")
