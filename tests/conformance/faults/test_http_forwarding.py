"""Faults at two gateways with TLS and users: counting across nodes, and the faults of Orrery's own services."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import grpc
import pytest
import requests

from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from cluster.spec import TOKEN_VARIABLE
from tests.conformance.clients import ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, orrery_nodes, orrery_skip_reason, wait_for
from tests.conformance.faults.gateway_shop import Shop, running_shop
from tests.conformance.faults.rules import REVOCATIONS, add_writer, fault_rule, result_after_change

TIMEOUT_S = 30
PRIVATE_ROUTE = """
[[routes]]
path = "/private/*"
upstream = "shop"
auth = {users = true}

[[routes]]
path = "/staff/*"
upstream = "shop"
auth = {users = true, roles = ["writer"]}
"""
OBJECT = {"Bucket": "invoices", "Key": "7"}
REPEATS = 20
"""Enough failures to eject every server of an upstream."""


class SecureCluster(OrreryCluster):
    def __init__(self, folder: Path, shop: Shop) -> None:
        options = ("--secure", "--users", "--set", f"gateway.routes_file={shop.routes_file}")
        self._session = requests.Session()
        super().__init__(folder, services="gateway,objects", options=options)
        self.folder = folder
        self.variables: dict[str, str] = json.loads(self.command("env", "--json"))
        self.certificate = self.variables["CONSUL_CLIENT_CERT"], self.variables["CONSUL_CLIENT_KEY"]
        self.urls = [f"https://{address}" for address in self.gateway_addresses]

    def close(self) -> None:
        self._session.close()
        super().close()

    def send(self, method: str, url: str, *, token: str = "", **options) -> requests.Response:
        known = self.variables
        headers = {"authorization": f"Bearer {token or known[TOKEN_VARIABLE]}"}
        options |= {"verify": known["CONSUL_CACERT"], "cert": self.certificate}
        return self._session.request(method, url, headers=headers, timeout=TIMEOUT_S, **options)

    def upstream_trouble(self) -> list[str]:
        """Returns the first gateway's counters of retries, failures and ejections that are not 0."""
        admin = orrery_nodes(self.port_base, "gateway")[0].address("admin")
        lines = self.send("GET", f"https://{admin}/metrics").text.splitlines()
        assert any(line.startswith("orrery_gateway_") for line in lines)
        names = ("retries", "ejections")
        return [
            line
            for line in lines
            if line.startswith("orrery_gateway_") and any(each in line for each in names) and float(line.split()[-1])
        ]


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with running_shop(tmp_path_factory.mktemp("shop"), PRIVATE_ROUTE) as started:
        yield started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, shop: Shop) -> Iterator[SecureCluster]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    with closing(SecureCluster(tmp_path_factory.mktemp("forwarding"), shop)) as started:
        yield started


@pytest.fixture(scope="module")
def s3(cluster: SecureCluster) -> Iterator[Callable[..., str]]:
    """Yields a function that makes a boto3 call through the first gateway, without retries."""
    with subprocess.Popen(
        [*python_session("tests.conformance.faults.gateway_session"), cluster.urls[0], *cluster.certificate],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", **cluster.variables},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as session:

        def call(operation: str, **parameters: str) -> str:
            print(json.dumps([operation, parameters]), file=session.stdin, flush=True)
            return session.stdout.readline().strip()

        wait_for("the bucket exists", lambda: call("create_bucket", Bucket="invoices") == "ok", TIMEOUT_S)
        assert call("put_object", **OBJECT, Body="0123456789") == "ok"
        yield call


def test_nth_counts_the_admitted_requests_of_all_gateways(cluster: SecureCluster, shop: Shop) -> None:
    first, second = (f"{url}/private/orders" for url in cluster.urls)
    with fault_rule(cluster.folder, "http:POST:/private/*#4 error-after") as rule:
        assert cluster.send("POST", first, token="invalid").status_code == 401
        statuses = [cluster.send("POST", url, data=b"order").status_code for url in (first, second) * 3]
        assert (statuses, rule.hits) == ([200, 200, 200, 504, 200, 200], 1)
    assert shop.orders == [b"order"] * 6


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("drop-request", "ConnectionClosedError"),
        ("drop-response", "ConnectionClosedError"),
        ("error=SlowDown", "SlowDown"),
        ("partial", "ResponseStreamingError"),
        ("delay-response=1ms", "0123456789"),
    ],
)
def test_an_s3_fault_reaches_the_client(cluster: SecureCluster, s3, fault: str, expected: str) -> None:
    trouble = cluster.upstream_trouble()
    with fault_rule(cluster.folder, f"s3:GetObject {fault}") as rule:
        assert [s3("get_object", **OBJECT) for _ in range(REPEATS)] == [expected] * REPEATS
        assert rule.hits == REPEATS
    assert cluster.upstream_trouble() == trouble


