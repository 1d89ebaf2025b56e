"""`orrery init --override`. tests/compose/test_override.py starts the result."""

import tomllib
from pathlib import Path

import pytest
import yaml

from orrery.container.image import image_tag
from orrery.main import main

SHOP = """
services:
  db:
    image: postgres:16
    container_name: shop-db
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${DB_PASSWORD:?}"}
    ports: ["15432:5432"]
    volumes: [pgdata:/var/lib/postgresql/data, ./schema.sql:/docker-entrypoint-initdb.d/schema.sql]
    networks: [back]
  redis:
    image: redis:7
    command: redis-server --port 6380 --requirepass pa$$word
    networks: {back: {aliases: [cache.example.com]}}
  mysql: {image: mysql:8}
  app:
    build: .
    links: ["db:database"]
    environment: {REDIS_URL: "redis://redis:6380"}
"""


class Loader(yaml.SafeLoader):
    pass


Loader.add_constructor("!override", lambda loader, node: {"!override": True} | loader.construct_mapping(node, True))


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DB_PASSWORD", raising=False)
    Path(".env").write_text("DB_PASSWORD=hunter2\n")
    Path("schema.sql").write_text("CREATE TABLE orders ();")


def init(text, *options, file="compose.yaml"):
    Path(file).write_text(text)
    return main(["init", "--from", file, "--override", *options])


def override(text, file="compose.yaml"):
    """Returns the override's services, and its project file before compose's interpolation."""
    assert init(text, file=file) == 0
    document = yaml.load(Path("compose.orrery.yml").read_text(), Loader)
    return document["services"], tomllib.loads(document["configs"]["orrery-project"]["content"])


def test_orrery_gets_the_names_networks_and_ports():
    services, project = override(SHOP)
    assert list(services) == ["orrery", "db", "redis"]
    aliases = ["db", "shop-db", "database", "redis", "cache.example.com", "${COMPOSE_PROJECT_NAME}-redis-1"]
    assert services["orrery"]["networks"] == {"back": {"aliases": aliases}}
    assert "127.0.0.1:15432:5432" in services["orrery"]["ports"]
    assert project["ports"] == {"postgres": 5432, "redis": 6380}
    assert project["settings"]["dev.allowed_hosts"] == ["cache.example.com"]
    assert "env" not in project


def test_a_replaced_service_waits_for_orrery_and_has_no_volume():
    services, _ = override(SHOP)
    db = services["db"]
    assert db["!override"]
    assert db["container_name"] == "shop-db"
    assert db["depends_on"]["orrery"]["condition"] == "service_healthy"
    assert db["pid"] == db["network_mode"] == "service:orrery"
    assert db["working_dir"] not in db["tmpfs"]
    assert "pgdata" not in Path("compose.orrery.yml").read_text()


@pytest.mark.parametrize(
    ("db", "redis", "expected"),
    [("no", "no", None), ("on-failure:3", "no", "on-failure:3"), ("on-failure", "unless-stopped", "unless-stopped")],
)
def test_orrery_gets_the_strongest_restart_policy_of_the_servers(db, redis, expected):
    services, _ = override(f"""
    services:
      db: {{image: postgres, restart: "{db}"}}
      redis: {{image: redis, restart: "{redis}"}}
      app: {{build: ., restart: always}}
    """)
    assert services["orrery"].get("restart") == expected


@pytest.mark.parametrize(
    ("definition", "is_discarded"),
    [
        ("image: opensearchproject/opensearch", True),
        ("image: minio/minio, command: server /files", True),
        ("image: 'postgres:15', environment: [PGDATA=/pg/data]", True),
        ("image: redis", False),
        ("image: redis, volumes: ['./redis:/data']", False),
        ("image: postgres, volumes: ['db:/var/lib/postgresql/data']", False),
        ("image: mailhog/mailhog", False),
        ("image: 'postgres:18', volumes: ['db:/var/lib/postgresql']", False),
        ("image: 'postgres:15', environment: [PGDATA=/pg/data], volumes: ['db:/pg']", False),
        ("image: minio/minio, command: server /files, volumes: ['s3:/files']", False),
        ("image: rustfs/rustfs, command: /data, volumes: ['s3:/data']", False),
    ],
)
def test_data_without_a_mount_is_the_first_task(definition, is_discarded, capsys):
    override(f"services: {{server: {{{definition}}}}}")
    assert ("1. Before `up`, export any data of server" in capsys.readouterr().out) == is_discarded


def test_the_report_names_the_variables_that_are_resolved(capsys):
    Path("redis.env").write_text("REDIS_ARGS=")
    override("""
    services:
      db:
        image: postgres:16
        environment: {POSTGRES_USER: "${DB_USER:-ann}", POSTGRES_PASSWORD: "${DB_PASSWORD}"}
        ports: ["${FORWARD_DB_PORT:-5432}:5432"]
      redis: {image: redis, env_file: redis.env}
    """)
    report = capsys.readouterr().out
    assert "its definition reads FORWARD_DB_PORT, DB_USER;" in report
    assert "its definition reads redis.env;" in report


