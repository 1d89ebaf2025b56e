import shlex
import sys

from orrery.cli.summary import format_summary
from orrery.monitoring.status import collect_status
from orrery.supervision.supervisor import Supervisor
from plugin.local.environment import client_environment
from plugin.local.state import ClusterDirectory


def test_suggested_commands_quote_their_paths(tmp_path, monkeypatch):
    directory = ClusterDirectory(str(tmp_path / "it's my cluster"))
    program = str(tmp_path / "my projects/orrery")
    directory.create()
    state = Supervisor(directory).prepare_state(["cache", "broker"], "127.0.0.1", None, None, secure=True)
    monkeypatch.setattr(sys, "argv", [program])
    summary = format_summary(directory, state, collect_status(directory, state), "", "The cluster is ready.")

    evaluation, *commands = [line.strip() for line in summary.partition("Try:\n")[2].splitlines()]
    commands.append(evaluation.removeprefix('eval "$(').removesuffix(')"'))
    words = {word for command in commands for word in shlex.split(command)}
    ca = str(directory.certificates / "ca.crt")
    assert {program, str(directory.root), ca, f"ssl.ca.location={ca}"} <= words


def test_the_addresses_are_those_that_clients_use(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    state = Supervisor(directory).prepare_state(["documents", "scheduler"], "127.0.0.1", None, None)
    summary = format_summary(directory, state, collect_status(directory, state), "", "The cluster is ready.")
    variables = client_environment(directory, state)
    rows = {line.split()[0]: line.split()[3:] for line in summary.splitlines()[3:6]}
    assert rows["documents"] == [variables["AWS_ENDPOINT_URL_DYNAMODB"]]
    assert rows["scheduler"] == [variables["AWS_ENDPOINT_URL_SCHEDULER"]]
    assert variables["AWS_ENDPOINT_URL_SQS"] in rows["broker"]
