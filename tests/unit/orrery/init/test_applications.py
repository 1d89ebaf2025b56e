"""What `orrery init` takes from applications, Dockerfiles and workflows, and what it reports about them."""

import tomllib
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from orrery.init.command import format_project
from orrery.init.compose_program import load_project_files
from orrery.init.plan import make_plan
from orrery.project.file import load_project
from plugin.errors import OperatorError
from tests.unit.mutations import mutations_of
from tests.unit.orrery.init.compose_files import convert, write

DOCKERFILE = """\
ARG VERSION=15
FROM --platform=linux/amd64 postgres:${VERSION}-alpine AS base
# The login
ENV POSTGRES_USER=shop \\
    POSTGRES_PASSWORD="a b"
FROM base
COPY *.sql /docker-entrypoint-initdb.d/
CMD ["postgres", "-c", "fsync=off"]
"""
WORKFLOW = """\
on: push
env: {USER_NAME: shop}
jobs:
  lint: {steps: [{run: echo $HOME}]}
  test:
    strategy: {matrix: {cache: ["redis:7", valkey/valkey]}}
    services:
      db:
        image: postgres
        env: {POSTGRES_USER: "${{ env.USER_NAME }}", POSTGRES_PASSWORD: a$b}
        options: --health-cmd "pg_isready -U shop" -e POSTGRES_DB=tests
        ports: [5433:5432]
      cache: {image: "${{ matrix.cache }}", ports: [6379/tcp]}
      mail: {image: "${{ matrix.mail && 'axllent/mailpit' || '' }}"}
    steps:
      - run: make test
        env:
          DATABASE_URL: postgres://shop:a$b@localhost:5433/tests
          REDIS_URL: redis://localhost:${{ job.services.cache.ports[6379] }}/2
          TOKEN: ${{ secrets.TOKEN }}
"""


def test_the_report_starts_with_the_tasks(capsys):
    convert("""
        services:
          cache: {image: redis, ports: [6379:6379]}
          web: {build: ., environment: {CACHE: "redis://cache", SEARCH: "http://solr:8983", LEVEL: debug}}
          ui: {image: redis/redisinsight, depends_on: [cache]}
          solr: {image: solr}
    """)
    assert capsys.readouterr().out.splitlines()[2:] == [
        "To do:",
        "  1. Free the ports: docker compose -f compose.yml stop cache",
        "  2. Containers cannot reach Orrery. Use `orrery init --override`, "
        "or run those that need it on this machine with `orrery run -- COMMAND`: probably web",
        "  3. Use `orrery init --override` if you need connections from containers, such as: ui to cache",
        "  4. On the host, other containers' names do not resolve. Use `orrery init --override`, "
        "or publish each port that you need and use localhost: solr publishes no fixed port (SEARCH)",
        "  5. Add to [env] those variables that you need on the host: LEVEL",
        "Replaced:",
        "  cache  redis on 6379",
        "Still needs compose:",
        "  ui, solr",
    ]


def test_a_shared_env_file_is_loaded_and_causes_no_false_notes(capsys):
    write("app.env", "ADMIN_PASSWORD=pw-1\nPOSTGRES_HOST=db\nPOSTGRES_PASSWORD=pw-1\nSECRET_KEY=abc\n")
    project = convert("""
        services:
          db: {image: postgres, env_file: app.env}
          proxy: {image: caddy, env_file: app.env}
          web: {build: ., env_file: app.env}
          worker: {build: ., env_file: app.env}
    """)
    assert project["env_file"] == ["app.env"]
    assert project["settings"]["postgres.password"] == "${POSTGRES_PASSWORD}"
    report = capsys.readouterr().out
    assert [text for text in ("another value", "SECRET_KEY", "proxy to db") if text in report] == []
    assert "pw-1" not in Path("orrery.toml").read_text()


def test_a_password_keeps_its_variable_its_default_and_its_literal_dollar_signs():
    write("cache.env", "REDIS_PASSWORD=first")
    project = convert("""
        services:
          db: {image: postgres, environment: {POSTGRES_PASSWORD: "${PW:-postgres}", POSTGRES_USER: "$${A}"}}
          cache: {image: bitnami/redis, env_file: cache.env}
    """)
    assert project["settings"]["postgres.password"] == "${PW:-postgres}"
    write("cache.env", "REDIS_PASSWORD=second")
    expected = {"postgres.password=postgres", "postgres.user=${A}", "cache.password=second"}
    assert expected <= set(load_project(Path("orrery.toml")).settings)


def test_only_a_file_that_reads_variables_gets_env_file_and_escapes():
    project = convert("services: {db: {image: postgres, environment: {POSTGRES_PASSWORD: 'a$${B}'}}}")
    assert "env_file" not in project
    assert project["settings"]["postgres.password"] == "a${B}"


def test_an_env_file_with_an_invalid_line_is_not_listed(capsys):
    write("cache.env", "REDIS_PASSWORD=first\nnot an assignment\n")
    project = convert("services: {cache: {image: bitnami/redis, env_file: cache.env}}")
    assert "env_file" not in project
    assert "Correct cache.env, line 2" in capsys.readouterr().out


