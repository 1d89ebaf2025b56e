import asyncio

import grpc

from cluster.discovery.draining import DrainingChannels
from net.rpc import create_channel
from net.rpc.grpc import Channel
from runtime.real import EventLoopNet, SystemRandomness
from tests.waiting import until


def channel() -> Channel:
    return create_channel("127.0.0.1:1", net=EventLoopNet(), random=SystemRandomness())


async def test_idle_channel_closes_immediately() -> None:
    made = channel()
    draining = DrainingChannels()
    draining.add(made, "a:1", 60.0)
    await until(lambda: made.get_state() is grpc.ChannelConnectivity.SHUTDOWN, within_s=5)
    await draining.close()


async def test_close_shuts_down_all_draining_channels() -> None:
    channels = [channel() for _ in range(3)]
    draining = DrainingChannels()
    for each in channels[:2]:
        draining.add(each, "a:1", 60.0)
    await asyncio.sleep(0)
    draining.add(channels[2], "a:1", 60.0)
    await draining.close()
    assert all(each.get_state() is grpc.ChannelConnectivity.SHUTDOWN for each in channels)
