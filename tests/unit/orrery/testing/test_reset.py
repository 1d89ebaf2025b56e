"""No data survives a reset, but the connections that hold no position do.

tests/conformance/postgres/test_project.py covers PostgreSQL's data.
"""

import http.client
import json
import socket
import struct
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

import botocore.session
import pytest
from botocore.exceptions import ClientError

from cluster.deployment.catalog import SERVICES, default_services
from orrery.testing import Cluster
from orrery.testing.command import RUN_MARKER
from plugin.local.liveness import is_alive, process_start_time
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


def assert_reset_removes_everything(cluster):
    clients = Clients(cluster)
    state = load_state(cluster)
    states = [each for each in STATES if each[0] in state.services]
    for service, write, read in states:
        write(clients)
        assert MARK in str(read(clients)), service
    clients.orrery("fault", "add", "redis:KEYS error")
    assert clients.redis("KEYS *").startswith("-")
    cluster.reset()
    assert clients.redis("KEYS *").startswith("*0")
    assert [service for service, _, read in states if MARK in str(read(clients))] == []
    files = (path for folder in ("data", "config") for path in Path(cluster.data_dir, folder).rglob("*"))
    assert [path for path in files if MARK in path.name] == []


def test_nothing_survives_in_any_service():
    assert {service for service, *_ in STATES} == SERVICES.keys() - {"gateway", "postgres"}
    with Cluster("all", timeout_s=120) as cluster:
        process = serving_process(cluster)
        assert_reset_removes_everything(cluster)
        assert_reset_removes_everything(cluster)
        assert serving_process(cluster) == process


def connect(url):
    host, _, port = url.rpartition("/")[2].rpartition(":")
    return socket.create_connection((host, int(port)), timeout=60)


def open_http(url):
    connection = http.client.HTTPConnection(url.rpartition("/")[2], timeout=60)
    connection.connect()
    connection.auto_open = False
    return connection


def request_body(connection, method, path, body=None):
    connection.request(method, path, body)
    return connection.getresponse().read().decode()


def test_redis_and_idle_http_connections_survive():
    with (
        Cluster("cache,registry,objects") as cluster,
        connect(cluster.env["REDIS_URL"]) as redis,
        closing(open_http(cluster.env["ETCDCTL_ENDPOINTS"])) as etcd,
        closing(open_http(cluster.env["CONSUL_HTTP_ADDR"])) as consul,
        closing(open_http(cluster.env["AWS_ENDPOINT_URL"])) as s3,
    ):
        client = Clients(cluster).aws("s3")
        for _ in range(3):
            redis.sendall(b"INCR visits\r\n")
            assert redis.recv(100) == b":1\r\n"
            put = request_body(etcd, "POST", "/v3/kv/put", json.dumps({"key": MARK_BASE64}))
            assert json.loads(put)["header"]["revision"] == "2"
            assert request_body(consul, "PUT", "/v1/kv/a?cas=0", "1").strip() == "true"
            assert "NoSuchBucket" in request_body(s3, "GET", f"/{MARK}")
            client.create_bucket(Bucket=MARK)
            cluster.reset()


def test_kafka_connections_watches_and_blocking_queries_end():
    with (
        Cluster("broker,registry") as cluster,
        connect(cluster.env["ORRERY_KAFKA_BOOTSTRAP"]) as kafka,
        closing(open_http(cluster.env["ETCDCTL_ENDPOINTS"])) as etcd,
        closing(open_http(cluster.env["CONSUL_HTTP_ADDR"])) as consul,
    ):
        clients = Clients(cluster)
        request_producer_id(kafka)

        etcd.request("POST", "/v3/watch", json.dumps({"create_request": {"key": MARK_BASE64}}))
        watch = etcd.getresponse()
        assert json.loads(watch.readline())["result"]["created"]
        clients.http(cluster.env["ETCDCTL_ENDPOINTS"] + "/v3/kv/put", {"key": MARK_BASE64})
        assert json.loads(watch.readline())["result"]["events"]
        cluster.reset()
        assert kafka.recv(1) == b""
        assert json.loads(watch.readline())["result"]["canceled"]

        request_body(consul, "PUT", "/v1/kv/a", "1")
        (entry,) = json.loads(request_body(consul, "GET", "/v1/kv/a"))
        consul.request("GET", f"/v1/kv/a?index={entry['ModifyIndex']}&wait=10m")
        clients.http(cluster.env["CONSUL_HTTP_ADDR"] + "/v1/kv/a")  # The node has now read the blocking query.
        cluster.reset()
        with suppress(ConnectionError):
            assert consul.getresponse().status != 200


