"""Kafka clients in several languages work unmodified with Orrery's brokers.

Method: each client's session runs the scenarios of `scenarios.py` against a real cluster. Clients whose toolchain is
not installed are skipped.
"""

from pathlib import Path

import pytest

from tests.conformance.clients import (
    BUILD_S_MAX,
    JAVA,
    clients_skip_reason,
    go_session,
    java_class_path,
    node_session,
    python_session,
    run_session,
)
from tests.conformance.clusters import OrreryCluster
from tests.conformance.kafka.scenarios import SCENARIOS

HERE = Path(__file__).parent
IN_PYTHON = {"aiokafka": "aiokafka_session", "kafka-python": "kafka_python_session", "confluent": "confluent_session"}
ROTATING = [pytest.param(name, marks=pytest.mark.rotating(name)) for name in ("kafkajs", "franz-go", "java")]

pytestmark = pytest.mark.timeout(BUILD_S_MAX + 120)


def session(client: str) -> list[str]:
    """Returns the command that runs a client's session. Skips the test if the client is unavailable."""
    if client == "franz-go":
        return go_session(client, HERE / "go")
    if client == "kafkajs":
        return node_session(client, HERE / "js")
    if client == "java":
        return [*JAVA, "-cp", java_class_path(client, HERE / "java"), str(HERE / "java" / "Session.java")]
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return python_session(f"tests.conformance.kafka.{IN_PYTHON[client]}")


@pytest.fixture(scope="module", params=[*IN_PYTHON, *ROTATING])
def results(request: pytest.FixtureRequest, brokers: OrreryCluster) -> dict[str, str]:
    return run_session(session(request.param), ",".join(brokers.broker_addresses))


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_client(scenario: str, results: dict[str, str]) -> None:
    assert results[scenario] == "ok"
