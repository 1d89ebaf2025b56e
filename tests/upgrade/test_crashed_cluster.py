"""Upgrades a cluster of release 0.4 that an oversized move command stops at every start.

Goal: the broker recovers, and OTLP streams continue the series that the release stored without owners. Method: the
release runs both services in one process until it stops, and the current code then starts on its data.
"""

import json
import re
import time
import urllib.request
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from urllib.parse import urlencode

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.4"
"""The last release that limits the batches of move tasks only by count and body size, and has no owners of series."""
SERVICES = "broker,telemetry"
COUNT = 20
ATTRIBUTES = {"payload": {"DataType": "String", "StringValue": "x" * 1_000_000}}
SNAPSHOT_LOG_BYTES = 1 << 20
SETTINGS = (
    f"snapshot_log_bytes={SNAPSHOT_LOG_BYTES}",
    "tsdb.seal_interval_s=1",
    "scrape.enabled=false",
    "rules.default_rules=false",
)
OPTIONS = ("--profile", "small", *(f"--set=telemetry.{setting}" for setting in SETTINGS))
DELTA = 1
CUMULATIVE = 2

pytestmark = pytest.mark.timeout(400)


class Telemetry:
    """Exports and queries two sums. Times are in seconds after the start of their streams."""

    def __init__(self, env: dict[str, str]) -> None:
        self._env = env
        self._start_s = int(time.time()) - 60

    def export(self, library: str, at_s: int, **values: int) -> None:
        """Exports a point of the sum `cumulative`, of the sum `delta`, or of both."""
        metrics = []
        for name, value in values.items():
            temporality, start_s = (DELTA, at_s - 1) if name == "delta" else (CUMULATIVE, 0)
            times = {"startTimeUnixNano": start_s, "timeUnixNano": at_s}
            point = {"asInt": str(value)} | {key: str((self._start_s + each) * 10**9) for key, each in times.items()}
            data = {"isMonotonic": True, "aggregationTemporality": temporality, "dataPoints": [point]}
            metrics.append({"name": name, "sum": data})
        self._send(library, metrics)

    def force_snapshot(self) -> None:
        """Fills the Raft log with other series, so that the earlier points move from the log to stored records."""
        labels = (f"{number:01000}" for number in range(2 * SNAPSHOT_LOG_BYTES // 1000))
        point = {"asInt": "0", "timeUnixNano": str(self._start_s * 10**9)}
        points = [point | {"attributes": [{"key": "n", "value": {"stringValue": label}}]} for label in labels]
        self._send("filler", [{"name": "filler", "gauge": {"dataPoints": points}}])

    def _send(self, library: str, metrics: list[object]) -> None:
        body = {"resourceMetrics": [{"scopeMetrics": [{"scope": {"name": library}, "metrics": metrics}]}]}
        url = f"{self._env['OTEL_EXPORTER_OTLP_ENDPOINT']}/v1/metrics"
        headers = {"content-type": "application/json"}
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=30) as got:
            assert not json.load(got).get("partialSuccess")

    def series(self, name: str) -> dict[str, list[float]]:
        """Returns the values of each series of a metric, by its label `otel_stream`."""
        url = f"{self._env['ORRERY_PROMETHEUS_URL']}/api/v1/query?{urlencode({'query': f'{name}[1h]'})}"
        with urllib.request.urlopen(url, timeout=30) as response:
            result = json.load(response)["data"]["result"]
        found = {
            each["metric"].get("otel_stream", ""): [float(value) for _, value in each["values"]] for each in result
        }
        assert len(found) == len(result), result
        return found


@dataclass(frozen=True)
class Upgraded:
    """The upgraded cluster's variables, and the telemetry client that wrote to the release."""

    env: dict[str, str]
    telemetry: Telemetry


def connect(env: dict[str, str]):
    return botocore.session.Session().create_client(
        "sqs",
        endpoint_url=env["AWS_ENDPOINT_URL_SQS"],
        region_name="us-east-1",
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
        config=Config(retries={"total_max_attempts": 1}),
    )


def queue_url(sqs, name: str) -> str:
    return sqs.get_queue_url(QueueName=name)["QueueUrl"]


def queue_arn(sqs, name: str) -> str:
    return sqs.get_queue_attributes(QueueUrl=queue_url(sqs, name), AttributeNames=["QueueArn"])["Attributes"][
        "QueueArn"
    ]


def fill_dead_letter_queue(sqs) -> None:
    dead = sqs.create_queue(QueueName="dead")["QueueUrl"]
    policy = json.dumps({"deadLetterTargetArn": queue_arn(sqs, "dead"), "maxReceiveCount": 5})
    sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": policy})
    for number in range(COUNT):
        sqs.send_message(QueueUrl=dead, MessageBody=str(number), MessageAttributes=ATTRIBUTES)


def wait_for_metric_block(cluster: OrreryCluster) -> None:
    admin = next(row["endpoints"]["admin"] for row in cluster.status() if row["service"] == "telemetry")

    def has_block() -> bool:
        with urllib.request.urlopen(f"{admin}/metrics", timeout=30) as response:
            return bool(re.search(rb"^orrery_telemetry_tsdb_block_bytes\S* [1-9]", response.read(), re.MULTILINE))

    wait_for("the samples are sealed into a block", has_block, 60, every=0.25)


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgraded]:
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("cluster")
    with closing(
        OrreryCluster(folder, services=SERVICES, options=OPTIONS, orrery=make_release(RELEASE).orrery)
    ) as cluster:
        env = json.loads(cluster.command("env", "--json"))
        sqs = connect(env)
        telemetry = Telemetry(env)
        telemetry.export("first", 1, cumulative=100, delta=1)
        telemetry.force_snapshot()
        fill_dead_letter_queue(sqs)
        wait_for_metric_block(cluster)
        telemetry.export("first", 2, cumulative=101, delta=2)
        arns = {"SourceArn": queue_arn(sqs, "dead"), "DestinationArn": queue_arn(sqs, "jobs")}
        with suppress(BotoCoreError, ClientError):  # The broker can stop before it responds.
            sqs.start_message_move_task(**arns)
        wait_for(
            "the oversized command stops the broker",
            lambda: any("a command of" in path.read_text(errors="replace") for path in folder.rglob("*.log")),
            60,
        )
        cluster.command("down")

        cluster.orrery = ORRERY
        cluster.command("up", "--services", SERVICES, "--port-base", str(cluster.port_base), "--detach", *OPTIONS)
        yield Upgraded(env, telemetry)


