"""Nothing survives a reset, whether it starts new nodes, or a standby takes over with all or some of its services.

tests/conformance/postgres/test_project.py covers PostgreSQL's data.
"""

import json
import socket
import struct
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress
from pathlib import Path

import botocore.session
import pytest
from botocore.exceptions import ClientError

from cluster.deployment.catalog import SERVICES, default_services
from orrery.testing import Cluster
from orrery.testing.command import RUN_MARKER
from plugin.local.liveness import is_alive, process_start_time
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from tests.unit.free_ports import AUTO_PORT_RANGE, free_port

pytestmark = pytest.mark.slow

MARK = "leftover"
MARK_BASE64 = "bGVmdG92ZXI="


@pytest.fixture(autouse=True)
def _own_ports(monkeypatch):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)


class Clients:
    def __init__(self, cluster):
        self.cluster = cluster
        self.env = cluster.env
        self._session = botocore.session.Session()

    def http(self, url, body=None, method=None):
        data = None if body is None else json.dumps(body).encode()
        url = url if "://" in url else f"http://{url}"
        request = urllib.request.Request(url, data, {"content-type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.read().decode()

    def redis(self, command, address=None):
        host, _, port = (address or self.env["REDIS_URL"].removeprefix("redis://")).rpartition(":")
        with socket.create_connection((host, int(port)), timeout=60) as connection:
            connection.sendall(f"{command}\r\nQUIT\r\n".encode())
            return connection.makefile().read()

    def aws(self, api):
        keys = {name.lower(): self.env[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        return self._session.create_client(api, "us-east-1", endpoint_url=self.env["AWS_ENDPOINT_URL"], **keys)

    def orrery(self, *arguments):
        command = [Path(sys.executable).with_name("orrery"), *arguments, f"--data-dir={self.cluster.data_dir}"]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def span():
    now = str(time.time_ns())
    spans = [{"traceId": "1" * 32, "spanId": "2" * 16, "name": "a", "startTimeUnixNano": now, "endTimeUnixNano": now}]
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": MARK}}]}
    return {"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": spans}]}]}


TABLE = {
    "TableName": MARK,
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}
STATES = [
    (
        "kv",
        lambda c: c.http(c.env["ETCDCTL_ENDPOINTS"] + "/v3/kv/put", {"key": MARK_BASE64}),
        lambda c: c.http(c.env["ETCDCTL_ENDPOINTS"] + "/v3/kv/range", {"key": MARK_BASE64}).replace(MARK_BASE64, MARK),
    ),
    (
        "lock",
        lambda c: c.http(f"{c.env['ORRERY_LOCK_ENDPOINTS']}/v1/lock/locks/{MARK}/acquire", {"ttl_s": 300}),
        lambda c: c.http(c.env["ORRERY_LOCK_ENDPOINTS"] + "/v1/lock/locks"),
    ),
    (
        "registry",
        lambda c: c.http(c.env["CONSUL_HTTP_ADDR"] + "/v1/agent/service/register", {"Name": MARK}, "PUT"),
        lambda c: c.http(c.env["CONSUL_HTTP_ADDR"] + "/v1/catalog/services"),
    ),
    ("broker", lambda c: c.aws("sqs").create_queue(QueueName=MARK), lambda c: c.aws("sqs").list_queues()),
    ("objects", lambda c: c.aws("s3").create_bucket(Bucket=MARK), lambda c: c.aws("s3").list_buckets()),
    ("cache", lambda c: c.redis(f"SET {MARK} 1"), lambda c: c.redis("KEYS *")),
    ("cache", lambda c: c.redis(f"ACL SETUSER {MARK}"), lambda c: c.redis("ACL USERS")),
    (
        "cache",
        lambda c: c.redis("CONFIG SET maxmemory 987654321"),
        lambda c: c.redis("CONFIG GET maxmemory").replace("987654321", MARK),
    ),
    (
        "telemetry",
        lambda c: c.http(c.env["OTEL_EXPORTER_OTLP_ENDPOINT"] + "/v1/traces", span()),
        lambda c: c.http(c.env["ORRERY_JAEGER_URL"] + "/api/services"),
    ),
    (
        "scheduler",
        lambda c: c.aws("scheduler").create_schedule_group(Name=MARK),
        lambda c: c.aws("scheduler").list_schedule_groups(),
    ),
    (
        "search",
        lambda c: c.http(f"{c.env['OPENSEARCH_URL']}/{MARK}", {}, "PUT"),
        lambda c: c.http(c.env["OPENSEARCH_URL"] + "/_cat/indices"),
    ),
    ("documents", lambda c: c.aws("dynamodb").create_table(**TABLE), lambda c: c.aws("dynamodb").list_tables()),
    (
        "tables",
        lambda c: c.http(c.env["PYICEBERG_CATALOG__DEFAULT__URI"] + "/v1/namespaces", {"namespace": [MARK]}),
        lambda c: c.http(c.env["PYICEBERG_CATALOG__DEFAULT__URI"] + "/v1/namespaces"),
    ),
    ("notifications", lambda c: c.aws("sns").create_topic(Name=MARK), lambda c: c.aws("sns").list_topics()),
]
"""A service, a request that stores `MARK` in it, and one that shows it."""


