"""`orrery init` reads every form of a compose file, reports a bad one, and never overwrites a project file."""

import tomllib
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from orrery.init.command import format_project
from orrery.init.compose_program import load_project_files
from orrery.init.plan import make_plan
from orrery.main import main
from orrery.project.file import load_project
from plugin.errors import OperatorError
from tests.unit.mutations import mutations_of
from tests.unit.orrery.init.compose_files import PLAIN, convert, write

PLAIN_PROJECT = {
    "services": ["redis", "s3"],
    "profile": "small",
    "dev": True,
    "ports": {"redis": 6380, "s3": 9153},
    "hosts": {"cache": {"redis": 6379}, "store": {"s3": 9000}},
    "settings": {
        "cache.password": "hunter2",
        "aws.root_access_key": "admin",
        "aws.root_secret_key": "password",
        "objects.dialect": "minio",
        "dev.any_credentials": False,
        "dev.allowed_origins": ["http://localhost:*", "http://127.0.0.1:*"],
    },
}
WITH_ANCHORS = """\
x-keys: &keys
  MINIO_ROOT_USER: admin
  MINIO_ROOT_PASSWORD: overridden
x-cache: &cache
  image: docker.io/library/redis:${A:-${B:-7}}@sha256:00
  ports:
    - {target: 6379, published: "${CACHE_PORT-6380}", protocol: tcp}
services:
  cache:
    <<: *cache
    command: [--requirepass, hunter2]
  store:
    image: quay.io/minio/minio
    environment:
      <<: *keys
      MINIO_ROOT_PASSWORD: password
    ports: ["[::1]:9153-9154:9000-9001/tcp", "9000:9000/udp", 9000]
"""


@pytest.mark.parametrize(
    "text",
    [
        PLAIN,
        b"\xef\xbb\xbf" + PLAIN.replace("\n", "\r\n").encode(),
        PLAIN.encode("utf-16"),
        PLAIN.replace("MINIO_ROOT_USER: ", "- MINIO_ROOT_USER=").replace(
            "MINIO_ROOT_PASSWORD: ", "- MINIO_SECRET_KEY="
        ),
        PLAIN.replace('"', ""),
        PLAIN.removeprefix("services:\n"),
        WITH_ANCHORS,
    ],
    ids=["plain", "bom and crlf", "utf-16", "environment list", "unquoted ports", "version 1", "anchors"],
)
def test_every_form_of_a_file_gives_the_same_project(text):
    assert convert(text) == PLAIN_PROJECT


def test_the_template_is_valid_and_is_never_overwritten(capsys):
    assert main(["init"]) == 0
    assert load_project(Path("orrery.toml")).services == ["cache", "objects", "broker"]
    write("orrery.toml", "# mine")
    assert main(["init"]) == 1
    assert "already exists" in capsys.readouterr().err
    assert main(["init", "--print"]) == 0
    assert Path("orrery.toml").read_text() == "# mine"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("services:\n  a:\n\timage: redis", "line 3: invalid YAML"),
        ("services:\n\ta: {}", "indent with spaces, not tabs"),
        ("services:\n  a:\n    image:\xa0redis\n    ports: []", "has a no-break space"),
        ("services:\n  a: redis", "line 2: the service a must be a mapping"),
        ("services:\n  a:\n    ports:\n      - 70000:1", "line 4: '70000' is not a port"),
        ("services:\n  a:\n    image: ${TAG:-7", "line 3: `${` has no closing brace"),
        ("services:\n  a:\n    command: sh -c 'x", "line 3: invalid command: no closing quotation"),
        ("services:\n  a:\n    extends: a", "line 3: `extends` is nested"),
        ("include: [compose.yml]", "line 1: more than 64 files"),
        ("include: [other.yml]", "line 1: the file other.yml does not exist"),
        ("# nothing", "compose.yml defines no services"),
        ("on: push\njobs:\n  a:\n    services: [db]", "line 4: `services` must be a mapping"),
        ("kind: Pod", "line 1: this is not a compose file"),
        ("services:\n  a:\n    image: mysql", "replaces none of the containers"),
    ],
)
def test_a_bad_file_gives_the_line_and_the_cause(text, message, capsys):
    write("compose.yml", text)
    assert main(["init", "--from", "compose.yml"]) != 0
    assert message in capsys.readouterr().err
    assert not Path("orrery.toml").exists()


def test_includes_extensions_and_overrides_are_merged():
    write("base/cache.yml", "services: {template: {image: valkey/valkey, command: --databases 4}}")
    write("queue.yml", "services: {queue: {image: softwaremill/elasticmq-native, ports: [9325:9324]}}")
    write("override.yml", "services: {cache: {ports: [7000:6379]}}")
    text = "include: [queue.yml]\nservices: {cache: {extends: {file: base/cache.yml, service: template}}}"
    project = convert(text, "override.yml")
    assert project["ports"] == {"sqs": 9325, "redis": 7000}
    assert project["settings"] == {"cache.databases": 4, "aws.shared_regions": True}


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(mutations_of(PLAIN.encode(), WITH_ANCHORS.encode()), mutations_of(b'TAG="7"\nA=${TAG}\n'))
def test_a_mutated_file_gives_valid_toml_or_an_error(compose, variables):
    write("compose.yml", compose)
    write(".env", variables)
    with suppress(OperatorError):
        assert tomllib.loads(format_project(make_plan(load_project_files(["compose.yml"], {}), {}).total))["dev"]


def test_a_later_env_file_overrides_an_earlier_one_but_not_the_environment():
    write("a.env", "KAFKA_NUM_PARTITIONS=1")
    write("b.env", "KAFKA_NUM_PARTITIONS=2\nKAFKA_CREATE_TOPICS=from-file")
    write("override.yml", "services: {k: {env_file: [a.env, b.env]}}")
    project = convert("services: {k: {image: apache/kafka, environment: [KAFKA_CREATE_TOPICS=own]}}", "override.yml")
    assert (project["settings"], project["create"]) == ({"broker.default_partitions": 2}, {"topics": ["own"]})


@pytest.mark.parametrize(
    ("entry", "port"),
    [
        ("infra/redis.yml", 7001),
        ("{path: infra/redis.yml, env_file: [infra/.env, other/.env]}", 7002),
        ("{path: infra/redis.yml, env_file: [other/.env, /dev/null]}", 7002),
        ("{path: infra/redis.yml, project_directory: other}", 7002),
        ("{path: [other/empty.yml, infra/redis.yml]}", 7002),
    ],
)
def test_an_included_project_has_its_own_variables(entry, port, monkeypatch):
    write("infra/redis.yml", "services: {a: {image: redis, ports: ['${CACHE_PORT:-6379}:6379']}}")
    write("other/empty.yml", "services: {}")
    write("infra/.env", "CACHE_PORT=7001")
    write("other/.env", "CACHE_PORT=7002")
    assert convert(f"include: [{entry}]")["ports"] == {"redis": port}
    Path("orrery.toml").unlink(missing_ok=True)
    monkeypatch.setenv("CACHE_PORT", "7003")
    assert convert(f"include: [{entry}]")["ports"] == {"redis": 7003}


def test_an_override_can_reset_the_health_check():
    write("override.yml", "services: {cache: {healthcheck: !reset []}}")
    assert convert(PLAIN, "override.yml") == PLAIN_PROJECT
