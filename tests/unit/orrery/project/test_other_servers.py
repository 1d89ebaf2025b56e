"""Only the addresses and the generated secrets of other servers are replaced in a variable."""

import pytest

from orrery.configuration.settings import parse_settings
from orrery.project.environment import Environment
from orrery.project.file import parse_project
from orrery.supervision.supervisor import Supervisor
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory

SECRET = "objects.root_secret_key"


def create_cluster(root, port_base, *settings):
    directory = ClusterDirectory(str(root))
    directory.create()
    supervisor = Supervisor(directory)
    state = supervisor.prepare_state(["objects"], "127.0.0.1", port_base, "small", settings=parse_settings(settings))
    supervisor.create_secrets(cluster_nodes(state)[0])
    directory.save(state)
    return directory, state


@pytest.fixture
def decide(tmp_path, monkeypatch):
    monkeypatch.setattr("orrery.project.other_servers.listed_directories", list)
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    project = parse_project('services = ["s3"]', tmp_path / "orrery.toml")
    directory, state = create_cluster(tmp_path / "own", 21000)
    return lambda: Environment(directory, state, project, {}).values


def test_a_chosen_secret_of_another_cluster_is_an_ordinary_word(decide, tmp_path, monkeypatch):
    create_cluster(tmp_path / ".orrery", 23000, "aws.root_secret_key=test")
    monkeypatch.setenv("RAILS_ENV", "test")
    assert "RAILS_ENV" not in decide()


def test_a_generated_secret_of_another_cluster_is_replaced(decide, tmp_path, monkeypatch):
    other, _ = create_cluster(tmp_path / ".orrery", 23000)
    monkeypatch.setenv("UPLOAD_KEY", (other.secrets / SECRET).read_text().strip())
    assert decide()["UPLOAD_KEY"] == (tmp_path / "own/secrets" / SECRET).read_text().strip()


@pytest.mark.parametrize(
    ("name", "is_port"),
    [("MINIO_PORT", True), ("DBPORT", True), ("MINIO_PORT_1", True), ("REPORT_TIMEOUT_MS", False)],
)
def test_a_number_is_a_port_only_under_such_a_name(decide, monkeypatch, name, is_port):
    monkeypatch.setenv(name, "9000")
    assert (name in decide()) == is_port


def test_a_rewritten_value_of_a_dotenv_file_keeps_its_dollar_signs(decide, tmp_path):
    (tmp_path / ".env").write_text("UPLOAD_URL=http://app:pa$word@localhost:9000/files\n")
    assert decide()["UPLOAD_URL"].startswith("http://app:pa$word@127.0.0.1:")