def load_state(cluster):
    return ClusterDirectory(cluster.data_dir).require_state()


def serving_process(cluster):
    node = next(iter(load_state(cluster).nodes.values()))
    return node.pid, process_start_time(node.pid)


def standby_links(cluster):
    """Returns the nodes that a standby has started before its takeover."""
    return {path.name for path in Path(cluster.data_dir, "config").glob("orrery-standby/*/*") if path.is_symlink()}


def wait_for_standby(cluster, count):
    """Waits until the next standby has started this many nodes."""

    def logs():
        folders = Path(cluster.data_dir, "config").glob("orrery-standby/*")
        return [each / "log" for each in folders if not any(path.is_symlink() for path in each.iterdir())]

    while not any(log.exists() and log.read_text().count('"message": "serving"') >= count for log in logs()):
        time.sleep(0.02)


def assert_reset_removes_everything(cluster):
    clients = Clients(cluster)
    state = load_state(cluster)
    states = [each for each in STATES if each[0] in state.services]
    for service, write, read in states:
        write(clients)
        assert MARK in str(read(clients)), service
    clients.orrery("fault", "add", "redis:KEYS error")
    assert clients.redis("KEYS *").startswith("-")
    with ExitStack() as stack:
        connections = []
        for node in cluster_nodes(state):
            for port in node.ports.values():
                with suppress(ConnectionRefusedError):  # A setting turns the port on.
                    connections.append(stack.enter_context(socket.create_connection((node.host, port), timeout=60)))
        old = serving_process(cluster)
        cluster.reset()
        assert not is_alive(*old)
        for connection in connections:
            with suppress(ConnectionResetError):
                while connection.recv(65536):
                    pass
    assert clients.redis("KEYS *").startswith("*0")
    assert [service for service, _, read in states if MARK in str(read(clients))] == []
    files = (path for folder in ("data", "config") for path in Path(cluster.data_dir, folder).rglob("*"))
    assert [path for path in files if MARK in path.name] == []


def test_nothing_survives_in_any_service():
    assert {service for service, *_ in STATES} == SERVICES.keys() - {"gateway", "postgres"}
    with Cluster("all", timeout_s=120) as cluster:
        assert_reset_removes_everything(cluster)
        assert not standby_links(cluster)
        wait_for_standby(cluster, len(cluster.endpoints))
        assert_reset_removes_everything(cluster)
        assert "search-1" in standby_links(cluster)


def reset_until_only_one_service_starts(cluster, use):
    """The standby after a short test starts only the service that the test has used."""
    while True:
        use()
        cluster.reset()
        if sum(any(folder.iterdir()) for folder in Path(cluster.data_dir, "data").iterdir()) == 1:
            return


