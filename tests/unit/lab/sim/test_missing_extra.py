from dataclasses import replace

import pytest

from cluster.deployment.catalog import SERVICES
from lab.sim import command


@pytest.mark.parametrize(
    "arguments", [{"action": "run", "scenario": "telemetry"}, {"action": "safeguards", "without": "block_fencing"}]
)
def test_a_scenario_without_its_extra_prints_the_install_command(arguments, monkeypatch, capsys):
    monkeypatch.setitem(SERVICES, "telemetry", replace(SERVICES["telemetry"], extra_modules=("absent_module",)))
    assert command.run(**arguments) == command.EXIT_USAGE
    assert 'pip install ".[telemetry]"' in capsys.readouterr().err
