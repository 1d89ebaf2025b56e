"""A feature that changes the result of a command waits until no member runs an older release."""

from functools import partial

from cluster.service.features import FeatureGate
from net.rpc.factories import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemRandomness
from services.objects.features import FEATURES
from tests.unit.free_ports import free_port
from tests.unit.services.objects.api.s3.conftest import drives, handler, s3

__all__ = ["drives", "handler", "s3"]


async def test_new_multipart_checksums_wait_for_older_members(handler, s3):
    old = create_server(net=EventLoopNet())
    new = create_server(net=EventLoopNet())
    FEATURES.register_rpc(new)
    channels = []
    for server in (old, new):
        port = await listen(server, f"127.0.0.1:{free_port()}")
        channels.append(create_channel(f"127.0.0.1:{port}", net=EventLoopNet(), random=SystemRandomness()))
    handler._store = handler._store._replace(supports=FeatureGate(FEATURES, lambda: channels).check)
    create = partial(s3, "POST", "/bkt/k?uploads")
    try:
        assert b"once all nodes are upgraded" in (await create(x_amz_checksum_algorithm="SHA512")).body
        assert (await create(x_amz_checksum_algorithm="SHA256")).status == 200
        await old.stop(0)
        assert b"once all nodes are upgraded" in (await create(x_amz_checksum_algorithm="SHA512")).body
        await channels.pop(0).close()  # The older member is removed.
        assert (await create(x_amz_checksum_algorithm="SHA512")).status == 200
    finally:
        for channel in channels:
            await channel.close()
        for server in (old, new):
            await server.stop(0)
