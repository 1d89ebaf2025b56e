"""The interfaces of the clock, and its offset across resets."""

import json
import time
from datetime import timedelta

import pytest

from orrery.main import main
from orrery.testing import Cluster, ClusterError
from tests.conformance.clock.apis import Apis, Queue, request
from tests.unit.free_ports import AUTO_PORT_RANGE


@pytest.fixture(autouse=True)
def port_range(monkeypatch):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)


def test_the_command_the_fixture_and_the_api_move_one_clock(capsys):
    with Cluster(["cache"]) as cluster:
        apis = Apis(cluster.env)
        assert main(["clock", "advance", "1d15m", "--data-dir", cluster.data_dir]) == 0
        assert "1d15m0s ahead" in capsys.readouterr().out
        assert main(["status", "--data-dir", cluster.data_dir]) == 0
        assert "clock is 1d15m0s ahead" in capsys.readouterr().out
        cluster.advance_clock(timedelta(seconds=60))
        assert apis.clock({"advance": "30s"}).status == 200
        assert apis.clock({"advance": 10}).json()["offset_s"] == 87_400
        for invalid in ("-1s", -1, "15", "soon", "", "40000d", 1e300, None):
            assert apis.clock({"advance": invalid}).status == 400, invalid
        assert request("POST", f"{cluster.env['ORRERY_FAULTS_URL']}/clock", {"advance": 1}, "wrong").status == 403
        with pytest.raises(ClusterError, match="cannot go back"):
            cluster.advance_clock(-1)
        assert main(["clock", "show", "--json", "--data-dir", cluster.data_dir]) == 0
        reading = json.loads(capsys.readouterr().out)
        assert reading["offset_s"] == 87_400
        assert reading["now"] == pytest.approx(time.time() + 87_400, abs=600)


def test_the_command_names_what_has_not_followed_the_clock(capsys):
    with Cluster(["scheduler", "telemetry"]) as cluster:
        apis = Apis(cluster.env)
        apis.schedule("often", "rate(1 minute)", Queue(apis, "jobs").arn)
        assert main(["clock", "advance", "3h", "--data-dir", cluster.data_dir]) == 0
        output = capsys.readouterr().out
        assert "smaller steps: schedule often." in output
        assert "The time of telemetry did not move" in output


def test_a_reset_returns_to_real_time_unless_it_keeps_data():
    with Cluster(["kv", "cache"]) as cluster:
        apis = Apis(cluster.env)
        for _ in range(2):
            cluster.advance_clock("1h")
            assert apis.offset_s() == 3600
            cluster.reset()
        cluster.advance_clock("1h")
        cluster.reset(keep=["cache"])
        assert apis.offset_s() == 3600
        cluster.reset(keep=["kv"])
        assert apis.offset_s() == 3600
        cluster.reset()
        assert apis.offset_s() == 0


def test_a_cluster_of_several_processes_refuses():
    with Cluster(["cache"], profile="standard") as cluster:
        with pytest.raises(ClusterError, match="--profile small"):
            cluster.advance_clock("1s")
        response = Apis(cluster.env).clock({"advance": "1s", "yes": True})
        assert response.status == 409
        assert b"--profile small" in response.data
