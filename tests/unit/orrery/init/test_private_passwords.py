"""`orrery init` copies no password from a file that Git ignores."""

import tomllib
from pathlib import Path

import pytest
import yaml

from orrery.main import main
from orrery.project.file import load_project
from tests.unit.orrery.init.compose_files import convert, write

PASSWORD = "a0b1c2d3"
SERVERS = {
    "secret": "image: postgres, environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db}, secrets: [db]",
    "env_file": "image: postgres, env_file: private/db.env",
    "raw env_file": "image: postgres, env_file: [{path: private/db.env, format: raw}]",
    "trust": "image: postgres, env_file: private/db.env, environment: {POSTGRES_HOST_AUTH_METHOD: trust}",
    "part of a value": "image: postgres, environment: {POSTGRES_PASSWORD: 'x${PW}'}",
    "init file": "image: postgres, volumes: ['./private/a.sql:/docker-entrypoint-initdb.d/a.sql']",
    "configuration": "image: redis, command: /a.conf, volumes: ['./private/redis.conf:/a.conf']",
}


@pytest.fixture(autouse=True)
def private_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write(".gitignore", "private\n")
    write(".env", f"PW={PASSWORD}\n")
    write("private/password", f"{PASSWORD}\n")
    write("private/db.env", f"POSTGRES_PASSWORD={PASSWORD}\n")
    write("private/a.sql", f"ALTER ROLE postgres PASSWORD '{PASSWORD}';\n")
    write("private/redis.conf", f"requirepass {PASSWORD}\n")


def compose_file(server):
    client = "build: ., environment: {URL: 'postgres://postgres:${PW}@db/a', OTHER_URL: 'postgres://postgres@db/b'}"
    return f"services: {{db: {{{server}}}, app: {{{client}}}}}\nsecrets: {{db: {{file: private/password}}}}"


@pytest.mark.parametrize("options", [[], ["--override"]])
@pytest.mark.parametrize("source", SERVERS)
def test_an_ignored_password_is_in_neither_the_file_nor_the_report(source, options, capsys):
    write("compose.yml", compose_file(SERVERS[source]))
    assert main(["init", "--from=compose.yml", "--print", *options]) == 0
    assert PASSWORD not in capsys.readouterr().out


def test_the_project_file_refers_to_a_secrets_file():
    settings = convert(compose_file(SERVERS["secret"]))["settings"]
    assert settings["postgres.password_file"] == "private/password"
    assert "postgres.password" not in settings


def test_a_password_without_a_variable_is_read_from_a_new_one(capsys):
    convert(compose_file(SERVERS["configuration"]))
    assert "set PASSWORD_OF_DB to it in .env" in capsys.readouterr().out
    write(".env", "PASSWORD_OF_DB=given")
    assert "cache.password=given" in load_project(Path("orrery.toml")).settings


def test_a_password_in_a_file_that_git_does_not_ignore_is_copied():
    Path(".gitignore").unlink()
    assert convert(compose_file(SERVERS["configuration"]))["settings"]["cache.password"] == PASSWORD


def test_compose_can_insert_a_password_with_quotes_into_the_override():
    password = 'a"b\\c'
    write(".env", f"PW='{password}'")
    write("compose.yml", "services: {db: {image: postgres, environment: {POSTGRES_PASSWORD: $PW}}}")
    assert main(["init", "--from=compose.yml", "--override"]) == 0
    document = yaml.load(Path("compose.orrery.yml").read_text(), yaml.BaseLoader)
    content = document["configs"]["orrery-project"]["content"].replace("${PW}", password)
    assert tomllib.loads(content)["settings"]["postgres.password"] == password


@pytest.mark.parametrize("options", [[], ["--override"]])
def test_an_init_scripts_ignored_variable_is_not_copied(options, capsys):
    write("private/script.env", f"WEBHOOK={PASSWORD}x")
    write("a.sh", "echo $DSN $WEBHOOK")
    mount = "./a.sh:/docker-entrypoint-initdb.d/a.sh"
    server = f"image: postgres, environment: {{DSN: $PW}}, env_file: private/script.env, volumes: ['{mount}']"
    write("compose.yml", f"services: {{db: {{{server}}}}}")
    assert main(["init", "--from=compose.yml", "--print", *options]) == 0
    output = capsys.readouterr().out
    assert PASSWORD not in output
    assert 'DSN = "${PW}"' in output


@pytest.mark.parametrize("options", [[], ["--override"]])
def test_an_ignored_token_in_the_path_of_an_address_is_not_copied(options, capsys):
    write(".env", "HOOK=a0b1c2d3e4f5\n")
    client = "build: ., environment: {CALLBACK: 'http://minio:9000/calls/${HOOK}'}"
    write("compose.yml", f"services: {{minio: {{image: minio/minio}}, app: {{{client}}}}}")
    assert main(["init", "--from=compose.yml", "--print", *options]) == 0
    output = capsys.readouterr().out
    assert "a0b1c2d3e4f5" not in output
    assert options or "/calls/${HOOK}" in output


@pytest.mark.parametrize("options", [[], ["--override"]])
def test_an_ignored_region_is_not_a_token(options, capsys):
    write("private/app.env", "AWS_REGION=eu-central-1\n")
    write("compose.yml", "services: {aws: {image: localstack/localstack, env_file: private/app.env}}")
    assert main(["init", "--from=compose.yml", "--print", *options]) == 0
    assert "AWS_REGION = " in capsys.readouterr().out
