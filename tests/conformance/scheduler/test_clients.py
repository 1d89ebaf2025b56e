"""boto3, `orrery scheduler` and the console's view against real processes, with queue and topic targets."""

import asyncio
import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from net.http import HttpClient
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient, request_blocking
from plugin.views import ViewQuery
from runtime.real import EventLoopNet
from services.scheduler.operations.views import VIEWS
from tests.conformance.clients import PYTHON, clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for

pytestmark = pytest.mark.timeout(400)
WAIT_S_MAX = 120


def call(service, folder, path, body=None, method=""):
    """Retries a request until it succeeds."""
    responses = []

    def attempt():
        try:
            responses.append(request_blocking(service, str(folder), f"/v1/{service}/{path}", body, method))
        except OperatorError as error:
            print(error)
        return bool(responses)

    wait_for(f"{path} succeeds", attempt, WAIT_S_MAX, 0.2)
    return responses[0]


def wait_for_success(folder, name):
    def has_succeeded():
        return [run["state"] for run in call("scheduler", folder, f"schedules/{name}/runs")["runs"]] == ["succeeded"]

    wait_for(f"{name} is delivered", has_succeeded, WAIT_S_MAX, 0.2)


async def read_view(folder, **query):
    with closing(HttpClient(EventLoopNet())) as http:
        return await VIEWS[0].read(
            ServiceApiClient("scheduler", ClusterDirectory(str(folder)), http), ViewQuery(**query)
        )


def test_boto3_and_the_command_deliver_to_queues_and_topics(tmp_path):
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    with closing(OrreryCluster(tmp_path, services="scheduler", options=("--profile", "small"))) as cluster:
        call("broker", tmp_path, "queues/jobs", {}, "PUT")
        call("broker", tmp_path, "topics/ticks", {}, "PUT")
        environment = {**os.environ, **json.loads(cluster.command("env", "--json"))}
        assert environment["AWS_ENDPOINT_URL_SCHEDULER"].startswith("http://127.0.0.1:")
        script = Path(__file__).with_name("boto3_session.py")
        subprocess.run([PYTHON, script], env=environment | {"AWS_EC2_METADATA_DISABLED": "true"}, check=True)
        cluster.command("scheduler", "add", "tick", "at 2020-01-01", "--topic", "ticks", "--body", "hello")

        wait_for_success(tmp_path, "tick")
        wait_for_success(tmp_path, "aws%2Fdue")
        wait_for(
            "the finished schedule is deleted",
            lambda: not call("scheduler", tmp_path, "schedules?prefix=temporary")["schedules"],
            WAIT_S_MAX,
        )
        assert int(call("broker", tmp_path, "queues/jobs")["ready"]) == 2
        assert "topic ticks" in cluster.command("scheduler", "list")
        assert "succeeded" in cluster.command("scheduler", "runs", "aws/due")
        page = asyncio.run(read_view(tmp_path, opened="tick"))
        assert [row.name for row in page.rows] == ["aws/due", "tick"]
        assert [row[:2] for row in page.details.rows] == [["2020-01-01T00:00:00Z", "succeeded"]]
