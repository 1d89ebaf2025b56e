"""Calls all services through the gateway, with curl and with a client generated from its OpenAPI document."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clients import clients_skip_reason, python_session, run_session
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for
from tests.conformance.s3.conftest import env_variables

SERVICES = "kv,lock,registry,broker,objects,gateway"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    started = OrreryCluster(tmp_path_factory.mktemp("apis"), services=SERVICES, options=("--profile", "small"))
    try:
        yield started
    finally:
        started.close()


class Curl:
    def __init__(self, address: str) -> None:
        if shutil.which("curl") is None:
            pytest.skip("curl not found: apt-get install curl")
        self.address = address

    def text(self, path: str, *options: str) -> tuple[int, str]:
        command = ["curl", "-sS", "-m", "30", "-w", "\n%{http_code}", *options, f"http://{self.address}{path}"]
        body, _, status = subprocess.run(command, capture_output=True, text=True, check=True).stdout.rpartition("\n")
        return int(status), body

    def __call__(self, path: str, *options: str) -> tuple[int, Any]:
        status, body = self.text(path, *options)
        return status, json.loads(body)


@pytest.fixture
def curl(cluster: OrreryCluster) -> Curl:
    return Curl(cluster.gateway_addresses[0])


@pytest.mark.rotating
def test_client_generated_from_openapi(cluster: OrreryCluster, tmp_path: Path) -> None:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    session = python_session("tests.conformance.gateway.generated_session")
    results = run_session(session, f"http://{cluster.gateway_addresses[0]}", str(tmp_path))
    assert set(results.values()) == {"ok"}, results


def test_locks(curl: Curl) -> None:
    status, held = curl("/v1/lock/locks/nightly%2Fa%20b/acquire", "-X", "POST")
    assert status == 200
    assert curl("/v1/lock/locks/nightly%2Fa%20b/acquire", "-d", '{"wait_ms_max": 1}')[0] == 504
    names = [each["name"] for each in curl("/v1/lock/locks?prefix=nightly/")[1]["locks"]]
    assert names == ["nightly/a b"]
    assert curl(f"/v1/lock/sessions/{held['session_id']}", "-X", "DELETE")[0] == 200


def test_records_and_their_errors(curl: Curl) -> None:
    assert curl("/v1/broker/topics/curl", "-X", "PUT")[0] == 200
    status, lines = curl.text("/v1/broker/topics/curl/records", "-d", '{"value": "YQ=="}\n{"value": "Yg=="}')
    assert (status, [json.loads(line)["result"]["offset"] for line in lines.splitlines()]) == (200, ["0", "1"])
    _, lines = curl.text("/v1/broker/topics/curl/records?offset=1&until_end=true")
    assert [json.loads(line)["result"]["value"] for line in lines.splitlines()] == ["Yg=="]
    for path, options, status, name in (
        ("/v1/broker/topics/none", (), 404, "NOT_FOUND"),
        ("/v1/broker/nothing", (), 404, "NOT_FOUND"),
        ("/v1/broker/topics/curl", ("-X", "PATCH"), 405, "UNIMPLEMENTED"),
        ("/v1/broker/queues/a%20b", ("-X", "PUT"), 400, "INVALID_ARGUMENT"),
        ("/v1/broker/queues/a/messages", ("-d", "{"), 400, "INVALID_ARGUMENT"),
    ):
        answered, error = curl(path, *options)
        assert (answered, error["status"]) == (status, name), path


def test_unknown_input_is_ignored_with_a_warning(cluster: OrreryCluster, curl: Curl) -> None:
    queue = "/v1/broker/queues/lenient"
    cluster.command("requests", "--record", "2m")
    assert curl(queue, "-X", "PUT")[0] == 200
    assert curl(f"{queue}/messages", "-d", '{"messages": [{"body": "YQ=="}]}')[0] == 200
    messages = curl(f"{queue}/receive", "-d", '{"wait_ms": 10000}')[1]["messages"]
    assert curl(f"{queue}/acknowledge", "-d", json.dumps({"receipts": messages}))[0] == 200
    assert curl(f"{queue}?force=true", "-X", "DELETE")[0] == 200
    assert curl("/v1/broker/topics/lenient", "-X", "PUT")[0] == 200
    assert curl.text("/v1/broker/topics/lenient/records", "-d", '{}\n{"colour": 1}')[1].count('"result"') == 2
    entries = map(json.loads, cluster.command("requests", "--json", "--lines", "1000").splitlines())
    assert {entry["operation"]: entry["warning"] for entry in entries if entry["warning"]} == {
        "Queues/Acknowledge": "input was ignored: receipts: unknown field 'body' in Receipt",
        "Queues/Delete": "input was ignored: unknown query parameter 'force'",
        "Topics/Produce": "input was ignored: unknown field 'colour' in ProduceRequest",
    }
    assert "warning: input was ignored" in cluster.command("requests", "--lines", "1000")


@pytest.mark.parametrize(
    ("method", "path", "body", "cause"),
    [
        ("POST", "/v1/broker/queues/a/purge?dead=true", "", "no query parameters"),
        ("POST", "/v1/broker/queues/a/purge", '{"dead": true, "ids": [1]}', "unknown field 'ids'"),
        ("POST", "/v1/broker/queues/a/redrive", '{"id": 1}', "unknown field 'id'"),
        ("POST", "/v1/lock/locks/a/force-release", '{"who": "a", "why": "b", "tokn": 1}', "unknown field 'tokn'"),
        ("DELETE", "/v1/registry/instances/a", '{"node": "b"}', "has no body"),
    ],
)
def test_unknown_input_that_could_widen_a_deletion_is_rejected(
    curl: Curl, method: str, path: str, body: str, cause: str
) -> None:
    status, error = curl(path, "-X", method, "-d", body)
    assert status == 400
    assert cause in error["message"]


def test_s3_is_routed_by_host_name(cluster: OrreryCluster, curl: Curl, tmp_path: Path) -> None:
    """S3 is routed by host name, which clients sign. curl resolves `*.localhost` itself."""
    known = env_variables(cluster)
    user = f"{known['AWS_ACCESS_KEY_ID']}:{known['AWS_SECRET_ACCESS_KEY']}"
    signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
    s3 = Curl(f"s3.localhost:{curl.address.rpartition(':')[2]}")
    file = tmp_path / "large"
    file.write_text("orrery " * 500_000)
    wait_for("a bucket", lambda: s3.text("/curl", "-X", "PUT", *signed)[0] == 200, 30)
    assert s3.text("/curl/large", "-T", str(file), *signed)[0] == 200
    assert s3.text("/curl/large", *signed) == (200, file.read_text())
    assert s3.text("/curl/large")[0] == 403


def test_boto3_works_through_the_gateway(cluster: OrreryCluster, curl: Curl) -> None:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    known = {**env_variables(cluster), "AWS_ENDPOINT_URL": f"http://s3.localhost:{curl.address.rpartition(':')[2]}"}
    session = python_session("tests.conformance.s3.boto3_session")
    results = run_session(session, "parts", "strange_keys", "checksums", "presigned_urls", variables=known)
    assert set(results.values()) == {"ok"}, results
