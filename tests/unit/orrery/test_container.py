"""The configuration of `orrery container`. tests/compose/test_container.py runs it."""

from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from orrery.container import command, configuration
from orrery.container.configuration import DEFAULT_SERVICES, container_project
from orrery.main import main
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    monkeypatch.setattr(configuration, "MOUNTED_PROJECT", tmp_path / "orrery.toml")
    monkeypatch.setattr(configuration, "INIT_FOLDERS", (tmp_path / "old.d", tmp_path / "init" / "ready.d"))


@pytest.mark.parametrize(
    ("variables", "services"),
    [
        ({"SERVICES": ""}, list(DEFAULT_SERVICES)),
        ({"SERVICES": "S3:4572, sqs dynamodbstreams,kms"}, ["objects", "broker", "documents"]),
        ({"SERVICES": "sesv2"}, ["notifications"]),
        ({"SERVICES": "s3", "ORRERY_SERVICES": "redis,kv"}, ["cache", "kv"]),
    ],
)
def test_variables_choose_the_services(variables, services, capsys):
    project = container_project(variables)
    assert (project.services, project.dev, project.ports, project.init) == (services, None, {}, [])
    assert ("does not have kms" in capsys.readouterr().err) == ("kms" in variables["SERVICES"])


@pytest.mark.parametrize("name", ["SERVICES", "ORRERY_SERVICES"])
def test_a_list_without_known_services_is_an_error(name):
    with pytest.raises(OperatorError, match=f"^{name}: .*lambda"):
        container_project({name: "lambda"})


def test_a_mounted_file_is_combined_with_the_init_folders(tmp_path):
    (tmp_path / "old.d").mkdir()
    (tmp_path / "init" / "ready.d").mkdir(parents=True)
    (tmp_path / "orrery.toml").write_text(
        'services = ["s3"]\ndev = false\nports = { s3 = 9001 }\n[create]\ninit = ["init"]\n[env]\nAWS_REGION = "a"'
    )
    project = container_project({"DEFAULT_REGION": "b"})
    assert (project.services, project.dev, project.ports) == (["objects"], False, {"s3": [9001]})
    assert project.init == ["init", str(tmp_path / "old.d")]
    assert project.env == {"AWS_REGION": "b", "AWS_DEFAULT_REGION": "b"}
    assert container_project({}).env == {"AWS_REGION": "a"}


def test_nothing_starts_without_insecure(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("orrery.container.command._start", pytest.fail)
    assert main(["container", "--data-dir", str(tmp_path)]) == 2
    assert "Add --insecure" in capsys.readouterr().err


def test_variables_that_ask_for_authentication_are_not_ignored_silently(capsys):
    with pytest.raises(OperatorError, match="ORRERY_DEV__ENABLED applies only to `orrery serve`"):
        container_project({"ORRERY_DEV__ENABLED": "false"})
    container_project(
        {"ORRERY_LOG__LEVEL": "debug", "ORRERY_ADMIN__LISTEN": "0.0.0.0:2381", "REDIS_PASSWORD": "secret"}
    )
    assert "REDIS_PASSWORD is ignored" in capsys.readouterr().err


@pytest.mark.parametrize(("is_new", "expected"), [(True, True), (False, None)])
def test_only_a_new_cluster_gets_development_mode_by_default(is_new, expected, tmp_path):
    supervisor = Mock(directory=ClusterDirectory(str(tmp_path / "data")))
    supervisor.is_running_or_has_data.return_value = not is_new
    supervisor.can_move_ports.return_value = False
    supervisor.prepare_state.side_effect = OperatorError("stopped here")
    with pytest.raises(OperatorError, match="stopped here"):
        command._start(supervisor, container_project({}), ExitStack())
    assert supervisor.prepare_state.call_args.kwargs["dev"] is expected


def test_the_main_process_ends_quietly_after_a_reset(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "WATCH_S", 0.0)
    monkeypatch.setattr(command.os, "waitpid", lambda *_: (0, 0))
    monkeypatch.setattr(command.signal, "signal", lambda *_: None)
    supervisor = Mock(directory=ClusterDirectory(str(tmp_path / "removed")))
    command._watch(supervisor, lambda: None)
    command._stop(supervisor, Mock(**{"read.return_value": []}))
    supervisor.stop.assert_not_called()


def test_an_image_without_postgresql_names_the_build_argument(monkeypatch):
    monkeypatch.setattr("services.postgres.server.installation._inspect", lambda _: None)
    with pytest.raises(OperatorError, match="no server for postgres; build it with `--build-arg WITH=postgres`"):
        command._start(Mock(), container_project({"ORRERY_SERVICES": "redis,postgresql"}), ExitStack())


@pytest.mark.parametrize("text", ["http", "65536", "-1"])
def test_an_invalid_console_port_is_an_error(text):
    with pytest.raises(OperatorError, match="ORRERY_CONSOLE_PORT must be a port number"):
        configuration.console_port({"ORRERY_CONSOLE_PORT": text})