@pytest.mark.parametrize(
    ("api", "mode", "task"),
    [("kms", 0o755, "remove the init scripts' calls"), ("sqs", 0o700, "chmod -R a+rX aws"), ("sqs", 0o644, "")],
)
def test_an_init_script_that_would_stop_the_start_is_a_task(api, mode, task, capsys):
    Path("aws").mkdir()
    Path("aws").chmod(0o755)
    Path("aws/seed.sh").write_text(f"awslocal {api} list")
    Path("aws/seed.sh").chmod(mode)
    override("services: {aws: {image: localstack/localstack, volumes: ['./aws:/etc/localstack/init/ready.d']}}")
    tasks, _, _ = capsys.readouterr().out.partition("Build the image")
    assert task in tasks
    assert ("To do:" in tasks) == bool(task)


def test_slow_init_files_do_not_make_orrery_unhealthy():
    services, _ = override(SHOP)
    assert services["orrery"]["healthcheck"] == {"start_period": "1h"}


def test_passwords_are_referenced_or_escaped(capsys):
    _, project = override(SHOP)
    assert project["settings"]["postgres.password"] == "${DB_PASSWORD}"
    assert project["settings"]["cache.password"] == "pa$$word"
    assert "hunter2" not in Path("compose.orrery.yml").read_text()
    assert "is now in the project file" not in capsys.readouterr().out


def test_a_password_refers_to_the_servers_own_variable():
    Path(".env").write_text("SECRET_KEY=changethis")
    _, project = override("""
    services:
      app: {build: ., environment: {SECRET_KEY: "${SECRET_KEY}"}}
      db: {image: "postgres:16", environment: {POSTGRES_PASSWORD: "${DB_PASSWORD:-changethis}"}}
    """)
    assert project["settings"]["postgres.password"] == "${DB_PASSWORD:-changethis}"


@pytest.mark.parametrize(
    ("definition", "volumes"),
    [
        ("image: 'postgres:15', volumes: ['db:/var/lib/postgresql']", ["/var/lib/postgresql/data"]),
        ("image: postgres", ["/var/lib/postgresql", "/var/lib/postgresql/data"]),
        ("image: 'postgres:18', volumes: ['db:/var/lib/postgresql']", None),
        (
            "image: minio/minio, command: server /files, volumes: [/files, {type: tmpfs, target: /a}]",
            ["/files", "/data"],
        ),
    ],
)
def test_the_placeholder_inherits_the_anonymous_volumes(definition, volumes):
    services, _ = override(f"services: {{server: {{{definition}}}}}")
    assert services["server"].get("volumes") == volumes


@pytest.mark.parametrize(("networks", "added"), [("back", ["orrery-published"]), ("back, front", ["front"])])
def test_orrery_has_a_network_that_publishes_ports(networks, added):
    text = f"services: {{cache: {{image: redis, networks: [{networks}]}}}}\nnetworks: {{back: {{internal: true}}}}"
    services, _ = override(text)
    assert list(services["orrery"]["networks"]) == ["back", *added]
    document = yaml.load(Path("compose.orrery.yml").read_text(), Loader)
    assert ("networks" in document) == (added != ["front"])


def test_the_password_of_a_second_server_is_not_reported_as_omitted(capsys):
    override("""
    services:
      shop: {image: "postgres:16", environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: first}}
      login: {image: "postgres:16", environment: {POSTGRES_USER: login, POSTGRES_PASSWORD: second, DB_PASSWORD: second}}
    """)
    assert "not converted" not in capsys.readouterr().out


def test_a_password_that_looks_like_a_number_is_quoted():
    override("services: {db: {image: 'postgres:16', environment: {POSTGRES_PASSWORD: '1e3'}}}")
    assert 'PGPASSWORD: "1e3"' in Path("compose.orrery.yml").read_text()


def test_init_files_are_mounted_relative_to_the_first_compose_file(capsys):
    Path("docker").mkdir()
    text = "services: {db: {image: postgres:16, volumes: [../schema.sql:/docker-entrypoint-initdb.d/schema.sql]}}"
    services, project = override(text, file="docker/compose.yaml")
    _, mount = services["orrery"]["volumes"]
    (path,) = project["create"]["databases"][0]["init"]
    assert mount == {"type": "bind", "source": "./../schema.sql", "target": f"/etc/orrery/{path}", "read_only": True}
    assert "this machine" not in capsys.readouterr().out