def test_restarted_services_find_each_other():
    with Cluster(timeout_s=120) as cluster:
        clients = Clients(cluster)
        s3 = clients.aws("s3")
        sqs = clients.aws("sqs")
        assert_reset_removes_everything(cluster)
        s3.create_bucket(Bucket="uploads")
        url = sqs.create_queue(QueueName="events")["QueueUrl"]  # The objects node forwards it.
        arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        events = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
        s3.put_bucket_notification_configuration(Bucket="uploads", NotificationConfiguration=events)
        assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]

        listed = json.loads(clients.http(cluster.env["ORRERY_GATEWAY_URL"] + "/v1/registry/services"))["services"]
        assert {each["name"] for each in listed if each["passing"]} >= set(default_services()) - {"gateway"}


def test_data_survives_a_kill_after_a_reset():
    with Cluster("cache,objects") as cluster:
        clients = Clients(cluster)
        assert_reset_removes_everything(cluster)
        clients.redis("SET a 1")
        clients.aws("s3").create_bucket(Bucket="kept")
        cluster.kill("cache-1")
        cluster.heal()
        assert clients.redis("EXISTS a").startswith(":1")
        clients.aws("s3").head_bucket(Bucket="kept")
        cluster.reset()
        with pytest.raises(ClientError, match="404"):
            clients.aws("s3").head_bucket(Bucket="kept")


def request_producer_id(connection):
    connection.sendall(struct.pack(">ihhihhi", 16, 22, 0, 1, -1, -1, 0))  # InitProducerId, version 0
    *_, error, producer_id, _ = struct.unpack(">iiihqh", connection.recv(24, socket.MSG_WAITALL))
    assert error == 0
    return producer_id


def test_a_kafka_producer_that_outlives_a_reset_shares_no_id_with_a_new_one():
    def new_producer_id():
        with connect(cluster.env["ORRERY_KAFKA_BOOTSTRAP"]) as connection:
            return request_producer_id(connection)

    with Cluster("broker") as cluster:
        producer_ids = set()
        for _ in range(3):
            producer_ids.add(new_producer_id())
            cluster.reset()
        assert len(producer_ids) == 3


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


def test_a_reset_reads_a_file_in_a_list_that_a_test_has_changed(tmp_path):
    rules = "groups: [{name: %s, rules: [{record: a, expr: up}]}]"
    (file := tmp_path / "rules.yml").write_text(rules % "first")
    with Cluster("telemetry", settings={"telemetry.rules.files": [file]}) as cluster:
        cluster.reset()
        file.write_text(rules % "second")
        cluster.reset()
        assert "second" in Clients(cluster).http(cluster.env["ORRERY_PROMETHEUS_URL"] + "/api/v1/rules")


def status_of(url, key=""):
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"x-api-key": key}), timeout=60) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def test_a_reset_removes_a_tests_keys_and_reads_its_routes(tmp_path):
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
        assert status_of(url, key) == 401

        file.write_text('[[routes]]\npath = "/a"\nanswer = {status = 202}\n')
        cluster.reset()
        assert status_of(url) == 202


@pytest.mark.parametrize("secure", [False, True])
def test_a_restarted_service_has_its_standard_port(secure):
    port = free_port()
    with Cluster("objects", ports={"s3": port}, secure=secure) as cluster:
        for _ in range(2):
            cluster.advance_clock("1s")
            assert "objects" in cluster._request("reset")
            socket.create_connection(("127.0.0.1", port)).close()


def test_the_nodes_outlive_an_attached_controller_that_has_restarted_them(monkeypatch):
    with Cluster("cache,objects") as cluster:
        Path(cluster.data_dir, RUN_MARKER).touch()
        monkeypatch.setenv("ORRERY_DATA_DIR", cluster.data_dir)
        with Cluster(attach=True) as attached:
            attached.kill("cache-1")
            attached.reset()
        Clients(cluster).aws("s3").create_bucket(Bucket="later")
        serving = serving_process(cluster)
    assert not is_alive(*serving)
