"""`orrery init` on compose files with PostgreSQL."""

from pathlib import Path

import pytest

from services.postgres.server import installation, locales
from tests.unit.orrery.init.compose_files import convert, write
from tests.unit.orrery.init.conftest import working_directory  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def installed_version(monkeypatch):
    monkeypatch.setattr(installation, "find_installation", lambda: installation.Installation(Path(), 16, "16.4"))


def server(fields="", image="postgres", variables="POSTGRES_PASSWORD: secret"):
    return f"services:\n  db: {{image: '{image}', environment: {{{variables}}}, {fields}}}\n"


def test_the_login_and_the_port(capsys):
    project = convert(server("ports: [5433:5432]", "postgres:16", "POSTGRES_USER: Shop, POSTGRES_PASSWORD: 'p$$w'"))
    assert (project["services"], project["ports"]) == (["postgres"], {"postgres": 5433})
    assert project["settings"] == {"postgres.user": "Shop", "postgres.database": "Shop", "postgres.password": "p$w"}
    assert capsys.readouterr().out.lower().count("note") == 0


@pytest.mark.parametrize(
    ("image", "extensions", "note"),
    [
        ("docker.io/library/postgres:9.6-alpine", None, "PostgreSQL 9, but Orrery will run the installed 16.4"),
        ("localhost:5000/postgres:17@sha256:15", None, "PostgreSQL 17,"),
        ("kartoza/postgis:15-3.4", ["postgis"], "PostgreSQL 15,"),
        ("pgvector/pgvector:0.8.0-pg16", None, "the extension vector"),
        ("timescale/timescaledb:2.14.2-pg14", ["timescaledb"], "PostgreSQL 14,"),
    ],
)
def test_versions_and_extensions(image, extensions, note, capsys):
    (database,) = convert(server(image=image))["create"]["databases"]
    assert database == ({"name": "postgres", "extensions": extensions} if extensions else "postgres")
    assert note in capsys.readouterr().out


@pytest.mark.parametrize(
    ("variables", "kept"),
    [
        ({"DB_HOST": "db"}, {}),
        ({"PGHOST": "db", "PGDATABASE": "shop"}, {"PGDATABASE": "shop"}),
        ({"DATABASE_URL": "postgres://db/shop"}, {"DATABASE_URL": "postgres://${PGHOST}:${PGPORT}/shop"}),
    ],
)
def test_the_application_gets_only_its_own_variables_that_name_a_database(variables, kept):
    project = convert(server() + application(variables))
    names = {"DATABASE_URL", "DATABASE_REPLICA_URL", "JDBC_DATABASE_URL", "PGDATABASE"}
    assert set(project["unset"]) == names - kept.keys()
    assert {name: value for name, value in project["env"].items() if name in names} == kept


def test_an_application_keeps_the_variables_that_its_tests_also_set():
    write(".env.test", "DATABASE_URL=postgres://localhost/test\n")
    project = convert(server() + application({"DATABASE_URL": "postgres://db/shop"}))
    assert project["env"] == {"DATABASE_URL": "postgres://${PGHOST}:${PGPORT}/shop"}
    assert "DATABASE_URL" not in project["unset"]


@pytest.mark.parametrize(("tag", "geocoder"), [("16-3.4", ["fuzzystrmatch", "postgis_tiger_geocoder"]), ("18-3.7", [])])
def test_the_extensions_and_the_template_of_the_postgis_image(tag, geocoder):
    extensions = ["postgis", "postgis_topology", *geocoder]
    assert convert(server(image=f"postgis/postgis:{tag}"))["create"]["databases"] == [
        {"name": "postgres", "extensions": extensions},
        {"name": "template_postgis", "extensions": extensions},
    ]


@pytest.mark.parametrize(
    ("image", "arguments", "options"),
    [
        ("postgres:16-alpine", "", ["--lc-collate=C"]),
        ("postgres:16-alpine", "--locale-provider=icu", ["--locale-provider=icu"]),
        ("postgres:16", "--set fsync=off", None),
    ],
)
def test_alpine_images_sort_by_code_point(image, arguments, options):
    settings = convert(server(image=image, variables=f"POSTGRES_INITDB_ARGS: '{arguments}'"))["settings"]
    assert settings.get("postgres.initdb_options") == options
    assert ("postgres.parameters" in settings) == ("fsync" in arguments)


