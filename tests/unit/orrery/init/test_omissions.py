"""The reports name each part of a replaced container that is not taken over, and each connection that breaks."""

from pathlib import Path

import pytest
import yaml

from orrery.main import main
from tests.unit.orrery.init.compose_files import convert, write
from tests.unit.orrery.init.test_override import Loader

DB = "db: {image: 'postgres:16', environment: {POSTGRES_PASSWORD: secret}"
both_modes = pytest.mark.parametrize("options", [[], ["--override"]], ids=["plain", "override"])


@pytest.fixture
def report(capsys):
    def run(*services, options=(), sections=""):
        write("compose.yml", "services:\n" + "".join(f"  {service}\n" for service in services) + sections)
        assert main(["init", "--from=compose.yml", *options]) == 0
        return capsys.readouterr().out

    return run


def tasks(text):
    return text.partition("To do:")[2].partition("Replaced:")[0]


def override_services():
    return yaml.load(Path("compose.orrery.yml").read_text(), Loader)["services"]


def test_clients_of_a_trusting_server_get_its_password(report):
    text = report(
        "db: {image: 'postgres:16', environment: {POSTGRES_HOST_AUTH_METHOD: trust}}",
        "one: {image: one, environment: {DATABASE_URL: 'postgres://postgres:any@db/postgres'}}",
        "two: {image: two, environment: {DB_HOST: db, DB_PASSWORD: other, ADMIN_PASSWORD: kept}}",
        options=["--override"],
    )
    services = override_services()
    assert services["one"]["environment"]["DATABASE_URL"] == "postgres://postgres:postgres@db/postgres"
    assert services["two"]["environment"] == {"DB_PASSWORD": "postgres", "PGPASSWORD": "postgres"}
    assert "the superuser's is `postgres`" in tasks(text)
    assert text.index("To do:") < text.index("docker compose")


def test_an_old_image_keeps_md5_hashes():
    project = convert("services: {db: {image: 'postgres:13.4', environment: {POSTGRES_PASSWORD: secret}}}")
    assert project["settings"]["postgres.parameters"] == ["password_encryption=md5"]


@both_modes
def test_mounts_that_are_not_taken_over_are_tasks(report, options):
    volumes = "[data:/var/lib/postgresql/data, seed:/docker-entrypoint-initdb.d, conf:/etc/postgresql]"
    configs = "[{source: roles, target: /docker-entrypoint-initdb.d/roles.sql}]"
    sections = "configs: {roles: {content: CREATE ROLE a}}"
    text = tasks(report(f"{DB}, volumes: {volumes}, configs: {configs}}}", options=options, sections=sections))
    assert "init files of the volume seed at /docker-entrypoint-initdb.d will not run" in text
    assert "init files of the config roles at /docker-entrypoint-initdb.d/roles.sql will not run" in text
    assert "these mounts are not used: /etc/postgresql;" in text


@pytest.mark.parametrize(("path", "needs_task"), [("/app/sql", False), ("app/sql", True)])
def test_the_override_mounts_a_directory_that_an_init_file_reads(report, path, needs_task):
    write("init.sh", f"psql < {path}/a.sql")
    write("sql/a.sql", "")
    text = report(
        f"{DB}, volumes: [./sql:/app/sql, ./init.sh:/docker-entrypoint-initdb.d/init.sh]}}", options=["--override"]
    )
    mount = {"type": "bind", "source": "./sql", "target": "/app/sql", "read_only": True}
    assert mount in override_services()["orrery"]["volumes"]
    assert ("write /app/sql in full" in tasks(text)) == needs_task


@both_modes
def test_commands_options_and_proxy_labels_are_named(report, options):
    text = report(
        "redis: {image: redis, command: 'redis-server --appendonly yes --hz 5'}",
        "search: {image: 'elasticsearch:7.17.0', command: sh -c 'elasticsearch-plugin install icu; elasticsearch'}",
        "s3: {image: minio/minio, ports: ['9000:9000', '9001:9001'], labels: {traefik.a.rule: Host(`files.test`)}}",
        "app: {build: ., environment: {S3_ENDPOINT: 'http://files.test'}}",
        options=options,
    )
    assert "these options are not converted: --hz\n" in text
    assert "search: its own command does not run;" in tasks(text)
    assert "no longer routes files.test to it; use the server's own address in S3_ENDPOINT" in tasks(text)
    assert "these published ports are not served: 9001" in text


def test_the_override_reports_addresses_that_it_does_not_serve(report):
    text = report(
        f"{DB}, ports: ['5433:5432']}}",
        "s3: {image: minio/minio, ports: ['9000:9000', '9001:9001']}",
        "app: {image: a, environment: {DB_HOST: host.docker.internal, DB_PORT: 5433, CONSOLE: 'http://s3:9001'}}",
        options=["--override"],
    )
    assert "use db:5432 in DB_HOST" in tasks(text)
    assert "its port 9001 is not served; change CONSOLE in" in tasks(text)
    assert "127.0.0.1:9001:9001" not in override_services()["orrery"]["ports"]


