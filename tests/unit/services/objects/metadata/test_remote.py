"""Tests that remote metadata behaves like local metadata, and tolerates one unavailable process."""

from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from cluster.replica.remote import serve_state
from net.rpc.factories import create_channel, create_server, listen
from net.rpc.grpc.client.channel import Channel
from runtime.real import EventLoopNet, SystemRandomness
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import CreateBucket, GetBucket, ListBuckets
from services.objects.metadata.cluster import GetAccessKey
from services.objects.metadata.interface import ShardState
from services.objects.metadata.objects import DeleteObject, GetObject, ListObjects, PutObject
from services.objects.metadata.replicated import NAME, RemoteMetadata
from services.objects.records import InlineData, Version
from tests.unit.free_ports import free_port
from tests.unit.services.objects.local_metadata import ReplicatedMetadata, local_metadata

DOWN = 1
UP = 2


@pytest.fixture
def home() -> ReplicatedMetadata:
    return local_metadata(shards=2)


@pytest.fixture
async def channels(home: ReplicatedMetadata) -> AsyncIterator[dict[int, Channel]]:
    net = EventLoopNet()
    server = create_server(net=net)
    serve_state(server, NAME, ShardState, home)
    address = f"127.0.0.1:{free_port()}"
    await listen(server, address)
    await server.start()
    made = {
        number: create_channel(each, net=net, random=SystemRandomness())
        for number, each in ((DOWN, f"127.0.0.1:{free_port()}"), (UP, address))
    }
    yield made
    for channel in made.values():
        await channel.close()
    await server.stop(0)


async def test_remote_results_and_errors_match_local(home: ReplicatedMetadata, channels: dict[int, Channel]) -> None:
    metadata = RemoteMetadata(NAME, channels.get, [UP])
    bucket = await metadata.propose(CreateBucket(bucket="b", owner="ann", created_ms=1))
    assert await home.query(GetBucket(bucket="b")) == bucket
    version = Version(modified_ms=1, owner="ann", size=2, etag="e", content=InlineData(b"hi"), headers={"a": "b"})
    assert (await metadata.propose(PutObject(bucket="b", key="k", version=version))).headers == {"a": "b"}
    get = GetObject(bucket="b", key="k")
    listing = ListObjects(bucket="b")
    buckets = ListBuckets(owner="ann")
    assert await metadata.query(get) == await home.query(get)
    assert await metadata.query(listing) == await home.query(listing)
    assert await metadata.query(buckets) == await home.query(buckets)
    assert await metadata.query(GetAccessKey(id="none"), fresh=False) is None
    with pytest.raises(S3Error) as refused:
        await metadata.propose(DeleteObject(bucket="other", key="k", deleted_ms=1, owner="ann"))
    assert (refused.value.code, refused.value.details) == (ErrorCode.NO_SUCH_BUCKET, {"BucketName": "other"})


async def test_queries_fail_over_but_commands_are_not_retried(
    home: ReplicatedMetadata, channels: dict[int, Channel]
) -> None:
    create = CreateBucket(bucket="b", owner="ann", created_ms=1)
    metadata = RemoteMetadata(NAME, channels.get, [DOWN, UP])
    with pytest.raises(S3Error) as refused:
        await metadata.propose(create)
    assert refused.value.code is ErrorCode.SERVICE_UNAVAILABLE
    assert (await metadata.propose(create)).name == "b"
    assert (await RemoteMetadata(NAME, channels.get, [DOWN, UP]).query(GetBucket(bucket="b"))).name == "b"


async def test_malformed_query_is_rejected(channels: dict[int, Channel]) -> None:
    ask: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channels[UP].unary_unary(f"/{NAME}/Ask")
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await ask(b"\n\x02\x93\x01")
    assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT


async def test_wire_format_matches_earlier_release(channels: dict[int, Channel]) -> None:
    """The bytes are the requests and responses of a member running the previous release."""
    channel = channels[UP]
    change: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/orrery.objects.v1.Metadata/Change")
    ask: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/orrery.objects.v1.Metadata/Ask")
    create = b"\n\x17\x96\xacCreateBucket\xa1b\xa3ann\x01\xc2\x80"
    usage = b"\n\x0c\x92\xa8GetUsage\xa1b\x10\x01"
    assert await ask(usage) == b"\x12\x1d\x93\xacNoSuchBucket\xa0\x81\xaaBucketName\xa1b"
    assert (await change(create)).endswith(b"\xaaversioning\x00\xabobject_lock\xc2\xa8settings\x80")
    assert await ask(usage) == b"\n\x12\x82\xa8versions\x00\xa5bytes\x00"