def test_services_that_start_on_demand_find_each_other():
    with Cluster(timeout_s=120) as cluster:
        clients = Clients(cluster)
        s3 = clients.aws("s3")
        sqs = clients.aws("sqs")
        reset_until_only_one_service_starts(cluster, s3.list_buckets)
        s3.create_bucket(Bucket="uploads")
        missing = {"QueueArn": "arn:aws:sqs:us-east-1:000000000000:missing", "Events": ["s3:ObjectCreated:*"]}
        with pytest.raises(ClientError, match="InvalidArgument"):
            s3.put_bucket_notification_configuration(
                Bucket="uploads", NotificationConfiguration={"QueueConfigurations": [missing]}
            )
        reset_until_only_one_service_starts(cluster, s3.list_buckets)
        s3.create_bucket(Bucket="uploads")
        url = sqs.create_queue(QueueName="events")["QueueUrl"]  # The objects node forwards it.
        arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        events = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
        s3.put_bucket_notification_configuration(Bucket="uploads", NotificationConfiguration=events)
        assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]

        reset_until_only_one_service_starts(cluster, lambda: clients.redis("PING"))
        listed = json.loads(clients.http(cluster.env["ORRERY_GATEWAY_URL"] + "/v1/registry/services"))["services"]
        assert {each["name"] for each in listed if each["passing"]} >= set(default_services()) - {"gateway"}

        reset_until_only_one_service_starts(cluster, lambda: clients.redis("PING"))
        assert_reset_removes_everything(cluster)


def test_data_survives_a_kill_of_a_process_that_has_taken_over():
    with Cluster("cache,objects") as cluster:
        clients = Clients(cluster)
        reset_until_only_one_service_starts(cluster, lambda: clients.redis("PING"))
        clients.redis("SET a 1")
        clients.aws("s3").create_bucket(Bucket="kept")
        cluster.kill("cache-1")
        cluster.heal()
        assert clients.redis("EXISTS a").startswith(":1")
        clients.aws("s3").head_bucket(Bucket="kept")
        cluster.reset()
        with pytest.raises(ClientError, match="404"):
            clients.aws("s3").head_bucket(Bucket="kept")


def test_a_kafka_producer_that_outlives_a_reset_shares_no_id_with_a_new_one():
    def new_producer_id():
        host, _, port = cluster.env["ORRERY_KAFKA_BOOTSTRAP"].rpartition(":")
        with socket.create_connection((host, int(port)), timeout=60) as connection:
            connection.sendall(struct.pack(">ihhihhi", 16, 22, 0, 1, -1, -1, 0))  # InitProducerId, version 0
            *_, error, producer_id, _ = struct.unpack(">iiihqh", connection.recv(24, socket.MSG_WAITALL))
        assert error == 0
        return producer_id

    with Cluster("broker") as cluster:
        earlier = new_producer_id()
        cluster.reset()
        assert new_producer_id() != earlier