def test_a_file_that_an_init_file_reads_keeps_its_path(capsys):
    Path("load.sh").write_text("psql -f /dump.sql")
    volumes = "[./load.sh:/docker-entrypoint-initdb.d/load.sh, ./schema.sql:/dump.sql]"
    services, _ = override(f"services: {{db: {{image: postgres:16, volumes: {volumes}}}}}")
    assert services["orrery"]["volumes"][-1]["target"] == "/dump.sql"
    assert "refers to" not in capsys.readouterr().out


def test_the_report_starts_with_the_commands(capsys):
    override(SHOP)
    steps, _, outcome = capsys.readouterr().out.partition("Replaced:")
    assert "orrery container --build --postgres 16\n" in steps
    assert "docker compose -f compose.yaml -f compose.orrery.yml up\n" in steps
    assert "start with empty data" in steps
    assert "Not replaced:\n  mysql, app\n" in outcome


@pytest.mark.parametrize(("tag", "major"), [("17.2-alpine", 17), ("9.6", 14), ("latest", 18)])
def test_the_image_has_the_nearest_version_of_postgresql(tag, major, capsys):
    services, _ = override(f"services: {{db: {{image: 'postgres:{tag}'}}}}")
    assert services["orrery"]["image"] == image_tag(major)
    assert (f"Orrery's image has PostgreSQL {major}" in capsys.readouterr().out) == (major != 17)


def test_clients_of_a_server_without_a_password_get_one():
    services, project = override("""
    services:
      db: {image: "postgres:16", environment: {POSTGRES_HOST_AUTH_METHOD: trust}}
      web: {image: mastodon, depends_on: [db]}
      proxy: {image: nginx}
    """)
    assert services["web"] == {"environment": {"PGPASSWORD": project["settings"]["postgres.password"]}}
    assert "proxy" not in services


@pytest.mark.parametrize(
    ("clients", "waiting"),
    [
        ("forum: {build: .}, proxy: {image: nginx}", ["forum"]),
        ("worker: {image: worker, environment: {QUEUE: 'redis://redis'}}, frontend: {build: .}", ["worker"]),
        ("web: {build: ., depends_on: [redis]}, frontend: {build: .}", []),
    ],
)
def test_a_client_without_depends_on_waits_for_orrery(clients, waiting):
    services, _ = override(f"services: {{redis: {{image: redis}}, {clients}}}")
    del services["orrery"], services["redis"]
    assert services == {name: {"depends_on": {"orrery": {"condition": "service_healthy"}}} for name in waiting}


def test_kafka_serves_both_listeners_and_advertises_the_published_one():
    services, project = override("""
    services:
      kafka:
        image: apache/kafka
        ports: ["29092:9094"]
        environment: {KAFKA_ADVERTISED_LISTENERS: "A://kafka:9092,B://localhost:29092"}
    """)
    assert project["ports"] == {"kafka": [9092, 9094]}
    assert services["orrery"]["environment"]["ORRERY_KAFKA_ADDRESS"] == "127.0.0.1:29092"


def test_a_setup_job_completes_when_its_bucket_exists():
    services, project = override("""
    services:
      minio: {image: minio/minio}
      mc: {image: minio/mc, entrypoint: "sh -c 'mc alias set m http://minio:9000 a b && mc mb m/photos'"}
    """)
    assert project["create"]["buckets"] == ["photos"]
    assert services["mc"]["entrypoint"] == ["true"]


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        ("{image: 'pgvector/pgvector:pg16'}", "lacks its PostgreSQL extensions"),
        ("{image: 'postgres:16', network_mode: host}", "no network address of its own"),
        ("{image: redis}", "it would share its data with redis"),
    ],
)
def test_a_server_that_cannot_be_replaced_stays(definition, reason, capsys):
    services, _ = override(f"services: {{redis: {{image: redis}}, other: {definition}}}")
    assert list(services) == ["orrery", "redis"]
    assert reason in capsys.readouterr().out


@pytest.mark.parametrize(
    ("services", "message"),
    [
        ("{mysql: {image: mysql}}", "replaces none of the containers"),
        ("{orrery: {image: redis}}", "already has a service named orrery"),
        ("{a: {image: redis, command: --port 9000}, b: {image: minio/minio}}", "cannot both use port 9000"),
        ("{a: {image: redis, ports: [x]}}", "compose.yaml, line 1"),
    ],
)
def test_nothing_is_written_after_an_error(services, message, capsys):
    assert init(f"services: {services}") != 0
    assert message in capsys.readouterr().err
    assert not Path("compose.orrery.yml").exists()


def test_an_existing_override_is_kept(capsys):
    Path("compose.orrery.yml").write_text("edited")
    assert init(SHOP) == 1
    assert init(SHOP, "--print") == 0
    assert "db" in yaml.load(capsys.readouterr().out, Loader)["services"]
    assert Path("compose.orrery.yml").read_text() == "edited"
