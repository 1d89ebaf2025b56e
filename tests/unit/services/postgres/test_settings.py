"""The server's parameters, and the variables of `orrery env`."""

import json
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

from orrery.configuration.settings import parse_settings
from orrery.project.file import load_project
from plugin.client_variables import without_redirections
from plugin.local.environment import client_environment, client_variables_with_secrets
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from services.postgres.config import PostgresSection
from services.postgres.replication.roles import MemberStatus, replication_lag
from services.postgres.server.parameters import format_parameters, server_parameters


def test_a_parameter_can_contain_commas_and_quotes():
    parsed = parse_settings(["postgres.parameters=search_path=a,b,TimeZone=it's"])["postgres"]["postgres.parameters"]
    section = PostgresSection(parameters=tuple(parsed))
    assert format_parameters(section.parameter_values, "/data").endswith("search_path = 'a,b'\ntimezone = 'it''s'\n")
    assert server_parameters(section)["timezone"] == "it's"


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        (["log_line_prefix=%t: user=%u, db=%d,client_ip=%h "], {"log_line_prefix": "%t: user=%u, db=%d,client_ip=%h "}),
        (["app.labels=a=1,b=2", "datestyle=SQL, DMY"], {"app.labels": "a=1,b=2", "datestyle": "SQL, DMY"}),
        (["search_path=a,b,work_mem=8MB, jit=off"], {"search_path": "a,b", "work_mem": "8MB", "jit": "off"}),
    ],
)
def test_the_items_of_a_project_file_keep_their_commas(tmp_path, items, expected):
    settings = f'postgres.parameters = {json.dumps(items)}\npostgres.initdb_options = ["--locale=C, -k"]'
    (tmp_path / "orrery.toml").write_text(f'services = ["postgres"]\n[settings]\n{settings}')
    parsed = parse_settings(load_project(tmp_path / "orrery.toml").settings)["postgres"]
    assert PostgresSection(parameters=tuple(parsed["postgres.parameters"])).parameter_values == expected
    assert list(parsed["postgres.initdb_options"]) == ["--locale=C", "-k"]


@pytest.mark.parametrize(("text", "message"), [("work_mem", "name=value"), ("Port=1", "cannot set port")])
def test_invalid_parameters_are_rejected(text, message):
    with pytest.raises(ValueError, match=message):
        PostgresSection(parameters=(text,))


@pytest.mark.parametrize("option", ["--waldir=/wal", "-X/wal", "--pgdata=/data"])
def test_initdb_cannot_use_other_directories(option):
    with pytest.raises(ValueError, match="all files are in the node's directory"):
        PostgresSection(initdb_options=("--wal-segsize=32", option))
    assert PostgresSection(initdb_options=("--wal-segsize=32",))


@pytest.mark.parametrize(
    "text",
    [
        *("max_connections=24", "max_wal_senders=0", "wal_level=minimal", "synchronous_standby_names=a"),
        *("wal_keep_size=0", "wal_keep_size=15MB", "cluster_name=a", "track_commit_timestamp=t", "restore_command=a"),
    ],
)
def test_values_that_patroni_would_replace_are_rejected(text):
    members = ("a=127.0.0.1:1", "b=127.0.0.1:2")
    assert PostgresSection(parameters=(text,), members=members[:1])
    valid = "max_connections=25", "wal_level=replica", "wal_keep_size=1GB", "recovery_prefetch=on", "jit=f"
    assert PostgresSection(parameters=valid, members=members)
    with pytest.raises(ValueError, match="with several members"):
        PostgresSection(parameters=(text,), members=members)


def test_several_members_cannot_get_parameters_from_initdb():
    assert PostgresSection(initdb_options=("--set=max_connections=150",))
    with pytest.raises(ValueError, match="instead of --set"):
        PostgresSection(initdb_options=("--set=max_connections=150",), members=("a=127.0.0.1:1", "b=127.0.0.1:2"))


@pytest.mark.parametrize("setting", ["user", "database"])
def test_the_length_of_a_name_is_counted_in_bytes(setting):
    assert PostgresSection(**{setting: 31 * "é" + "e"})
    with pytest.raises(ValueError, match="at most 63 bytes"):
        PostgresSection(**{setting: 32 * "é"})


def test_urls_quote_the_login_and_use_the_standard_port(tmp_path):
    password = "p@ss/w:rd %+&#é"
    settings = {"postgres": {"postgres.user": "a b", "postgres.password": password, "postgres.database": "x/y"}}
    state = ClusterState("127.0.0.1", 30000, "small", "", {"postgres-1": NodeState("postgres")}, "", settings, ports={})
    directory = ClusterDirectory(str(tmp_path))
    found = client_variables_with_secrets(directory, state)
    url = urlsplit(found["DATABASE_URL"])
    assert [unquote(part) for part in (url.username, url.password, url.path)] == ["a b", password, "/x/y"]
    assert (url.port, urlsplit(found["DATABASE_REPLICA_URL"]).port) == (5432, 30824)
    libpq = [found[f"PG{name}"] for name in ("HOST", "PORT", "USER", "PASSWORD", "DATABASE")]
    assert libpq == ["127.0.0.1", "5432", "a b", password, "x/y"]
    assert parse_qs(found["JDBC_DATABASE_URL"].partition("?")[2]) == {"user": ["a b"], "password": [password]}
    assert client_environment(directory, state)["DATABASE_URL"] == "postgresql://127.0.0.1:5432"


def test_inherited_variables_are_removed_only_if_the_cluster_has_the_service():
    inherited = dict.fromkeys(("DATABASE_URL", "PGHOSTADDR", "PGSERVICE", "PGSSLMODE", "PGTZ"), "x")
    assert without_redirections(inherited, ["cache"]) == inherited
    assert without_redirections(inherited, ["postgres"]) == {"PGTZ": "x"}


def test_lag_is_known_only_with_a_primary():
    members = {"b": MemberStatus("running", "replica", xlog={"replayed_location": 70}), "c": MemberStatus()}
    assert replication_lag(members) == {}
    members["a"] = MemberStatus("running", "primary", is_leader=True, xlog={"location": 100})
    assert replication_lag(members) == {"b": 30}