def test_addresses_in_mounted_files_are_converted_or_reported(capsys):
    write(".env", "DB_HOST=pgsql\nREDIS_HOST=redis\nAPP_ENV=local\n")
    write("config/database.yml", "# host: pgsql\nadapter: pgsql\ndefault:\n  host: pgsql\n")
    write("config/cache.php", "'driver' => 'redis',\n'url' => 'redis://localhost:6379',\n")
    project = convert("""
        services:
          web: {image: php, volumes: [".:/app"]}
          pgsql: {image: postgres}
          redis: {image: redis}
    """)
    assert project["env"] == {
        "DB_HOST": "${ORRERY_HOST}",
        "DB_PORT": "${PGPORT}",
        "REDIS_HOST": "${ORRERY_HOST}",
        "REDIS_PORT": "${ORRERY_REDIS_PORT}",
    }
    assert "env_file" not in project
    assert (
        "These lines name replaced containers: config/database.yml:4 (pgsql:5432 is localhost:5432);"
        in capsys.readouterr().out
    )


@pytest.mark.parametrize(
    ("own", "is_private"),
    [
        ("cache: {image: redis}, web: {build: ., depends_on: [cache]}", True),
        ("cache: {image: redis, ports: [6379:6379]}", True),
        ("mail: {image: axllent/mailpit, ports: [1025:1025]}", False),
        ("cache: {image: redis}, web: {build: ., depends_on: [cache, store]}", False),
        ("cache: {image: redis, profiles: [a]}, web: {build: ., depends_on: [cache]}", False),
    ],
)
def test_the_private_database_of_a_remaining_container_stays(own, is_private, capsys):
    project = convert(f"services: {{store: {{image: postgres}}, sso: {{image: keycloak, depends_on: [store]}}, {own}}}")
    assert ("postgres" not in project["services"]) == is_private
    assert ("store  (it seems to belong to sso)" in capsys.readouterr().out) == is_private


def test_a_release_of_the_project_is_its_application():
    project = convert("""
        name: wiki-deployment
        services:
          main: {image: example/wiki, environment: [CACHE=redis://redis]}
          other: {image: example/crawler, environment: [QUEUE=redis://redis]}
          redis: {image: redis}
    """)
    assert project["env"] == {"CACHE": "${REDIS_URL}"}


def test_a_built_server_is_replaced_unless_its_dockerfile_changes_it(capsys):
    write("db/Dockerfile", DOCKERFILE)
    write("db/schema.sql", "")
    write("mail.Dockerfile", "FROM node\nRUN npm i -g maildev@2.0.5\nCMD maildev\n")
    write("search/Dockerfile", "FROM opensearchproject/opensearch\nRUN opensearch-plugin install a\n")
    project = convert("""
        services:
          db: {build: db}
          catcher: {build: {dockerfile: mail.Dockerfile}}
          search: {build: search}
          storage: {image: dxflrs/garage}
    """)
    assert project["services"] == ["postgres", "mail"]
    assert project["hosts"]["catcher"] == {"smtp": 1025, "mail": 1080}
    assert project["create"]["databases"] == [{"name": "shop", "init": ["db/schema.sql"]}]
    assert project["settings"]["postgres.parameters"] == ["fsync=off"]
    report = capsys.readouterr().out
    assert "add opensearch to `services`" in report
    assert "add s3 to `services`" in report


def test_the_services_of_a_workflow(capsys):
    project = convert(WORKFLOW)
    assert (project["services"], project["ports"]) == (["postgres", "redis", "mail"], {"postgres": 5433})
    assert project["settings"] == {
        "postgres.user": "shop",
        "postgres.database": "tests",
        "postgres.password": "a$b",
        "notifications.mail.offers_auth": False,
    }
    assert project["env"] == {
        "DATABASE_URL": "postgres://shop:a$$b@${PGHOST}:${PGPORT}/tests",
        "REDIS_URL": "redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}/2",
    }
    assert "1. Remove db, cache, mail from the workflow's `services`" in capsys.readouterr().out


def test_the_options_of_a_workflows_service():
    project = convert("""
        on: push
        jobs:
          test:
            services:
              db: {image: postgres, options: -p 5433:5432 --publish=5434:5432 --env=POSTGRES_DB=a -ePOSTGRES_USER=b}
            env: {DB_HOST: 127.0.0.1, DB_PORT: 5433, OTHER: "http://localhost:3000"}
    """)
    assert project["ports"] == {"postgres": [5433, 5434]}
    assert project["settings"] == {"postgres.database": "a", "postgres.user": "b"}
    assert project["env"] == {"DB_HOST": "${ORRERY_HOST}", "DB_PORT": "${PGPORT}"}


def test_each_job_of_a_workflow_keeps_its_service(capsys):
    project = convert("""
        on: push
        jobs:
          unit:
            services: &unit
              db: {image: postgres, env: {POSTGRES_DB: unit}, ports: [5432:5432]}
              cache: {image: redis, ports: [6379:6379]}
          same: {services: *unit}
          browser:
            services:
              db: {image: postgres, env: {POSTGRES_DB: browser}, ports: [5432:5432]}
              cache: {image: redis, ports: [6380:6379]}
          other: {services: {db: {image: mysql}}}
    """)
    assert project["create"]["databases"] == ["unit", {"name": "browser", "owner": "postgres"}]
    assert project["ports"] == {"redis": [6379, 6380]}
    report = capsys.readouterr().out
    assert report.endswith("Still needs `services`:\n  db of job other\n")
    assert "same" not in report


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(mutations_of(WORKFLOW.encode()), mutations_of(DOCKERFILE.encode()))
def test_a_mutated_workflow_or_dockerfile_gives_valid_toml_or_an_error(workflow, dockerfile):
    write("ci.yml", workflow)
    write("Dockerfile", dockerfile)
    write("compose.yml", "services: {db: {build: .}}")
    for name in ("ci.yml", "compose.yml"):
        with suppress(OperatorError):
            assert tomllib.loads(format_project(make_plan(load_project_files([name], {}), {}).total))["dev"]
