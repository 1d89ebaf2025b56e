"""The search for PostgreSQL, and the commands that depend on it."""

import pytest

from cluster.deployment import catalog
from cluster.external.directory import DATA
from orrery.cli import doctor
from orrery.maintenance import members
from orrery.project.file import parse_project
from orrery.supervision import layout
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from services.postgres.server import installation
from services.postgres.server.installation import find_installation


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Hides the machine's installations, and returns a function that adds a fake one."""
    monkeypatch.setenv("PATH", str(tmp_path / "path"))
    monkeypatch.setenv("CONDA_PREFIX", str(tmp_path / "conda"))
    monkeypatch.setattr("sys.prefix", "")
    monkeypatch.setattr("sys.base_prefix", "")
    monkeypatch.setattr(installation, "USUAL_DIRECTORIES", (f"{tmp_path}/usual/*",))

    def add(name, version="", programs=("postgres", "initdb")):
        (directory := tmp_path / name).mkdir(parents=True)
        for program in programs:
            (directory / program).write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version} (Vendor 1.2)'\n")
            (directory / program).chmod(0o755)
        installation._inspect.cache_clear()
        return directory.resolve()

    return add


def write_data(directory, major):
    (directory / DATA).mkdir(parents=True)
    (directory / DATA / "PG_VERSION").write_text(f"{major}\n")
    return directory


def test_order_of_the_search(install):
    install("usual/9", "9.6.1")
    oldest = install("usual/14", "14.2")
    newest = install("usual/18", "18beta1")
    assert find_installation()[:2] == (newest, 18)
    assert install("conda/bin", "15.1") == find_installation().bin_dir
    assert install("path", "16.1") == find_installation().bin_dir
    assert find_installation(str(oldest)).version == "14.2"


def test_clients_and_old_servers_do_not_count(install):
    install("path", "16.1", ("psql", "pg_dump", "apt-get"))
    old = install("usual/13", "13.9")
    with pytest.raises(ValueError, match="sudo apt-get install postgresql"):
        find_installation()
    with pytest.raises(ValueError, match="version 14 or later"):
        find_installation(str(old))


def test_existing_data_selects_its_major_version(install, tmp_path):
    install("path", "17.0")
    matching = install("usual/15", "15.3")
    assert find_installation("", write_data(tmp_path / "a", 15)).bin_dir == matching
    with pytest.raises(ValueError, match=r"written by PostgreSQL 16, but .* has version 17.*pg_dumpall"):
        find_installation("", write_data(tmp_path / "b", 16))


def test_up_and_doctor_report_a_missing_installation(install, tmp_path):
    directory = ClusterDirectory(str(tmp_path / "cluster"))
    with pytest.raises(OperatorError, match="is not installed; run `conda install"):
        Supervisor(directory).prepare_state(["postgres"], None, None, "small")
    assert [finding.level for finding in doctor._check_installations(directory, None)] == ["warning"]
    install("path", "16.1")
    assert [finding.level for finding in doctor._check_installations(directory, None)] == ["ok"]


def test_all_leaves_the_service_out():
    assert set(catalog.SERVICES) - set(layout.parse_services("all")) == {"postgres"}
    assert "postgres" in layout.parse_services("all,postgres")
    assert "postgres" not in parse_project('services = ["all"]').services
    assert "postgres" in parse_project('services = ["all", "postgresql"]').services


def test_only_several_members_need_kv_and_the_extra(install, tmp_path, monkeypatch):
    install("path", "16.1")
    supervisor = Supervisor(ClusterDirectory(str(tmp_path / "cluster")))
    state = supervisor.prepare_state(["postgres"], None, None, "standard")
    assert state.services == ["kv", "postgres"]
    with pytest.raises(OperatorError, match="fixed number of members"):
        members._require_resizable(state, "postgres")
    monkeypatch.setattr(catalog, "_module_exists", lambda _: False)
    assert supervisor.prepare_state(["postgres"], None, None, "small").services == ["postgres"]
    with pytest.raises(OperatorError, match=r"needs patroni.*\[postgres\]"):
        supervisor.prepare_state(["postgres"], None, None, "standard")