def test_bitnamis_variables_and_a_secret(capsys):
    write("password.txt", b"from a file\r\n")
    variables = "POSTGRESQL_USERNAME: app, POSTGRESQL_DATABASE: shop, POSTGRESQL_PASSWORD_FILE: /run/secrets/pw"
    project = convert(server("secrets: [pw]", "bitnami/postgresql", variables) + "secrets: {pw: {file: password.txt}}")
    assert list(project["settings"].values()) == ["app", "shop", "password.txt"]
    report = capsys.readouterr().out
    assert "not read" not in report
    assert "not converted" not in report


def test_parameters_and_arguments_of_initdb(capsys, monkeypatch):
    monkeypatch.setattr(locales, "is_available", lambda name: name == "C")
    write("my.conf", "# work_mem = 1MB\nwork_mem = 8MB # comment\nsearch_path 'a, b'\nssl = on\nport = 6000\n")
    command = "-c config_file=/etc/my.conf -cfsync=off --max-connections=9 -c listen_addresses=*"
    arguments = "--auth-host md5 -E UTF8 --lc-collate='C' --lc-ctype=xx_XX --wal-segsize=32"
    fields = f"command: '{command}', volumes: [./my.conf:/etc/my.conf], ports: [6001:6000]"
    project = convert(server(fields, variables=f'POSTGRES_INITDB_ARGS: "{arguments}"'))
    assert project["settings"]["postgres.parameters"] == [
        "work_mem=8MB",
        "search_path=a, b",
        "fsync=off",
        "max_connections=9",
    ]
    assert project["settings"]["postgres.initdb_options"] == ["--encoding=UTF8", "--lc-collate=C"]
    assert project["ports"] == {"postgres": 6001}
    report = capsys.readouterr().out
    assert "parameters are not converted: ssl\n" in report
    assert "--lc-ctype=xx_XX (the locale is not available), --wal-segsize\n" in report


def test_init_files_are_ordered_by_their_names_in_the_container(capsys):
    write("z.sql", "")
    write("a.sh", "for each in $POSTGRES_MULTIPLE_DATABASES; do createdb -U $POSTGRES_USER $each; done")
    mounts = {"a.sh": "2.sh", "z.sql": "1.sql", "missing.sql": "3.sql"}
    volumes = ", ".join(f"./{source}:/docker-entrypoint-initdb.d/{name}:ro" for source, name in mounts.items())
    project = convert(server(f"volumes: [{volumes}]", variables="POSTGRES_USER: a, POSTGRES_MULTIPLE_DATABASES: b c"))
    assert project["create"] == {"databases": [{"name": "a", "init": ["z.sql", "a.sh"]}]}
    assert project["env"] == {"POSTGRES_MULTIPLE_DATABASES": "b c"}
    assert "missing.sql does not exist" in capsys.readouterr().out


def test_several_containers_share_one_server(capsys):
    project = convert("""
        services:
          db: {image: postgres, ports: [5432:5432], environment: [POSTGRES_USER=a, POSTGRES_PASSWORD=x]}
          dev: {image: postgres, ports: [5433:5432], environment: [POSTGRES_USER=a, POSTGRES_PASSWORD=x, POSTGRES_DB=t]}
          other: {image: postgres, environment: [POSTGRES_USER=b, POSTGRES_PASSWORD=y]}
          twin: {image: postgres, environment: [POSTGRES_USER=a, POSTGRES_PASSWORD=x]}
          clash: {image: postgres, environment: [POSTGRES_USER=b, POSTGRES_PASSWORD=z, POSTGRES_DB=c]}
          copy: {image: postgres, command: "bash -c 'pg_basebackup -h db -D /data && postgres'"}
          job: {image: postgres, command: psql -h db -f seed.sql}
    """)
    assert project["ports"] == {"postgres": [5432, 5433]}
    assert project["create"] == {
        "roles": [{"name": "b", "superuser": True, "password": "y"}],
        "databases": ["a", {"name": "t", "owner": "a"}, {"name": "b", "owner": "b"}],
    }
    report = capsys.readouterr().out
    assert "copy  (it is a replica" in report
    for reason in ("share the database a with db", "share the role b with other", "does not only start the server"):
        assert reason in report


def application(variables):
    return "  web:\n    build: .\n    environment:\n" + "".join(f"      {n}: '{v}'\n" for n, v in variables.items())


