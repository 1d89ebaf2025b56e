"""The faults of gRPC, etcd, Consul, OpenSearch and Iceberg in the standard profile, with TLS and users."""

from functools import partial
from pathlib import Path

import grpc
import pytest
import requests

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from cluster.spec import CERTIFICATE_VARIABLES, TOKEN_VARIABLE
from tests.conformance.clusters import addresses
from tests.conformance.faults.rules import REVOCATIONS, add_writer, result_after_change
from tests.conformance.faults.service_cluster import WAIT_S, cluster_fixture

cluster = cluster_fixture("kv,lock,registry,search,tables", ("--secure", "--users"))

pytestmark = pytest.mark.rotating


def send(cluster, method, address, path, body=None, token=None):
    ca, *certificate = (cluster.variables[name] for name in CERTIFICATE_VARIABLES)
    headers = {"authorization": f"Bearer {token or cluster.variables[TOKEN_VARIABLE]}"}
    options = {"verify": ca, "cert": tuple(certificate), "headers": headers, "timeout": WAIT_S}
    return requests.request(method, f"https://{address}{path}", json=body, **options)


@pytest.mark.parametrize(
    ("service", "target", "path", "status"),
    [
        ("lock", "grpc:Locks/List", "/v1/lock/locks", 503),
        ("registry", "consul:Catalog.Services", "/v1/catalog/services", 500),
        ("search", "opensearch:search", "/_search", 429),
        ("tables", "iceberg:listNamespaces", "/v1/namespaces", 503),
    ],
)
def test_nth_counts_admitted_requests_across_nodes(cluster, service, target, path, status):
    nodes = addresses(cluster.port_base, service, "iceberg" if service == "tables" else "client")
    with cluster.fault(f"{target}#2 error"):
        assert send(cluster, "GET", nodes[0], path, token="invalid").status_code in (401, 403)
        statuses = [send(cluster, "GET", each, path).status_code for each in (nodes[0], nodes[1], nodes[0])]
    assert statuses == [200, status, 200]


def test_the_second_put_loses_its_response_on_another_node(cluster):
    ca, certificate, key = (Path(cluster.variables[name]).read_bytes() for name in CERTIFICATE_VARIABLES)
    connect = partial(grpc.secure_channel, credentials=grpc.ssl_channel_credentials(ca, key, certificate))
    options = {"metadata": [("token", cluster.variables[TOKEN_VARIABLE])], "timeout": WAIT_S}
    first, second, _ = cluster.client_addresses
    with connect(first) as one, connect(second) as other, cluster.fault("etcd:Put#2 drop-response"):
        KVStub(one).Put(PutRequest(key=b"a"), **options)
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            KVStub(other).Put(PutRequest(key=b"a"), **options)
        assert KVStub(one).Range(RangeRequest(key=b"a"), **options).kvs[0].version == 2


def test_the_user_store_and_the_services_get_no_faults(cluster):
    with cluster.fault("etcd:* error") as rule:
        cluster.command("users", "add", "ann")
        assert send(cluster, "POST", cluster.address("lock"), "/v1/lock/locks/a/acquire", {}).ok
        assert send(cluster, "PUT", cluster.address("registry"), "/v1/agent/service/register", {"Name": "web"}).ok
        assert {each["state"] for each in cluster.status()} == {"running"}
        assert rule.hits == 0


@pytest.mark.parametrize("revocation", REVOCATIONS, ids=["user", "role"])
@pytest.mark.parametrize(
    ("service", "target", "method", "path", "body"),
    [
        ("kv", "etcd:Put", "POST", "/v3/kv/put", {"key": "bGF0ZQ=="}),
        ("lock", "grpc:Locks/Acquire", "POST", "/v1/lock/locks/late/acquire", {}),
        ("lock", "grpc:Locks/List", "GET", "/v1/lock/locks", None),
        ("registry", "consul:*", "PUT", "/v1/agent/service/register", {"Name": "late"}),
        ("search", "opensearch:*", "PUT", "/late/_doc/1", {}),
        ("tables", "iceberg:*", "POST", "/v1/namespaces", {"namespace": ["late"]}),
    ],
)
def test_a_delayed_request_is_authorized_again(cluster, service, target, method, path, body, revocation):
    name, credentials = add_writer(cluster.command)
    address = cluster.address(service, "iceberg" if service == "tables" else "client")
    request = partial(send, cluster, method, address, path, body, credentials["token"])
    response = result_after_change(cluster.folder, target, request, lambda: cluster.command("users", *revocation, name))
    assert response.status_code in (401, 403), response.text