def test_upgrade_completes_the_move_that_stopped_the_broker(upgraded: Upgraded) -> None:
    sqs = connect(upgraded.env)
    bodies = []
    jobs = queue_url(sqs, "jobs")
    dead_arn = queue_arn(sqs, "dead")

    def has_received_all() -> bool:
        response = sqs.receive_message(
            QueueUrl=jobs, MaxNumberOfMessages=10, MessageAttributeNames=["All"], VisibilityTimeout=600
        )
        for message in response.get("Messages", []):
            assert message["MessageAttributes"] == ATTRIBUTES
            bodies.append(int(message["Body"]))
        return len(bodies) >= COUNT

    def is_completed() -> bool:
        return sqs.list_message_move_tasks(SourceArn=dead_arn)["Results"][0]["Status"] == "COMPLETED"

    wait_for("the move task is completed", is_completed, 120, every=0.5)
    wait_for("all messages are received", has_received_all, 60)
    assert sorted(bodies) == list(range(COUNT))


def test_stream_continues_its_series_and_another_library_gets_its_own(upgraded: Upgraded) -> None:
    telemetry = upgraded.telemetry
    telemetry.export("first", 3, cumulative=102, delta=4)
    telemetry.export("second", 4, cumulative=7)
    telemetry.export("first", 5, cumulative=103, delta=8)
    assert telemetry.series("cumulative_total") == {"": [100, 101, 102, 103], "second": [7]}
    assert telemetry.series("delta_total") == {"": [1, 3, 7, 15]}
