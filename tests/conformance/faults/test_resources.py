"""The validation of a rule's resource, in every protocol."""

import pytest

from plugin.errors import OperatorError
from tests.conformance.faults.service_cluster import cluster_fixture

cluster = cluster_fixture("kv,lock,registry,search,tables,cache,broker,documents,scheduler,objects")


@pytest.mark.parametrize(
    ("rule", "advice"),
    [
        ("redis:PING:key drop-request", "PING has no resource"),
        ("s3:ListBuckets:b error", "ListBuckets has no resource"),
        ("s3:GetObject:bucket error", r"did you mean bucket/\*"),
        ("s3:ListObjectsV2:bucket/* error", r"did you mean bucket\?"),
        ("etcd:Watch:k error", "Watch has no resource"),
        ("etcd:MemberList:k error", "MemberList has no resource"),
        ("grpc:Locks/Session:a error", "Locks/Session has no resource"),
        ("kafka:ListGroups:g drop-request", "ListGroups has no resource"),
        ("sqs:ListQueues:q error", "ListQueues has no resource"),
        ("dynamodb:ListTables:t error", "ListTables has no resource"),
        ("scheduler:ListScheduleGroups:g error", "ListScheduleGroups has no resource"),
        ("consul:Catalog.Services:web error", "Catalog.Services has no resource"),
        ("opensearch:info:i drop-request", "info has no resource"),
        ("iceberg:getConfig:n error", "getConfig has no resource"),
    ],
)
def test_a_resource_that_can_never_match_is_rejected(cluster, rule, advice):
    with pytest.raises(OperatorError, match=advice), cluster.fault(rule):
        pass


@pytest.mark.parametrize(
    "rule",
    [
        *("redis:*:key error", "redis:EXEC:key drop-response", "redis:EVAL:key error", "redis:PUBLISH:c drop-request"),
        *("s3:*:bucket error", "s3:GetObject:bucket* error", "s3:DeleteObjects:b/k error", "s3:PostObject:b/k error"),
        *("etcd:Watch:k compacted", "etcd:Txn:k error", "etcd:LeaseRevoke:lease/1 error", "grpc:Locks/Acquire:a error"),
        *("kafka:Fetch:t error", "kafka:Heartbeat:g rebalance", "consul:Agent.ServiceRegister:web error"),
        *("opensearch:bulk:i error", "opensearch:search:i error", "iceberg:listNamespaces:n error"),
    ],
)
def test_a_resource_that_can_match_is_accepted(cluster, rule):
    with cluster.fault(rule) as added:
        assert added.hits == 0
