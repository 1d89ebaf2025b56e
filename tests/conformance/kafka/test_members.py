"""Clients see only leader changes while brokers are added and removed."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.conformance.clients import ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

pytestmark = [pytest.mark.rotating, pytest.mark.timeout(300)]


def test_clients_survive_adding_and_removing_brokers(tmp_path: Path) -> None:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path / "brokers", services="broker")
    command = [*python_session("tests.conformance.kafka.members_session"), ",".join(cluster.broker_addresses)]
    session = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(question: str = "") -> object:
        assert session.stdin is not None
        assert session.stdout is not None
        if question:
            print(question, file=session.stdin, flush=True)
        return json.loads(session.stdout.readline())

    try:
        assert ask() == "ready"
        cluster.command("add", "broker")
        assert ask("brokers") == [1, 2, 3, 4]
        assert ask("move 4,3,1") == [4, 3, 1]
        cluster.command("remove", "broker-2")
        assert ask("brokers") == [1, 3, 4]
        assert ask("end") == {"failed": [], "lost": 0, "twice": 0, "written": True}
    finally:
        session.kill()
        session.communicate()
        cluster.close()
