"""boto3, `orrery documents` and the console's views against real processes, configured only by `orrery env`."""

import asyncio
import json
import os
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from net.http import HttpClient, HttpError
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient
from plugin.views import ViewQuery
from runtime.real import EventLoopNet
from services.documents.operations.views import VIEWS
from tests.conformance.clients import PYTHON, clients_skip_reason
from tests.conformance.clusters import ClusterFailed, OrreryCluster, orrery_skip_reason, wait_for

pytestmark = pytest.mark.timeout(400)
WAIT_S_MAX = 120
ITEMS, SHARDS = VIEWS


def wait_for_view(folder, view, condition, /, **query):
    """Waits until a page of the view meets the condition. A replica may lag, or have no leader."""

    async def is_met():
        with closing(HttpClient(EventLoopNet())) as http, suppress(HttpError):
            api = ServiceApiClient("documents", ClusterDirectory(str(folder)), http)
            return condition(await view.read(api, ViewQuery(**query)))

    wait_for(f"{view.title} shows the expected page for {query}", lambda: asyncio.run(is_met()), WAIT_S_MAX, 0.2)


def has_rows(*names):
    return lambda page: sorted(row.name for row in page.rows) == sorted(names)


def check_views(folder):
    wait_for_view(folder, ITEMS, has_rows("accounts", "accounts/by-city"))
    wait_for_view(folder, ITEMS, has_rows("..", "'ann'", "'bob'"), folder="accounts")
    wait_for_view(folder, ITEMS, has_rows("..", "'bob'"), folder="accounts/by-city", prefix="balance > 10")
    wait_for_view(
        folder, ITEMS, lambda page: page.details and "Oslo" in page.details.text, folder="accounts", opened="'ann'"
    )
    wait_for_view(folder, ITEMS, lambda page: "well formed" in page.note, folder="accounts", prefix="id = 'a")
    wait_for_view(folder, ITEMS, lambda page: "does not exist" in page.note, folder="missing")


def check_oversized_heads(endpoint):
    for target, size, status in (("/", 31_000, 200), ("/", 33_000, 400), ("/" + "x" * 17_000, 1, 400)):
        with closing(HTTPConnection(endpoint.removeprefix("http://"), timeout=WAIT_S_MAX)) as connection:
            connection.request("GET", target, headers={"padding": "x" * size})
            assert connection.getresponse().status == status


def check_split(cluster):
    def has_split():
        with suppress(ClusterFailed):  # The leader may change.
            middle = json.loads(cluster.command("documents", "tables", "--json"))[0]["id"] + "80"
            shards = json.loads(cluster.command("documents", "shards", "--json"))
            if any(shard["low"].startswith(middle) for shard in shards):
                return True
            group = [shard["group"] for shard in shards if shard["low"] <= middle][-1]
            cluster.command("documents", "split", str(group), "--at", middle)
        return False

    wait_for("the shard splits", has_split, WAIT_S_MAX)


def test_tables_indexes_transactions_and_streams(tmp_path):
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    with closing(OrreryCluster(tmp_path, services="documents", options=("--profile", "small"))) as cluster:
        environment = {**os.environ, **json.loads(cluster.command("env", "--json"))}
        for name in ("AWS_ENDPOINT_URL_DYNAMODB", "AWS_ENDPOINT_URL_DYNAMODB_STREAMS"):
            assert environment[name].startswith("http://127.0.0.1:")
        script = Path(__file__).with_name("boto3_session.py")
        environment["AWS_EC2_METADATA_DISABLED"] = "true"
        subprocess.run([PYTHON, script], env=environment, check=True, timeout=300)
        check_oversized_heads(environment["AWS_ENDPOINT_URL_DYNAMODB"])
        check_views(tmp_path)
        check_split(cluster)
        wait_for_view(tmp_path, SHARDS, lambda page: len(page.rows) == 4)
