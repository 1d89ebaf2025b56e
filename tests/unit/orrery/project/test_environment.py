"""The rewriting of variables by their values."""

import os
import random

import pytest

from orrery.project.file import parse_project
from plugin.errors import OperatorError
from tests.unit.orrery.project.decisions import decide

FILE = 'services = ["redis", "postgres"]\nports = "standard"'
SERVICES = ("cache", "postgres")
CLUSTER = {"ORRERY_HOST": "127.0.0.1", "ORRERY_REDIS_PORT": "7220"}


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    return parse_project(FILE, tmp_path / "orrery.toml")


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("QUEUE", "redis://:pw@localhost:6379/2?a=1", "redis://:pw@127.0.0.1:7220/2?a=1"),
        ("QUEUE", "redis://localhost/2", "redis://127.0.0.1:7220/2"),
        ("QUEUE", "[::1]:6379,cache.example:6379", "127.0.0.1:7220,cache.example:6379"),
        ("QUEUE", "Host=localhost;Port=6379", "Host=localhost;Port=7220"),
        ("QUEUE", ":6379", ":7220"),
        ("QUEUE", ":8080", None),
        ("QUEUE", "cache+redis://localhost/2", "cache+redis://127.0.0.1:7220/2"),
        ("QUEUE_PORT", "6379", "7220"),
        ("QUEUE", "mysql://localhost:3306/shop", None),
        ("QUEUE", "redis://notlocalhost:6379", None),
        ("EXPORT_LIMIT", "6379", None),
        ("PORT", "6379", None),
    ],
)
def test_only_the_address_of_a_replaced_server_changes(project, name, value, expected):
    os.environ[name] = value
    assert decide(project, {}, SERVICES).get(name) == expected


def test_the_port_of_another_host_stays(project):
    os.environ.update(QUEUE_HOST="cache.example", QUEUE_PORT="6379")
    assert decide(project, {}, SERVICES) == {}


@pytest.mark.parametrize("port_entry", ["", 'QUEUE_PORT = "6379"'])
def test_a_port_follows_a_host_that_env_leads_to_the_cluster(project, tmp_path, port_entry):
    (tmp_path / ".env").write_text("QUEUE_HOST=queue\nQUEUE_PORT=6379\n")
    project = parse_project(f'{FILE}\n[env]\n{port_entry}\nQUEUE_HOST = "${{ORRERY_HOST}}"', project.path)
    assert decide(project, CLUSTER, SERVICES)["QUEUE_PORT"] == "7220"


def test_the_local_development_file_wins(project, tmp_path):
    (tmp_path / ".env.local").write_text("QUEUE=redis://localhost:6379/1\n")
    (tmp_path / ".env.development.local").write_text("QUEUE=redis://localhost:6379/7\n")
    assert decide(project, {}, SERVICES)["QUEUE"] == "redis://127.0.0.1:7220/7"


def test_a_well_known_pair_in_a_dotenv_file_is_replaced(project, tmp_path):
    (tmp_path / ".env").write_text("REDIS_HOST=cache.example\nOTHER=1\n")
    assert decide(project, CLUSTER, SERVICES) == CLUSTER | {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": "7220"}


def test_an_address_of_a_missing_service_is_an_error(project):
    os.environ["DSN"] = "jdbc:postgresql://localhost/shop"
    with pytest.raises(OperatorError, match=r"DSN from the shell names port 5432 .* add postgres"):
        decide(project, {}, ["cache"])


def test_any_value_is_accepted(project):
    parts = ["redis://", "localhost", ":", "6379", "99999", "[", "::1]", "@", "/", "port=", "host=", " ", "\udcff", "="]
    generator = random.Random(1)
    for _ in range(200):
        value = "".join(generator.choices(parts, k=generator.randrange(8)))
        os.environ.update(A_PORT=value, _ORRERY_EXPORTED=value)
        changed = decide(project, {}, SERVICES).get("A_PORT")
        assert changed is None or "7220" in changed
