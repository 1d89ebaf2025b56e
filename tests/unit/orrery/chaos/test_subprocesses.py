"""The `orrery` subprocesses of a chaos run that starts in an application's directory."""

import pytest

from orrery.chaos import backup, plan
from plugin.local.state import ClusterDirectory


@pytest.fixture(params=["plugin", "services"])
def directory(request, tmp_path, monkeypatch) -> ClusterDirectory:
    """A cluster directory. The working directory has a module with the name of one of Orrery's layers."""
    (tmp_path / f"{request.param}.py").write_text("raise SystemExit('imported a module of the application')")
    monkeypatch.chdir(tmp_path)
    return ClusterDirectory(str(tmp_path / "cluster"))


def test_faults_do_not_import_modules_of_the_application(directory):
    plan.run_orrery(directory, "start", "--help")


async def test_backups_do_not_import_modules_of_the_application(directory):
    await backup._run_orrery(directory, "down", "--help")
