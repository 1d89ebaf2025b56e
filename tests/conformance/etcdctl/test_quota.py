"""A store that exceeds its quota gives the same output as etcd, and recovers with the same commands."""

from pathlib import Path

import pytest

from tests.conformance.clusters import EtcdCluster, OrreryCluster, etcd_skip_reason, orrery_skip_reason
from tests.conformance.etcdctl.runner import ScriptRunner, closing, differences
from tests.conformance.etcdctl.script import Step

QUOTA = "1000000"
NOTHING = "^$"
STEPS = [
    # The first rejected put depends on the engine's space overhead.
    Step(name="the store is filled", wait=f"put fill {'x' * 100_000}", until=NOTHING),
    Step(name="there is an alarm", run="alarm list", mask=["status"]),
    # In Orrery, each member checks its quota independently, at slightly different times.
    Step(name="disarming lists the cleared alarms", wait="alarm disarm", until="NOSPACE"),
    Step(name="disarming makes no room", run="put a 1", mask=["attempt"]),
    Step(name="so the alarm is there again", run="alarm list", mask=["status"]),
    Step(name="nothing is put by a transaction", run="txn", stdin="\nput a 1\n\n\n", mask=["attempt"]),
    Step(name="no lease is granted", run="lease grant 60", mask=["attempt"]),
    Step(name="reads continue", run="get --prefix '' --keys-only"),
    Step(name="deletions continue", run="del fill"),
    Step(name="the past goes", run="compact 4 --physical"),
    Step(name="its space is given back", run="defrag"),
    # In Orrery, the alarm has already cleared automatically.
    Step(name="the alarm is disarmed", wait="alarm disarm", until=NOTHING),
    Step(name="there is no alarm", run="alarm list"),
    Step(name="there is room", run="put a 1"),
]

pytestmark = [pytest.mark.rotating, pytest.mark.usefixtures("etcdctl"), pytest.mark.timeout(240)]


def test_quota_alarm_and_recovery_match_etcd(tmp_path: Path) -> None:
    if reason := etcd_skip_reason() or orrery_skip_reason():
        pytest.skip(reason)
    with closing(EtcdCluster(tmp_path / "etcd", "--quota-backend-bytes", QUOTA)) as cluster:
        expected = ScriptRunner(cluster).run(STEPS)
    options = ("--set", f"kv.quota_backend_bytes={QUOTA}")
    with closing(OrreryCluster(tmp_path / "orrery", options=options)) as cluster:
        found = differences(expected, ScriptRunner(cluster).run(STEPS))
    assert "NOSPACE" in expected["there is an alarm"].stdout
    assert not found, "\n".join(found.values())
