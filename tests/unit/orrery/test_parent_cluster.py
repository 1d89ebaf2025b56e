"""`orrery up` in a subdirectory of a cluster's directory."""

from pathlib import Path

import pytest

from orrery.main import main
from orrery.supervision import parent_cluster
from orrery.supervision.layout import PORT_BASE
from orrery.supervision.supervisor import Supervisor
from plugin.local.state import ClusterDirectory, ClusterState, NodeState


@pytest.fixture
def up(tmp_path, monkeypatch):
    """Returns a function that runs `orrery up`, and returns the directory and the port base that it would use."""
    parent = ClusterDirectory(str(tmp_path / "project/.orrery"))
    parent.create()
    parent.save(ClusterState("127.0.0.1", PORT_BASE, "standard", "token", {"objects-1": NodeState("objects")}))
    (tmp_path / "project/child").mkdir()
    monkeypatch.chdir(tmp_path / "project/child")
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    calls = []

    def record(directory, **options):
        calls.append((directory.root.parent.name, options["port_base"]))
        return 0

    def run(options, *, is_running):
        monkeypatch.setattr(Supervisor, "is_running", lambda *_: is_running)
        assert main(["up", *options.split()]) == 0
        return calls.pop()

    monkeypatch.setattr(parent_cluster, "up", record)
    return run


@pytest.mark.parametrize(
    "options",
    [
        "",
        "--services redis",
        f"--port-base {PORT_BASE} --profile standard --no-dev --ports auto",
        "--set objects.log.level=debug",
    ],
)
def test_compatible_options_use_the_parents_cluster(up, options):
    assert up(options, is_running=True)[0] == "project"


@pytest.mark.parametrize(
    "options",
    [
        "--port-base 27000",
        "--port-base auto",
        "--profile small",
        "--host 127.0.0.2",
        "--secure",
        "--set objects.shards=2",
    ],
)
@pytest.mark.parametrize("is_running", [False, True])
def test_a_contradicting_option_creates_a_cluster_in_the_subdirectory(up, options, is_running, capsys):
    assert up(options, is_running=is_running)[0] == Path.cwd().name
    assert f"because {options.split()[0]} does not match" in capsys.readouterr().err


@pytest.mark.parametrize("options", ["--users", "--dev", "--ports standard"])
def test_an_option_that_needs_a_restart_applies_only_to_a_stopped_parent(up, options):
    assert up(options, is_running=False)[0] == "project"
    assert up(options, is_running=True)[0] == "child"


def test_the_new_cluster_avoids_the_ports_of_a_running_parent(up):
    assert up("--profile small", is_running=True) == ("child", "auto")
    assert up("--profile small", is_running=False) == ("child", None)
