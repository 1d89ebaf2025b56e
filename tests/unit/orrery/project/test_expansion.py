"""`${NAME}` and `env_file` in a project file."""

import os

import pytest

from orrery.project.file import parse_project
from orrery.project.options import check_project
from plugin.errors import OperatorError
from tests.unit.orrery.project.decisions import decide


def test_the_shell_precedes_env_file_which_precedes_dotenv(tmp_path):
    (tmp_path / ".env").write_text("BUCKET=photos\nPASSWORD=dotenv\nPORT=1\n")
    (tmp_path / "app.env").write_text("PASSWORD=listed\nPORT=2\n")
    text = """
        env_file = ["app.env"]
        ports = { redis = "${PORT}", s3 = "${S3_PORT:-9001}" }
        create = { buckets = ["${BUCKET}"], commands = ["echo ${BUCKET}"] }
        settings = { "cache.password" = "${PASSWORD}$$x" }
    """
    project = parse_project(text, tmp_path / "orrery.toml", {"PORT": "6380"})
    assert project.ports == {"redis": [6380], "s3": [9001]}
    assert [resource.name for resource in project.resources.values()] == ["photos"]
    assert (project.commands, project.settings) == (["echo ${BUCKET}"], ["cache.password=listed$x"])


def test_a_file_without_env_file_keeps_the_meaning_that_it_had_in_release_0_5(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"A": "shell"})
    (tmp_path / ".env").write_text("LEVEL=dotenv\n")
    text = """
        settings = { "cache.password" = "${A}$${A}${B:-b}${C}$x" }
        env = { LOG_LEVEL = "${LEVEL:-info}" }
    """
    project = parse_project(text, tmp_path / "orrery.toml", os.environ)
    assert project.settings == ["cache.password=${A}$${A}${B:-b}${C}$x"]
    assert project.warnings == []
    assert decide(project, {}) == {"LOG_LEVEL": "info"}


def test_a_dollar_sign_without_an_escape_is_rejected_with_its_line(tmp_path):
    with pytest.raises(OperatorError, match=r"line 2: write .* \$\$ for a dollar sign"):
        parse_project('env_file = []\nsettings = { "cache.password" = "a$b" }', tmp_path / "orrery.toml", {})


def test_a_missing_variable_or_file_gets_a_warning_with_its_line(tmp_path, capsys):
    text = 'env_file = ["app.env"]\n[settings]\n"cache.password" = "${PASSWORD}"'
    check_project(parse_project(text, tmp_path / "orrery.toml", {}))
    warnings = capsys.readouterr().err
    assert "line 1: the file app.env does not exist" in warnings
    assert "line 3: PASSWORD is not set" in warnings


def test_an_invalid_env_file_is_rejected_with_its_line(tmp_path):
    (tmp_path / "app.env").write_text("A='two\nlines'\nB=\"open\n")
    with pytest.raises(OperatorError, match=r"app\.env, line 3: the value of B has no closing quote"):
        parse_project('env_file = ["app.env"]', tmp_path / "orrery.toml", {})


def test_the_application_gets_its_env_file_without_variables_that_redirect_clients(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"LEVEL": "shell"})
    (tmp_path / ".env").write_text("ONLY_FOR_REFERENCES=a\n")
    (tmp_path / "app.env").write_text("KEY=b\nLEVEL=file\nAWS_PROFILE=real\nREDIS_URL=c\nREDIS_PASSWORD=d\nDB=e\n")
    text = 'env_file = ["app.env"]\nunset = ["DB"]\n[env]\nBOTH = "${ONLY_FOR_REFERENCES}${REDIS_PASSWORD}"'
    project = parse_project(text, tmp_path / "orrery.toml", os.environ)
    variables = decide(project, {"REDIS_URL": "own"}, ["cache", "objects"])
    assert variables == {"KEY": "b", "REDIS_URL": "own", "BOTH": "ad"}
