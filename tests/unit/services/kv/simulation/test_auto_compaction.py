"""Tests automatic compaction, which is off by default, as in etcd."""

import asyncio

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    PutRequest,
    RangeRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from services.kv.config import KvSection
from services.kv.simulation.cluster import ClusterShape, KvCluster
from services.kv.simulation.member_channels import MemberChannels
from tests.unit.services.kv.simulation.conftest import FaultFreeRunner


def test_history_is_kept_by_default() -> None:
    assert KvSection().retention is None


def test_retention_compacts_and_cancels_lagging_watchers(
    calmly: FaultFreeRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = {**ClusterShape().settings, "kv.auto_compaction_retention": "5s"}
    monkeypatch.setattr(ClusterShape, "settings", settings)

    async def work(cluster: KvCluster, access: MemberChannels) -> None:
        for _ in range(4):
            await access.kv.Put(PutRequest(key=b"a", value=b"1"))
        for _ in cluster.names:
            assert (await access.kv.Range(RangeRequest(key=b"a", revision=3))).kvs
        await asyncio.sleep(11)
        with pytest.raises(AioRpcError) as refused:
            await access.kv.Range(RangeRequest(key=b"a", revision=3))
        assert refused.value.code() is StatusCode.OUT_OF_RANGE
        stream = access.watch.Watch()
        await stream.write(WatchRequest(create_request=WatchCreateRequest(key=b"a", start_revision=3)))
        created = await stream.read()
        canceled = await stream.read()
        assert isinstance(created, WatchResponse)
        assert isinstance(canceled, WatchResponse)
        assert (created.created, canceled.canceled, canceled.compact_revision) == (True, True, 5)
        assert (await access.kv.Range(RangeRequest(key=b"a", revision=5))).kvs

    calmly(work)