def test_the_applications_variables():
    expected = {
        "DATABASE_URL": ("postgres://postgres:secret@db/shop", "postgres://postgres:secret@${PGHOST}:${PGPORT}/shop"),
        "SPRING_DATASOURCE_URL": (
            "jdbc:postgresql://db:5432/shop?a=b",
            "jdbc:postgresql://${PGHOST}:${PGPORT}/shop?a=b",
        ),
        "SPRING_DATASOURCE_PASSWORD": ("secret", "${PGPASSWORD}"),
        "DB_HOST": ("db", "${PGHOST}"),
        "DB_PORT": ("5432", "${PGPORT}"),
        "DB_USER": ("app", "app"),
        "DSN": ("host=db user=app port=5432", "host=${PGHOST} port=${PGPORT} user=app"),
        "Connection": ("Host=db;Username=app", "Host=${PGHOST};port=${PGPORT};Username=app"),
        "PGHOST": ("db", None),
        "PGPORT": ("5432", None),
        "DB_TYPE": ("postgres", None),
        "ADMIN_PASSWORD": ("secret", None),
    }
    project = convert(server("ports: [5433:5432]") + application({name: old for name, (old, _) in expected.items()}))
    assert project["env"] == {name: new for name, (_, new) in expected.items() if new}
    assert project["ports"] == {"postgres": 5433}


def test_an_application_that_was_trusted_gets_the_password(capsys):
    variables = {"A_URL": "postgresql://postgres@db/a", "B_URL": "jdbc:postgresql://db/b", "DB_PASSWORD": "any"}
    project = convert(
        server("ports: [5432:5432]", variables="POSTGRES_HOST_AUTH_METHOD: trust")
        + application(variables | {"DB_URL": "postgres://db"})
    )
    assert project["env"] == {
        "A_URL": "postgresql://postgres:${PGPASSWORD}@${PGHOST}:${PGPORT}/a",
        "B_URL": "jdbc:postgresql://${PGHOST}:${PGPORT}/b?password=${PGPASSWORD}",
        "DB_PASSWORD": "${PGPASSWORD}",
        "DB_URL": "postgres://${PGHOST}:${PGPORT}",
    }
    assert "postgres.password" not in project["settings"]
    assert "every role needs a password" in capsys.readouterr().out


def test_pgbouncer_and_pgadmin(capsys):
    tools = "  pool: {image: edoburu/pgbouncer, ports: [6432:5432], environment: [DB_HOST=db]}\n"
    tools += "  ui: {image: dpage/pgadmin4}\n"
    project = convert(server("ports: [5432:5432]") + tools + application({"URL": "postgres://a:secret@pool:5432/b"}))
    assert project["ports"] == {"postgres": [5432, 6432]}
    assert project["env"] == {"URL": "postgres://a:secret@${PGHOST}:${PGPORT}/b"}
    report = capsys.readouterr().out
    assert "there is no pooling" in report
    assert "such as: ui to db" in report


@pytest.mark.parametrize(
    ("statement", "password", "note"),
    [
        ("ALTER USER postgres WITH PASSWORD 'other';", "other", "is the one that an init file sets"),
        ("ALTER USER postgres PASSWORD '$(cat file)';", "secret", "write the same password"),
        ("ALTER USER postgres PASSWORD '$POSTGRES_PASSWORD';", "secret", "read them first"),
        ("ALTER USER app PASSWORD 'other';", "secret", "read them first"),
    ],
)
def test_an_init_file_that_sets_the_superusers_password(statement, password, note, capsys):
    write("a.sh", f'psql -c "{statement}"')
    project = convert(server("volumes: [./a.sh:/docker-entrypoint-initdb.d/a.sh]"))
    assert project["settings"]["postgres.password"] == password
    assert note in capsys.readouterr().out


@pytest.mark.parametrize(("level", "is_noted"), [("minimal", True), ("replica", False), ("logical", False)])
def test_only_the_minimal_wal_level_gets_a_note(level, is_noted, capsys):
    assert "postgres.parameters" not in convert(server(f"command: -c wal_level={level}"))["settings"]
    assert ("not converted: wal_level" in capsys.readouterr().out) == is_noted


@pytest.mark.parametrize(
    ("variables", "options"),
    [
        ("LANG: C.UTF-8", ["--locale=C.UTF-8"]),
        ("LANG: en_US.utf8, LC_COLLATE: C", ["--lc-collate=C"]),
        ("LC_ALL: C, LC_COLLATE: C.UTF-8", ["--locale=C"]),
        ("LC_COLLATE: C, POSTGRES_INITDB_ARGS: --locale C.UTF-8", ["--locale=C.UTF-8"]),
    ],
)
def test_the_locale_of_the_environment_is_converted(variables, options):
    project = convert(server(variables=variables))
    assert project["settings"]["postgres.initdb_options"] == options
