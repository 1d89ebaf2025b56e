"""The parts of a project with PostgreSQL that need no server."""

import socket
from pathlib import Path

import pytest

from orrery.project.environment import require_defined_variables
from orrery.project.file import parse_project
from orrery.project.options import check_project
from orrery.project.overridden_tests import find_harmful_variables
from orrery.project.port_guard import reject_other_servers
from plugin.client_variables import without_redirections
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from services.postgres.operations.init_files import copy_init_files


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ('roles = ["pg_mine"]', "line 3: role 'pg_mine': PostgreSQL reserves this name"),
        (f'databases = [\n"a",\n"{"é" * 32}"]', "line 5: database .* a name has 1 to 63 bytes"),
        ('databases = [{ name = "a", extension = [] }]', "line 3: .* did you mean 'extensions'"),
        ('roles = [{ name = "a", password = 1 }]', "line 3: password of a role: Expected `str`"),
        ('databases = [{ name = "a", init = ["x.sql"] }]', "line 3: .* cannot read .*x.sql: No such file"),
        ('databases = [{ name = "a", init = [""] }]', "line 3: an element of init is empty"),
    ],
)
def test_an_invalid_entry_names_its_line(entry, message, tmp_path):
    with pytest.raises(OperatorError, match=message):
        check_project(parse_project(f'services = ["postgres"]\n[create]\n{entry}', tmp_path / "orrery.toml"))


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [("b.sql", b"PGDMP\0", "b.sql is not text"), ("b.sql.gz", b"plain", "b.sql.gz: not in gzip")],
)
def test_an_unreadable_file_fails_before_the_first_one_runs(name, content, message, tmp_path):
    (tmp_path / "a.sql").touch()
    (tmp_path / name).write_bytes(content)
    with pytest.raises(ValueError, match=message):
        next(copy_init_files([str(tmp_path)], tmp_path, {}, {}, tmp_path))


def test_a_suffix_in_capitals_is_reported_and_old_line_endings_are_converted(tmp_path, capsys):
    (tmp_path / "a.SQL").touch()
    (tmp_path / "b.sql").write_bytes(b"\\set x 1\rSELECT :x;\r")
    (step,) = copy_init_files([str(tmp_path)], tmp_path, {}, {}, tmp_path)
    assert (step.directory / "b.sql").read_bytes() == b"\\set x 1\nSELECT :x;\n"
    assert "a.SQL does not run" in capsys.readouterr().err


def test_a_script_does_not_reach_another_server_on_the_standard_port(tmp_path):
    script = 'psql -p "${DB_PORT:-5432}" --port=5432 "host=localhost port=5432" postgres://$PGHOST:5432/a'
    (tmp_path / "a.sh").write_text(f"{script} -c 'SELECT 5432'")
    (step,) = copy_init_files([str(tmp_path)], tmp_path, {"PGPORT": "7000"}, {}, tmp_path)
    assert (step.directory / "a.sh").read_text() == f"{script.replace('5432', '7000')} -c 'SELECT 5432'"


def test_a_project_without_the_service_keeps_the_variables_of_its_own_server(monkeypatch):
    inherited = {"DATABASE_URL": "postgres://db", "PGHOSTADDR": "127.0.0.2", "PGPASSWORD": "x", "PGP_KEY": "y"}
    assert without_redirections(inherited, ["cache"]) == inherited
    assert without_redirections(inherited, ["postgres"]) == {"PGP_KEY": "y"}
    monkeypatch.setenv("DATABASE_URL", "postgres://db")
    require_defined_variables(parse_project('services = ["all"]\n[env]\nroles = "${DATABASE_URL}"'))


def test_a_service_from_the_command_line_defines_its_variables(monkeypatch):
    monkeypatch.delenv("DATABASE_URL", raising=False)
    project = parse_project('[env]\nDSN = "${DATABASE_URL}"')
    with pytest.raises(OperatorError, match="add postgres to `services`"):
        check_project(project)
    check_project(project, ["postgres"])