def test_the_override_publishes_the_ports_of_a_container_on_the_servers_network(report):
    text = report(f"{DB}, ports: ['80:80']}}", "app: {build: ., network_mode: 'service:db'}", options=["--override"])
    assert "127.0.0.1:80:80" in override_services()["orrery"]["ports"]
    assert "not served" not in text


def test_the_docker_host_becomes_the_clusters_address(report):
    report(f"{DB}, ports: ['5433:5432']}}", "app: {build: ., environment: {DB: 'pg://host.docker.internal:5433'}}")
    assert 'DB = "pg://${PGHOST}:${PGPORT}"' in Path("orrery.toml").read_text()


def test_connections_in_both_directions_are_tasks(report):
    write("app.env", "DB_HOST=db")
    write("app.conf", "url = postgres://db:5432\nreplica = postgres://db:5432")
    write("nginx.conf", "proxy_pass http://backend:3000;")
    text = report(
        f"{DB}, ports: ['5433:5432']}}",
        "backend: {image: b, volumes: [./app.env:/app/.env, ./app.conf:/app.conf], depends_on: [index, pdf]}",
        "entry: {image: nginx, volumes: [./nginx.conf:/etc/nginx/nginx.conf]}",
        "agent: {image: agent, command: '--server backend:2222'}",
        "index: {image: index}",
        "pdf: {image: pdf, ports: ['3001:3000']}",
    )
    assert "--override` if you need connections from containers, such as: entry, agent to backend" in tasks(text)
    assert "pdf publishes 3001:3000; index publishes no fixed port" in tasks(text)
    assert "app.conf:1, app.conf:2 (db:5432 is localhost:5433)" in tasks(text)


def test_an_unpublished_server_without_a_visible_client_is_a_task(report):
    assert "Containers cannot reach Orrery" in tasks(report(f"{DB}}}", "wiki: {image: wiki}"))


def test_zookeeper_stays_for_any_container_that_names_it(report):
    text = report(
        "kafka: {image: apache/kafka}",
        "zookeeper: {image: zookeeper}",
        "core: {image: core, environment: {ZOOKEEPER_URL: 'zookeeper:2181'}}",
    )
    assert "not needed" not in text


def test_a_list_of_variables_is_complete(report):
    names = [f"OPTION_{letter}" for letter in "ABCDEFGHIJKL"]
    variables = ", ".join(f"{name}=1" for name in names)
    assert ", ".join(names) in report(f"{DB}}}", f"app: {{build: ., depends_on: [db], environment: [{variables}]}}")


def test_the_override_reports_no_other_secret_of_an_environment_file(report):
    write("all.env", "POSTGRES_PASSWORD=postgres\nSESSION_SECRET=abc")
    text = report("db: {image: 'postgres:16', env_file: all.env}", options=["--override"])
    assert "SESSION_SECRET" not in text


def test_the_override_keeps_private_and_built_servers_with_their_reasons(report):
    write("pg/Dockerfile", "FROM postgres:16\nRUN true")
    text = report(
        "cache: {image: redis}",
        "app: {build: ., depends_on: [cache]}",
        f"{DB}}}",
        "keycloak: {image: keycloak, depends_on: [db]}",
        "custom: {build: pg}",
        options=["--override"],
    )
    assert "it seems to belong to keycloak\n" in text
    assert "its Dockerfile changes postgres:16\n" in text


def test_only_the_active_profiles_must_be_valid(report, monkeypatch):
    script = 'case "$*" in *version*) echo 2.30;; *profile*) echo conflict >&2; exit 1;; *) echo "services: {}";; esac'
    write("bin/docker", f"#!/bin/sh\n{script}")
    Path("bin/docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(Path("bin").absolute()))
    monkeypatch.setenv("COMPOSE_PROFILES", "dev")
    text = report(f"{DB}, profiles: [dev]}}", options=["--override"])
    assert "conflict" not in text
    assert "COMPOSE_PROFILES=dev docker compose" in text


@pytest.mark.parametrize(("argument", "password"), [("", None), ("$${PASSWORD:?is not set}", "abc")])
def test_redis_passwords_need_no_task(capsys, argument, password):
    script = f'redis-server --requirepass "{argument}"'
    project = convert(f"services: {{r: {{image: redis, command: [sh, -c, '{script}'], environment: [PASSWORD=abc]}}}}")
    assert project.get("settings", {}).get("cache.password") == password
    assert not tasks(capsys.readouterr().out)


def test_the_override_serves_every_plaintext_listener(report):
    text = report(
        "kafka: {image: apache/kafka, volumes: ['./kafka:/var/lib/kafka/data'],"
        " environment: {KAFKA_ADVERTISED_LISTENERS: 'A://localhost:29092,B://kafka:9092'}}",
        "app: {build: ., environment: {BROKERS: 'kafka:9092'}}",
        options=["--override"],
    )
    assert "kafka = [29092, 9092]" in Path("compose.orrery.yml").read_text()
    assert not tasks(text)