def test_a_version_id_from_before_a_reset_names_no_new_object():
    def create_versions():
        s3 = Clients(cluster).aws("s3")
        for _ in range(2):
            s3.create_bucket(Bucket="versions")
        s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
        upload = s3.create_multipart_upload(**target)["UploadId"]
        etag = s3.upload_part(**target, UploadId=upload, PartNumber=1, Body=b"first")["ETag"]
        parts = {"UploadId": upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
        first, repeated = (s3.complete_multipart_upload(**target, **parts)["VersionId"] for _ in range(2))
        assert first == repeated
        return s3, [first, *(s3.put_object(**target, Body=b"later")["VersionId"] for _ in range(9))]

    target = {"Bucket": "versions", "Key": "key"}
    with Cluster("objects") as cluster:
        _, earlier = create_versions()
        cluster.reset()
        s3, created = create_versions()
        for version in earlier:
            s3.delete_object(**target, VersionId=version)
        pages = s3.get_paginator("list_object_versions").paginate(Bucket="versions", MaxKeys=3)
        assert [version["VersionId"] for page in pages for version in page["Versions"]] == created[::-1]
        assert s3.get_object(**target, VersionId=created[0])["Body"].read() == b"first"


@pytest.mark.parametrize("profile", ["small", "standard"])
def test_cluster_and_sentinel_clients_find_the_cache_at_once(profile):
    with Cluster(["redis"], profile=profile) as cluster:
        clients = Clients(cluster)
        for _ in range(4):
            for address in cluster.env["REDIS_SENTINELS"].split(","):
                assert "127.0.0.1" in clients.redis("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", address)
            for address in cluster.env["REDIS_CLUSTER_NODES"].split(","):
                assert "127.0.0.1" in clients.redis("CLUSTER SLOTS", address)
            cluster.reset()


def test_a_service_that_cannot_start_does_not_block_the_others():
    with Cluster("cache,lock", timeout_s=3600) as cluster:
        clients = Clients(cluster)
        reset_until_only_one_service_starts(cluster, lambda: clients.redis("PING"))
        clients.orrery("partition", "lock-1")
        assert len(cluster.status()) == 3
        assert "header" in clients.http(cluster.env["ETCDCTL_ENDPOINTS"] + "/v3/kv/put", {"key": MARK_BASE64})


def test_a_standby_is_discarded_if_a_test_changes_a_file_in_a_list(tmp_path):
    rules = "groups: [{name: %s, rules: [{record: a, expr: up}]}]"
    (file := tmp_path / "rules.yml").write_text(rules % "first")
    with Cluster("telemetry", settings={"telemetry.rules.files": [file]}) as cluster:
        cluster.reset()
        wait_for_standby(cluster, len(cluster.endpoints))
        file.write_text(rules % "second")
        cluster.reset()
        assert "second" in Clients(cluster).http(cluster.env["ORRERY_PROMETHEUS_URL"] + "/api/v1/rules")


def status_of(url, key=""):
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"x-api-key": key}), timeout=60) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def test_a_standby_is_discarded_if_a_test_changes_keys_or_routes(tmp_path):
    route = '[[routes]]\npath = "/a"\nauth = {api_keys = "x-api-key"}\nanswer = {status = %d}\n'
    (file := tmp_path / "routes.toml").write_text(route % 200)
    with Cluster("gateway", settings={"gateway.routes_file": file}) as cluster:
        url = cluster.env["ORRERY_GATEWAY_URL"] + "/a"
        clients = Clients(cluster)
        cluster.reset()
        key = json.loads(clients.orrery("gateway", "keys", "add", MARK, "--json"))[0]["key"]
        while status_of(url, key) != 200:
            time.sleep(0.05)
        cluster.reset()
        assert (status_of(url, key), standby_links(cluster)) == (401, set())

        wait_for_standby(cluster, len(cluster.endpoints))
        file.write_text('[[routes]]\npath = "/a"\nanswer = {status = 202}\n')
        cluster.reset()
        assert status_of(url) == 202


def test_a_standby_does_not_contact_other_servers(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        routes = f'[upstreams.a]\naddresses = ["{address}"]\nhealth = {{path = "/"}}\n'
        (file := tmp_path / "routes.toml").write_text(f'{routes}[[routes]]\npath = "/a"\nupstream = "a"\n')
        with Cluster("gateway", settings={"gateway.routes_file": file}) as cluster:
            cluster.reset()
            children = Path(f"/proc/{cluster._controller.pid}/task/{cluster._controller.pid}/children")
            wait_for_standby(cluster, 1)
            while sum(bool(process_start_time(int(pid))) for pid in children.read_text().split()) > 1:
                time.sleep(0.02)
            cluster.reset()
            assert not standby_links(cluster)
            assert all(row["state"] == "running" for row in cluster.status())


@pytest.mark.parametrize("secure", [False, True])
def test_a_standby_takes_over_the_standard_ports(secure):
    port = free_port()
    with Cluster("cache,lock", ports={"redis": port, "etcd": False}, secure=secure) as cluster:
        for _ in range(3):
            cluster.reset()
            socket.create_connection(("127.0.0.1", port)).close()
        wait_for_standby(cluster, len(cluster.endpoints))
        cluster.reset()
        assert standby_links(cluster) == set(cluster.endpoints)
        socket.create_connection(("127.0.0.1", port)).close()


def test_the_nodes_outlive_an_attached_controller_and_its_standby_does_not(monkeypatch):
    with Cluster("cache,objects") as cluster:
        Path(cluster.data_dir, RUN_MARKER).touch()
        monkeypatch.setenv("ORRERY_DATA_DIR", cluster.data_dir)
        with Cluster(attach=True) as attached:
            reset_until_only_one_service_starts(attached, lambda: Clients(attached).redis("PING"))
        assert len(list(Path(cluster.data_dir, "config").glob("orrery-standby/*"))) == 1
        Clients(cluster).aws("s3").create_bucket(Bucket="later")
        serving = serving_process(cluster)
    assert not is_alive(*serving)