def test_tests_do_not_start_while_another_server_has_the_port(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        text = f'services = ["postgres"]\nports = {{ postgres = {server.getsockname()[1]}, etcd = false }}'
        project = parse_project(text, tmp_path / "orrery.toml")
        state = ClusterState("127.0.0.1", 0, "small", "")
        with pytest.raises(OperatorError, match=r"the postgres port .* would reach that server"):
            reject_other_servers(project, ClusterDirectory(str(tmp_path / "temporary")), state)


RAILS = "default: &default\n  adapter: postgresql\ntest:\n  <<: *default\n\n  {}\nproduction:\n  url: other\n"
PHPUNIT = '<?xml version="1.0" encoding="UTF-8"?>\n<phpunit><php>{}</php></phpunit>'
VARIABLES = {
    "DATABASE_URL": "postgresql://user:secret@127.0.0.1:15432/shop?sslmode=disable",
    "DB_DATABASE": "shop",
    "DB_HOST": "127.0.0.1",
    "DB_PORT": "15432",
    "REDIS_URL": "redis://127.0.0.1:16379",
}


@pytest.mark.parametrize(
    ("name", "content", "variable"),
    [
        ("config/database.yml", RAILS.format("database: shop_test"), "DATABASE_URL"),
        ("backend/config/database.yml", RAILS.format("database: shop_test").replace("\n", "\r\n"), "DATABASE_URL"),
        ("config/database.yml", RAILS.format("url: <%= ENV['DATABASE_URL'] %>"), "DATABASE_URL"),
        ("config/database.yml", RAILS.format("url: <%= ENV['TEST_DATABASE_URL'] %>"), None),
        ("config/database.php", "'url' => env('DATABASE_URL'),", "DATABASE_URL"),
        ("phpunit.xml.dist", PHPUNIT.format('<env name="DB_DATABASE" value="testing"/>'), "DB_DATABASE"),
        ("phpunit.xml", PHPUNIT.format('<!-- <env name="DB_DATABASE" value="testing"/> -->'), None),
        (".test.env", "DATABASE_URL = sqlite://", "DATABASE_URL"),
        (".env.testing", "export DB_DATABASE='testing'", "DB_DATABASE"),
        (".env.test", "REDIS_URL=redis://localhost:6379/1", "REDIS_URL"),
        (".env.test", "REDIS_URL=redis://localhost:6380", "REDIS_URL"),
        (".env.test", "REDIS_URL=redis://localhost:6379/0\nDATABASE_URL=postgres://localhost/shop", None),
        (".env.test", "DATABASE_URL=postgres://localhost/shop?schema=test", "DATABASE_URL"),
        (".env.test", "DATABASE_URL=postgres://localhost/shop?schema=public\nDB_PORT=5432\nDB_DATABASE=", None),
        (".env.testing", "DB_PORT=5433", "DB_PORT"),
        ("apps/web/.env.test", "DB_DATABASE=testing", "DB_DATABASE"),
        (".env.test.example", "REDIS_URL=redis://localhost:6379/1", None),
        (".env.test", "# DATABASE_URL=x\nOLD_DATABASE_URL=x\nDB_HOST=localhost\nDB_DATABASE=shop", None),
    ],
)
def test_a_variable_that_overrides_the_database_of_the_tests_is_found(name, content, variable, tmp_path):
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_bytes(content.encode())
    harmful = find_harmful_variables(tmp_path, VARIABLES)
    assert harmful == ({variable: Path(name)} if variable else {})
    assert find_harmful_variables(tmp_path, {}) == {}


def test_a_variable_that_selects_the_development_mode_is_found(tmp_path):
    variables = {"NODE_ENV": "development", "APP_ENV": "testing", "ENV_FILE": "a", "DJANGO_SETTINGS_MODULE": "shop.dev"}
    assert list(find_harmful_variables(tmp_path, variables)) == ["NODE_ENV", "DJANGO_SETTINGS_MODULE"]


def test_a_url_without_a_database_leaves_the_choice_to_rails(tmp_path):
    (tmp_path / "config").mkdir()
    (tmp_path / "config/database.yml").write_text(RAILS.format("database: shop_test"))
    assert find_harmful_variables(tmp_path, {"DATABASE_URL": "postgres://db"}) == {}


def test_a_variable_can_be_named_unset():
    assert parse_project('[env]\nunset = "a"').env == {"unset": "a"}
    with pytest.raises(OperatorError, match="unset belongs before the first"):
        parse_project('[env]\nunset = ["a"]')
