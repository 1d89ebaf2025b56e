from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from services.objects.data.active_reads import UNKNOWN_BLOBS, ActiveReads
from tests.unit.free_ports import free_port


async def test_blobs_being_read_are_collected_from_all_processes() -> None:
    here = ActiveReads()
    there = ActiveReads()
    address = f"127.0.0.1:{free_port()}"
    server = create_server(net=EventLoopNet())
    there.register_rpc_handler(server)
    await listen(server, address)
    await server.start()
    addresses = (address, f"127.0.0.1:{free_port()}")
    channels = [create_channel(each, net=EventLoopNet(), random=SystemRandomness()) for each in addresses]
    first = b"a" * 16
    second = b"b" * 16
    with here.pin(first), there.pin(second), there.pin(second):
        assert await here.pinned_blob_ids(channels) == {first, second, UNKNOWN_BLOBS}, "one does not respond"
    assert await here.pinned_blob_ids(channels[:1]) == set()
    for channel in channels:
        await channel.close()
    await server.stop(None)
