"""Compose files in which equal values or similar names suggest a wrong conversion."""

from pathlib import Path

import pytest

from orrery.main import main
from tests.unit.orrery.init.compose_files import convert, write
from tests.unit.orrery.init.test_override import override

EQUAL_PASSWORDS = """
services:
  db:
    image: postgres:16
    environment: {READER_PASSWORD: $READER_PASSWORD, POSTGRES_PASSWORD: $DB_PASSWORD, REPORTS: $REPORTS}
    volumes: [./init.sh:/docker-entrypoint-initdb.d/init.sh]
  cache: {image: redis, command: redis-server --requirepass $CACHE_PASSWORD}
  app:
    build: app
    environment: {CACHE_URL: "redis://:${CACHE_PASSWORD}@cache:6379", REDIS_PASSWORD: $CACHE_PASSWORD}
"""


@pytest.fixture
def equal_passwords():
    write(".env", "READER_PASSWORD=same\nDB_PASSWORD=same\nCACHE_PASSWORD=same\nREPORTS=same\n")
    write("init.sh", "createdb $REPORTS")


@pytest.mark.usefixtures("equal_passwords")
def test_each_reference_names_the_variable_that_compose_uses():
    project = convert(EQUAL_PASSWORDS)
    assert project["settings"]["postgres.password"] == "${DB_PASSWORD}"
    assert project["settings"]["cache.password"] == "${CACHE_PASSWORD}"
    assert project["env"] == {
        "REPORTS": "${REPORTS}",
        "CACHE_URL": "redis://:${CACHE_PASSWORD}@${ORRERY_HOST}:${ORRERY_REDIS_PORT}",
        "REDIS_PASSWORD": "${CACHE_PASSWORD}",
    }


@pytest.mark.usefixtures("equal_passwords")
def test_the_override_refers_to_the_password_of_each_server(capsys):
    services, project = override(EQUAL_PASSWORDS)
    assert project["settings"]["postgres.password"] == "${DB_PASSWORD}"
    assert project["settings"]["cache.password"] == "${CACHE_PASSWORD}"
    assert services["db"]["environment"]["PGPASSWORD"] == "${DB_PASSWORD}"
    assert "its definition reads READER_PASSWORD, REPORTS;" in capsys.readouterr().out


def test_a_url_refers_to_its_password_and_not_to_an_equal_user():
    write(".env", "NAME=same\nWORD=same\n")
    project = convert("""
    services:
      db: {image: postgres, environment: {POSTGRES_USER: $NAME, POSTGRES_PASSWORD: $WORD}}
      app: {build: app, environment: {DB_URL: "postgres://$NAME:$WORD@db/shop"}}
    """)
    assert ":${WORD}@" in project["env"]["DB_URL"]


NESTED_PASSWORD = """
services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: "${A:-${B:-fallback}}"}}
  cache: {image: redis, command: redis-server --requirepass $B}
"""


@pytest.mark.parametrize(("dotenv", "expected"), [("A=first\nB=second\n", "${A}"), ("B=second\n", "${PASSWORD_OF_DB")])
def test_a_password_never_refers_to_the_default_of_another_variable(dotenv, expected, capsys):
    write(".env", dotenv)
    _, embedded = override(NESTED_PASSWORD)
    for project in (embedded, convert(NESTED_PASSWORD)):
        assert project["settings"]["postgres.password"].startswith(expected)
        assert project["settings"]["cache.password"] == "${B}"
    task_count = capsys.readouterr().out.count("db: its password is private")
    assert task_count == (0 if expected == "${A}" else 2)


@pytest.mark.parametrize("options", [[], ["--override"]])
def test_an_init_file_that_logs_in_as_another_role_is_a_task(options, capsys):
    write("init.sh", 'psql -U "$POSTGRES_USER" -c "CREATE USER shop"\npsql -U shop postgres')
    write("compose.yml", "services: {db: {image: postgres, volumes: [./init.sh:/docker-entrypoint-initdb.d/init.sh]}}")
    assert main(["init", "--from=compose.yml", *options]) == 0
    assert "db: an init file passes the user shop to a command;" in capsys.readouterr().out


def test_published_ports_are_not_given_as_a_clients_address(capsys):
    convert("""
    services:
      cache: {image: redis}
      stats: {image: graphite, ports: ["8050:80", "8126:8125/udp"]}
      app: {build: ., depends_on: [cache], environment: {STATSD_HOST: stats}}
    """)
    expected = "publish each port that you need and use localhost: stats publishes 8050:80, 8126:8125/udp (STATSD_HOST)"
    assert expected in capsys.readouterr().out


def test_a_built_proxy_is_not_the_application_but_a_copy_of_a_client_is(capsys):
    write("proxy/Dockerfile", "FROM nginx:1\nRUN true\n")
    convert("""
    services:
      cache: {image: redis}
      proxy: {build: proxy, depends_on: [cache]}
      web: {build: ., image: shop, depends_on: [cache]}
      jobs: {build: ., image: shop}
    """)
    assert ": probably web, jobs\n" in capsys.readouterr().out


@pytest.mark.parametrize(("command", "has_task"), [("-Expack.security.enabled=false", False), ("-Ea=b", True)])
def test_elasticsearchs_options_can_turn_off_https(command, has_task, capsys):
    convert(f"services: {{search: {{image: 'elasticsearch:8.1.0', command: [bin/elasticsearch, {command}]}}}}")
    assert ("https://" in capsys.readouterr().out) == has_task


def test_only_jaegers_all_in_one_image_is_jaeger():
    project = convert("services: {cache: {image: redis}, cloud: {image: nextcloud/all-in-one}}")
    assert project["services"] == ["redis"]


def test_shell_words_are_not_listed_as_commands(capsys):
    convert("""services: {cache: {image: redis, command: "sh -c '[ -f x ] && flag=1; redis-server'"}}""")
    report = capsys.readouterr().out
    assert "cache: its own command does not run; if" in report
    assert "flag" not in report + Path("orrery.toml").read_text()