@pytest.mark.parametrize(("fault", "after"), [("drop-request", "old"), ("drop-response", "NoSuchKey")])
def test_a_dropped_s3_write(cluster: SecureCluster, s3, fault: str, after: str) -> None:
    key = {"Bucket": "invoices", "Key": fault}
    s3("put_object", **key, Body="old")
    with fault_rule(cluster.folder, f"s3:DeleteObject#1 {fault}"):
        assert s3("delete_object", **key) == "ConnectionClosedError"
    assert s3("get_object", **key) == after


@pytest.mark.parametrize(
    ("method", "path", "target"),
    [("POST", "/v3/kv/range", "etcd:*Range"), ("GET", "/registry/v1/catalog/services", "consul:*")],
)
def test_a_json_fault_reaches_the_client(cluster: SecureCluster, method: str, path: str, target: str) -> None:
    def send() -> requests.Response:
        return cluster.send(method, cluster.urls[0] + path, json={"key": "YQ=="} if method == "POST" else None)

    wait_for("the service responds", lambda: send().ok, TIMEOUT_S)
    trouble = cluster.upstream_trouble()
    with fault_rule(cluster.folder, "*:* error") as rule:
        assert all(send().status_code >= 500 for _ in range(REPEATS))
        assert rule.hits == REPEATS
        assert {each.protocol for each in rule.entries() if each.fault} == {target.partition(":")[0]}
    with fault_rule(cluster.folder, f"{target}#1 drop-response"):
        with pytest.raises(requests.ConnectionError):
            send()
        assert send().ok
    assert cluster.upstream_trouble() == trouble


@pytest.mark.parametrize(("fault", "version"), [("error", 0), ("drop-request", 0), ("drop-response", REPEATS)])
def test_a_grpc_fault_reaches_the_client(cluster: SecureCluster, fault: str, version: int) -> None:
    files = (cluster.variables["CONSUL_CACERT"], *reversed(cluster.certificate))
    credentials = grpc.ssl_channel_credentials(*(Path(each).read_bytes() for each in files))
    options = {"timeout": TIMEOUT_S, "metadata": [("token", cluster.variables[TOKEN_VARIABLE])]}
    trouble = cluster.upstream_trouble()
    key = fault.encode()
    with grpc.secure_channel(cluster.gateway_addresses[0], credentials) as channel:
        kv = rpc_pb2_grpc.KVStub(channel)
        with fault_rule(cluster.folder, f"etcd:*Put {fault}") as rule:
            codes = [kv.Put.future(rpc_pb2.PutRequest(key=key), **options).code() for _ in range(REPEATS)]
            assert (codes, rule.hits) == ([grpc.StatusCode.UNAVAILABLE] * REPEATS, REPEATS)
        assert sum(each.version for each in kv.Range(rpc_pb2.RangeRequest(key=key), **options).kvs) == version
    assert cluster.upstream_trouble() == trouble


@pytest.mark.parametrize(("revocation", "status"), [(REVOCATIONS[0], 401), (REVOCATIONS[1], 403)], ids=["user", "role"])
def test_a_delayed_request_is_authorized_again(cluster: SecureCluster, shop: Shop, revocation, status: int) -> None:
    name, credentials = add_writer(cluster.command)
    response = result_after_change(
        cluster.folder,
        "http:POST",
        lambda: cluster.send("POST", f"{cluster.urls[0]}/staff/orders", token=credentials["token"], data=b"late"),
        lambda: cluster.command("users", *revocation, name),
    )
    assert (response.status_code, b"late" in shop.orders) == (status, False)
