"""Compose's rules for finding and merging files. The expected values are those of `docker compose config` 5.5.1."""

import os
from pathlib import Path

import pytest

from orrery.init.compose_program import find_files, load_project_files
from tests.unit.orrery.init.compose_files import convert, write

BASE = """
services:
  db:
    image: postgres
    ports: [5432:5432]
    environment: {POSTGRES_USER: a, POSTGRES_DB: b}
    volumes: [./init:/init]
    depends_on: {cache: {condition: service_started}}
  cache: {image: redis, profiles: [cache]}
"""


def containers(*names):
    return load_project_files(names, {}).containers


@pytest.mark.parametrize(
    ("given", "dotenv", "expected"),
    [
        ("compose.yml", "", ["compose.yml", "docker-compose.override.yml"]),
        (".", "", ["compose.yml", "docker-compose.override.yml"]),
        ("docker-compose.yml", "", ["docker-compose.yml"]),
        ("compose.yml", "COMPOSE_FILE=compose.yml:a.yml", ["compose.yml", "a.yml"]),
        (".", "COMPOSE_FILE=a.yml", ["a.yml"]),
    ],
)
def test_the_default_files(given, dotenv, expected):
    for name in ("compose.yml", "docker-compose.yml", "docker-compose.override.yml"):
        write(name, "")
    write(".env", dotenv)
    assert find_files([given], {}) == list(map(Path, expected))


@pytest.mark.parametrize(
    ("override", "attribute", "expected"),
    [
        ("ports: [5433:5432]", "ports", [(5432, 5432), (5433, 5432)]),
        ("ports: !override [5433:5432]", "ports", [(5433, 5432)]),
        ("ports: !reset []", "ports", []),
        ("environment: {POSTGRES_DB: !reset null}", "environment", {"POSTGRES_USER": "a"}),
        ("environment: !override [A=1]", "environment", {"A": "1"}),
        ("volumes: [data:/init]", "mounts", {}),
        ("volumes: [./other:/init]", "mounts", {"/init": Path("other")}),
        ("depends_on: {cache: !reset null}", "depends_on", []),
        ("extends: {file: base.yml, service: base}", "command", ["from-the-project"]),
    ],
)
def test_an_override_file_in_another_directory(override, attribute, expected):
    write("compose.yml", BASE)
    write("base.yml", "services: {base: {command: from-the-project}}")
    write("dev/base.yml", "services: {base: {command: from-dev}}")
    write("dev/override.yml", f"services: {{db: {{{override}}}}}")
    assert getattr(containers("compose.yml", "dev/override.yml")["db"], attribute) == expected


@pytest.mark.parametrize(
    ("text", "names"),
    [("", 2), ("# nothing", 2), ("volumes: {data: {}}\nx-a: b", 2), ("services: {cache: !reset null}", 1)],
)
def test_a_file_without_services_and_a_removed_service(text, names):
    write("compose.yml", BASE)
    write("other.yml", text)
    assert len(containers("compose.yml", "other.yml")) == names


@pytest.mark.parametrize(("name", "expected"), [("name: shop\n", "shop_dev"), ("", "myapp_dev")])
def test_the_project_name_is_a_variable(name, expected):
    write("My.App/c.yml", name + "services: {a: {image: '${COMPOSE_PROJECT_NAME}_dev'}}")
    assert containers("My.App/c.yml")["a"].image == expected


@pytest.mark.parametrize(
    ("source", "key", "value"),
    [("file: dev.txt", "postgres.password_file", "dev.txt"), ("environment: PW", "postgres.password", "${PW}")],
)
def test_a_later_file_redefines_a_secret(source, key, value):
    write("dev.txt", "from-dev\n")
    write(".env", "PW=from-env")
    write("dev.yml", f"secrets: {{pw: {{{source}}}}}")
    text = """
        services:
          db: {image: postgres, environment: {POSTGRES_PASSWORD_FILE: /run/secrets/pw}, secrets: [pw]}
        secrets: {pw: {file: production.txt}}
    """
    assert convert(text, "dev.yml")["settings"][key] == value


def test_mistakes_for_which_compose_rejects_a_project_are_the_first_tasks(capsys):
    write(".env", 'A=1\nPASSWORD="hunter2\nnot an assignment\n')
    convert("services:\n  cache:\n    image: redis\n    prots: [6380:6379]\n")
    assert capsys.readouterr().out.splitlines()[2:6] == [
        "To do:",
        "  1. Correct .env, line 2: the value of PASSWORD has no closing quote, or has text after it",
        "  2. Correct .env, line 3: expected NAME=VALUE, or a comment that starts with #",
        "  3. Correct compose.yml, line 4: unknown key prots; did you mean ports?",
    ]


@pytest.mark.parametrize(
    "text",
    [
        "name: '${'\nservices: {cache: {image: redis}}",
        "secrets: [a]\nservices: {cache: {image: redis}}",
        "services: {cache: {image: redis, configs: {a: b}}}",
        "services: {cache: {image: redis}, web: {build: {args: {A: [b]}}}}",
    ],
)
def test_a_mistake_in_a_secondary_key_is_a_task(text, capsys):
    assert convert(text)["services"] == ["redis"]
    assert "1. Correct compose.yml, line 1: " in capsys.readouterr().out


def install_compose(config):
    write("bin/docker", f'#!/bin/sh\ncase "$*" in *version*) echo 2.40.0;; *) {config};; esac\n')
    Path("bin/docker").chmod(0o755)
    os.environ["PATH"] = str(Path("bin").absolute())


def test_the_output_of_an_installed_compose_takes_precedence():
    write(".env", "PW=hunter2")
    install_compose("echo 'services: {a: {image: redis, command: [--requirepass, hunter2, --databases, \"8\"]}}'")
    settings = convert("services: {a: {image: redis, command: [--requirepass, $PW]}}")["settings"]
    assert settings == {"cache.password": "${PW}", "cache.databases": 8}


def test_the_error_of_an_installed_compose_is_a_task(capsys):
    install_compose("echo 'undefined volume data' >&2; exit 1")
    assert convert("services: {a: {image: redis}}")["services"] == ["redis"]
    assert "1. Correct the error that `docker compose config` reports: undefined volume" in capsys.readouterr().out
