"""A request for many topics waits only once for a quorum that is lost."""

from unittest.mock import AsyncMock, patch

import pytest

from cluster.replica import NoLeader
from services.broker.api import topics
from services.broker.errors import ErrorCode
from services.broker.topics.configs import ResourceType
from services.broker.wire.messages import cluster
from tests.unit.services.broker.api.test_pacing import connected
from tests.unit.services.broker.api.test_security import error_codes

CREATE = cluster.CreateTopicsRequest
EXTEND = cluster.CreatePartitionsRequest
ALTER = cluster.IncrementalAlterConfigsRequest
REASSIGN = cluster.AlterPartitionReassignmentsRequest
REQUESTS = [
    CREATE(topics=[CREATE.Topic(name=name, num_partitions=1, replication_factor=1) for name in "abc"]),
    EXTEND(topics=[EXTEND.Topic(name="t", count=50, assignments=None)] * 3),
    cluster.DeleteTopicsRequest(topics=[cluster.DeleteTopicsRequest.Topic(name="t")] * 3),
    ALTER(resources=[ALTER.Resource(resource_type=ResourceType.TOPIC, resource_name="t")] * 3),
    REASSIGN(topics=[cluster.ByTopic("t", [REASSIGN.Partition(partition_index=0, replicas=[1])])] * 3),
]


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda each: type(each).__name__)
async def test_the_remaining_topics_fail_without_a_proposal(request_, monkeypatch):
    monkeypatch.setattr(topics, "CREATE_BATCH_SIZE", 1)
    async with connected("without users") as client:
        with patch.object(client.node.catalog_shard, "propose", AsyncMock(side_effect=NoLeader())) as propose:
            response = await client.call(request_)
    assert [each for each in error_codes(response) if each] == [ErrorCode.REQUEST_TIMED_OUT] * 3
    assert propose.call_count == 1
