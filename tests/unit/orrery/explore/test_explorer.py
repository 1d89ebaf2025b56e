"""Tests the result of an exploration whose cluster does not start."""

from orrery.explore import explorer
from orrery.explore.settings import Settings
from orrery.supervision.readiness import NodeFailed


def test_the_stop_reason_does_not_announce_a_log(monkeypatch):
    def fail(*_):
        raise NodeFailed("postgres-1", "postgres-1 was not ready", [])

    monkeypatch.setattr(explorer, "Job", fail)
    monkeypatch.setattr(explorer, "acquire_hosts_privilege", lambda: None)
    settings = Settings(command=(), cluster_options={}, kinds=frozenset(), budget_s=1, jobs=1, hang_after_s=1)
    exploration = explorer.Explorer(settings, lambda _: None).explore()
    assert exploration.stop_reason == "postgres-1 was not ready"
