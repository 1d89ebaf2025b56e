"""Deleting a line of the project file ends its effect at the next `orrery up`."""

import json
import os
import tomllib

import pytest

from orrery.configuration.settings import may_delete_data
from orrery.project.binding import RECORD_FILE
from tests.unit.free_ports import free_port

DEBUG = '[settings]\n"kv.log.level" = "debug"\n'


@pytest.fixture
def edit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda text: (tmp_path / "orrery.toml").write_text(f'profile = "small"\n{text}')


def config(cluster):
    return tomllib.loads(cluster.directory.config_path("kv-1").read_text())


def as_release_0_6(cluster, *, is_edited):
    """Rewrites the record in the format of release 0.6, which does not list what the file gave."""
    path = cluster.directory.root / "config" / RECORD_FILE
    file = json.loads(path.read_text())["file"]
    path.write_text(json.dumps({"file": file, "seeded": None}))
    if is_edited:
        os.utime(path, (0, 0))


def test_a_running_cluster_loses_the_files_setting_and_keeps_the_users(cluster, edit):
    edit(DEBUG + '"kv.engine" = "lsm"')
    assert cluster.up("--set", "kv.quota_backend_bytes=4096") == 0
    edit("")
    assert cluster.up("--set", "kv.engine=lsm") == 0
    assert config(cluster)["log"]["level"] == "info"
    pid = cluster.pid("kv-1")
    assert cluster.up() == 0
    assert cluster.pid("kv-1") == pid
    assert cluster.directory.require_state().settings == {"kv": {"kv.quota_backend_bytes": 4096, "kv.engine": "lsm"}}


def test_the_files_options_end_after_a_stop_and_the_users_stay(cluster, edit, capsys, monkeypatch):
    monkeypatch.setattr("orrery.supervision.supervisor.require_standard_ports_held", lambda *_: None)
    edit(f"dev = true\nports = {{ etcd = {free_port()} }}")
    assert cluster.up() == 0
    edit("")
    assert cluster.up() == 1
    assert "run `orrery down` first" in capsys.readouterr().err
    assert cluster.run("down") == cluster.up() == 0
    state = cluster.directory.require_state()
    assert (state.dev, state.ports) == (False, None)
    assert cluster.run("down") == cluster.up("--dev") == cluster.up() == 0
    assert cluster.directory.require_state().dev


def test_a_second_checkout_stays_off_the_files_ports(cluster, edit):
    edit(f"ports = {{ etcd = {free_port()} }}")
    assert cluster.up("--ports", "auto") == cluster.up() == cluster.run("down") == cluster.up() == 0
    assert cluster.directory.require_state().ports is None


def test_removed_root_keys_are_replaced(cluster, edit):
    edit('[settings]\n"aws.root_access_key" = "minio"\n"aws.root_secret_key" = "minio123"')
    assert cluster.up("--services", "s3") == cluster.run("down") == 0
    edit("")
    assert cluster.up("--services", "s3") == 0
    assert cluster.directory.require_state().settings["aws"]["aws.root_access_key"] == "orrery"
    assert "minio123" not in (cluster.directory.secrets / "objects.root_secret_key").read_text()


@pytest.mark.parametrize(
    ("hours", "code"), [pytest.param(1000, 2, id="default is shorter"), pytest.param(1, 0, id="default is longer")]
)
def test_a_default_that_deletes_data_must_be_named(cluster, edit, capsys, hours, code):
    edit(f'[settings]\n"broker.offsets_retention_hours" = {hours}')
    assert cluster.up("--services", "kafka") == 0
    (cluster.directory.data_path("broker-1") / "identity.json").touch()
    edit("")
    assert cluster.up("--services", "kafka") == code
    assert ("is '1000', and its default is '168'" in capsys.readouterr().err) == bool(code)
    assert cluster.up("--set", "broker.offsets_retention_hours=168") == cluster.up() == 0


def test_a_cluster_of_release_0_6_keeps_its_options_if_the_file_is_unchanged(cluster, edit):
    edit(DEBUG)
    assert cluster.up("--dev", "--set", "kv.engine=lsm") == 0
    as_release_0_6(cluster, is_edited=False)
    assert cluster.up() == 0
    edit("")
    assert cluster.up() == 0
    state = cluster.directory.require_state()
    assert (state.dev, state.settings) == (True, {"kv": {"kv.engine": "lsm"}})


def test_a_cluster_of_release_0_6_asks_about_settings_of_unknown_origin(cluster, edit, capsys):
    edit(f"dev = true\n{DEBUG}")
    assert cluster.up() == cluster.run("down") == 0
    edit("")
    as_release_0_6(cluster, is_edited=True)
    assert cluster.up() == 2
    assert "kv.log.level is 'debug', and its default is 'info'" in capsys.readouterr().err
    assert cluster.up("--set", "kv.log.level=info") == cluster.up() == 0
    assert not cluster.directory.require_state().dev


def test_a_running_cluster_gains_and_loses_shared_regions(cluster, edit):
    def has_shared_regions():
        broker = tomllib.loads(cluster.directory.config_path("broker-1").read_text())
        return broker["aws"].get("shared_regions", False)

    edit("")
    assert cluster.up("--services", "sqs") == 0
    edit('[settings]\n"aws.shared_regions" = true')
    assert cluster.up("--services", "sqs") == 0
    assert has_shared_regions()
    edit("")
    assert cluster.up("--services", "sqs") == 0
    assert not has_shared_regions()


def test_a_retention_setting_of_a_spec_may_delete_data_only_if_its_default_is_lower():
    assert may_delete_data("notifications", "mail.messages_max", 20_000)
    assert not may_delete_data("notifications", "mail.messages_max", 100)
