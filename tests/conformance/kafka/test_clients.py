"""Kafka clients in several languages work unmodified with Orrery's brokers.

Method: each client's session runs the scenarios of `scenarios.py` against a real cluster. Clients whose toolchain is
not installed are skipped.
"""

import shutil
from pathlib import Path

import pytest

from tests.conformance.clients import (
    BUILD_DIR,
    BUILD_S_MAX,
    JAVA,
    build_or_skip,
    clients_skip_reason,
    python_session,
    run_session,
)
from tests.conformance.clusters import OrreryCluster
from tests.conformance.kafka.scenarios import SCENARIOS

HERE = Path(__file__).parent
IN_PYTHON = {"aiokafka": "aiokafka_session", "kafka-python": "kafka_python_session", "confluent": "confluent_session"}

pytestmark = pytest.mark.timeout(BUILD_S_MAX + 120)


def session(client: str) -> list[str]:
    """Returns the command that runs a client's session. Skips the test if the client is unavailable."""
    if client == "franz-go":
        build_or_skip("go", "build", "-o", str(BUILD_DIR / client), ".", folder=HERE / "go")
        return [str(BUILD_DIR / client)]
    if client == "kafkajs":
        shutil.copytree(HERE / "js", BUILD_DIR / client, dirs_exist_ok=True)
        build_or_skip("npm", "ci", "--no-audit", "--no-fund", folder=BUILD_DIR / client)
        return ["node", str(BUILD_DIR / client / "session.js")]
    if client == "java":
        libraries, wanted = BUILD_DIR / "java", HERE / "java" / "pom.xml"
        # Maven takes longer than the session, even when everything is up to date.
        if not libraries.exists() or libraries.stat().st_mtime < wanted.stat().st_mtime:
            copying = ("dependency:copy-dependencies", f"-DoutputDirectory={libraries}")
            build_or_skip("mvn", "-q", "-B", *copying, folder=wanted.parent)
            libraries.touch()
        return [*JAVA, "-cp", f"{libraries}/*", str(HERE / "java" / "Session.java")]
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return python_session(f"tests.conformance.kafka.{IN_PYTHON[client]}")


@pytest.fixture(scope="module", params=[*IN_PYTHON, "kafkajs", "franz-go", "java"])
def results(request: pytest.FixtureRequest, brokers: OrreryCluster) -> dict[str, str]:
    return run_session(session(request.param), ",".join(brokers.broker_addresses))


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_client(scenario: str, results: dict[str, str]) -> None:
    assert results[scenario] == "ok"
