"""Records and consumer groups survive broker kills, pauses, restarts and disk loss.

Goal: no acknowledged record is lost, duplicated or reordered, and every partition recovers within seconds. Method:
`broker_traffic.py` produces and consumes continuously through librdkafka. Each test injects a fault, waits until all
partitions are available, heals the fault, and checks the history.
"""

import os
import shutil
import signal
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from lab.checkers.check import check_history
from tests.chaos.traffic import Traffic
from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

BROKERS = ("broker-1", "broker-2", "broker-3")
UNSERVED_S_MAX = 12.0
"""Time limit until all partitions accept records and the group consumes them. Group sessions outlive a broker."""

pytestmark = pytest.mark.timeout(180)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    # Keep the Raft log short, so that a lagging broker must copy segments.
    short_log = ("--set", "broker.snapshot_log_bytes=4194304", "--set", "broker.snapshot_trailing_entries=100")
    made = OrreryCluster(tmp_path_factory.mktemp("brokers"), services="broker", options=short_log)
    yield made
    made.close()


def leader(traffic: Traffic) -> str:
    """Returns the broker that leads the first partition."""
    return f"broker-{traffic.send_command('leader')}"


@pytest.fixture
def traffic(cluster: OrreryCluster, tmp_path: Path) -> Iterator[Traffic]:
    made = Traffic("tests.chaos.broker_traffic", ",".join(cluster.broker_addresses), tmp_path / "history.jsonl")
    made.wait("served")
    yield made
    made.close()


def assert_history_valid(traffic: Traffic) -> None:
    """Stops the workload and checks that neither the group nor a late reader saw loss, duplicates or reordering."""
    history = traffic.end()
    verdict = check_history("log", history)
    print(verdict.summary)
    assert verdict.answer == "yes", verdict
    # The checker orders two sends only if the first was acknowledged before the second began. An idempotent producer
    # also guarantees the order of concurrent in-flight sends.
    for drain in (each for each in history.operations if each.f == "drain"):
        found = msgspec.convert(drain.output, list[tuple[int, str]])
        numbers = defaultdict(list)
        for _, message in found:
            producer, _, number = message.partition(".")
            numbers[producer].append(int(number))
        assert all(sent == sorted(sent) for sent in numbers.values())


def test_survives_leader_kill(cluster: OrreryCluster, traffic: Traffic) -> None:
    victim = leader(traffic)
    cluster.kill_processes(victim)
    assert traffic.wait("served") < UNSERVED_S_MAX
    cluster.command("start", victim)
    traffic.wait("settled")
    assert_history_valid(traffic)


def test_survives_kill_of_all_brokers(cluster: OrreryCluster, traffic: Traffic) -> None:
    cluster.kill_processes(*BROKERS)
    cluster.command("start", *BROKERS)
    assert traffic.wait("served") < UNSERVED_S_MAX
    traffic.wait("settled")
    assert_history_valid(traffic)


def test_survives_leader_pause(cluster: OrreryCluster, traffic: Traffic) -> None:
    pid = cluster.pid(leader(traffic))
    os.kill(pid, signal.SIGSTOP)
    try:
        assert traffic.wait("served") < UNSERVED_S_MAX
    finally:
        os.kill(pid, signal.SIGCONT)
    traffic.wait("settled")
    assert_history_valid(traffic)


def test_rolling_restart(cluster: OrreryCluster, traffic: Traffic) -> None:
    for broker in BROKERS:
        cluster.command("stop", broker)
        assert traffic.wait("served") < UNSERVED_S_MAX
        cluster.command("start", broker)
        traffic.wait("settled")
    assert_history_valid(traffic)


@pytest.mark.parametrize("loss", ["disk", pytest.param("connection", marks=pytest.mark.rotating)])
def test_lagging_broker_copies_missing_segments(cluster: OrreryCluster, traffic: Traffic, loss: str) -> None:
    """A broker that lost its disk or missed many writes catches up, then becomes the only up-to-date replica."""
    lacking, second, third = BROKERS
    folder = cluster.data_folder(lacking)
    cluster.command("stop", lacking)
    if loss == "disk":
        shutil.rmtree(folder)
    traffic.wait("much_written")
    cluster.command("start", lacking)
    traffic.wait("settled")
    cluster.kill_processes(second)
    assert traffic.wait("served") < UNSERVED_S_MAX
    cluster.kill_processes(third)
    cluster.command("start", second)
    assert traffic.wait("served") < UNSERVED_S_MAX
    assert leader(traffic) == lacking, "everything is read from what it has copied"
    assert_history_valid(traffic)
    cluster.command("start", third)
