"""The state of a cluster whose first start failed before it wrote any data."""

from pathlib import Path

from orrery.supervision.supervisor import Supervisor
from plugin.local.state import ClusterDirectory


def test_ports_and_profile_are_kept_unless_others_are_given(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    supervisor = Supervisor(directory)
    directory.save(supervisor.prepare_state(["kv"], "127.0.0.1", 12000, "small"))
    state = supervisor.prepare_state(None, "127.0.0.1", None, None)
    assert (state.port_base, state.profile) == (12000, "small")
    state = supervisor.prepare_state(None, "127.0.0.1", 14000, "standard")
    assert (state.port_base, state.profile) == (14000, "standard")
