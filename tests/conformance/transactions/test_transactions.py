"""Transactions work as in Kafka with confluent-kafka (librdkafka) and aiokafka.

Goal: exactly-once semantics when a client or its transaction coordinator fails. Method: `session.py` and `ordeal.py`
run in the third-party client environment against a real cluster. The first runs checks and prints their results. During
the second, brokers are killed and restarted one at a time.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

ROOT = Path(__file__).resolve().parents[3]
PYTHON = ROOT / "build" / "clients" / "bin" / "python"
HERE = Path(__file__).parent
CHECKS = [
    line.split("def ")[1].split("(")[0]
    for line in (HERE / "session.py").read_text().splitlines()
    if line.startswith("def check_")
]
BETWEEN_KILLS_S = 4.0

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    if not PYTHON.exists():
        pytest.skip(f"confluent-kafka not found in {PYTHON.parent.parent.relative_to(ROOT)}: make clients")
    cluster = OrreryCluster(tmp_path_factory.mktemp("brokers"), services="broker")
    yield cluster
    cluster.close()


def start(program: str, brokers: OrreryCluster) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [str(PYTHON), str(HERE / program), ",".join(brokers.broker_addresses)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.fixture(scope="module")
def results(brokers: OrreryCluster) -> dict[str, str]:
    with start("session.py", brokers) as session:
        output, errors = session.communicate(timeout=200)
    assert session.returncode == 0, errors
    found: dict[str, str] = json.loads(output)
    return found


@pytest.mark.parametrize("check", CHECKS)
def test_clients(check: str, results: dict[str, str]) -> None:
    assert results[check] == "ok"


@pytest.mark.rotating
def test_transactions_stay_atomic_under_broker_kills(brokers: OrreryCluster) -> None:
    with start("ordeal.py", brokers) as workload:
        for node in ("broker-1", "broker-2", "broker-3"):
            time.sleep(BETWEEN_KILLS_S)
            brokers.kill_processes(node)
            time.sleep(BETWEEN_KILLS_S)
            brokers.command("start", node)
        output, errors = workload.communicate(timeout=150)
    assert workload.returncode == 0, errors
    found = json.loads(output)
    print(found["outcomes"])
    assert not found["wrong"]
    assert found["outcomes"]["True"] > 10
