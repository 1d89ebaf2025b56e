"""The variables that `orrery init` copies with local addresses, and the secrets that it does not copy."""

from pathlib import Path

import pytest

from orrery.project.file import load_project
from tests.unit.orrery.init.compose_files import PLAIN, convert, write


def test_aws_keys_from_the_env_file_are_not_written():
    write(".env", "export KEY=real-key\r\nSECRET=\"real-${KEY}\" # comment\r\nPASSWORD='a$b'\r\n")
    text = PLAIN.replace("admin", "$KEY").replace(": password", ": $SECRET").replace("hunter2", "${PASSWORD}")
    settings = convert(text)["settings"]
    assert settings.keys() == {"cache.password", "objects.dialect", "dev.allowed_origins"}
    assert settings["cache.password"] == "${PASSWORD}"
    assert "cache.password=a$b" in load_project(Path("orrery.toml")).settings


def test_an_application_gets_local_addresses(capsys):
    project = convert("""
        services:
          redis: {image: redis, ports: [6380:6379]}
          db: {image: mysql}
          web:
            build: .
            environment:
              BROKER: redis://:redis@redis:6379/1
              REDIS_HOST: redis
              CACHE_DRIVER: redis
              DATABASE_URL: mysql://redis:1234@db/redis
    """)
    assert project["env"] == {
        "BROKER": "redis://:redis@${ORRERY_HOST}:${ORRERY_REDIS_PORT}/1",
        "REDIS_HOST": "${ORRERY_HOST}",
        "REDIS_PORT": "${ORRERY_REDIS_PORT}",
    }
    assert project["ports"] == {"redis": [6380, 6379]}
    assert "`orrery run -- COMMAND`: probably web\n" in capsys.readouterr().out


@pytest.mark.parametrize(("source", "is_application"), [(".", True), ("./", True), ("..", True), ("./data", False)])
def test_a_container_that_mounts_the_project_is_an_application(source, is_application):
    project = convert(f"""
        services:
          dynamodb: {{image: amazon/dynamodb-local, ports: [8000:8000]}}
          tests:
            image: node
            volumes: ["{source}:/app"]
            environment: [ENDPOINT=http://dynamodb:8000]
    """)
    assert project.get("env") == (
        {"ENDPOINT": "http://${ORRERY_HOST}:${ORRERY_DYNAMODB_PORT}"} if is_application else None
    )


def test_secrets_from_outside_the_compose_file_are_not_copied_to_variables(capsys):
    write(".env", "STRIPE_KEY=sk-live\nOUTSIDE=real-secret\nCACHE=hunter2\nBUCKET=photos")
    write("aws/1.sh", "echo $STRIPE_KEY $TEST_KEY $BUCKET")
    project = convert("""
        services:
          redis: {image: redis, command: --requirepass $CACHE}
          aws:
            image: localstack/localstack
            environment: [STRIPE_KEY, TEST_KEY=dummy, BUCKET]
            volumes: [./aws:/etc/localstack/init/ready.d]
          web:
            build: .
            environment:
              - STORAGE=http://user:$OUTSIDE@aws:4566/a
              - QUEUE=http://aws:4566/?token=$OUTSIDE
              - JOINED=http://user:x$OUTSIDE@aws:4566/a
              - AUTH_CACHE=redis://:$CACHE@redis:6379
    """)
    assert project["env"] == {
        "STRIPE_KEY": "${STRIPE_KEY}",
        "TEST_KEY": "dummy",
        "BUCKET": "${BUCKET}",
        "STORAGE": "http://user:${OUTSIDE}@${ORRERY_HOST}:${ORRERY_AWS_PORT}/a",
        "QUEUE": "http://${ORRERY_HOST}:${ORRERY_AWS_PORT}/?token=${OUTSIDE}",
        "AUTH_CACHE": "redis://:${CACHE}@${ORRERY_HOST}:${ORRERY_REDIS_PORT}",
    }
    assert "JOINED is not copied, because it may contain a secret" in capsys.readouterr().out


def test_a_variable_that_a_shell_cannot_export_is_omitted(capsys):
    project = convert("services: {redis: {image: redis}, web: {build: ., environment: [spring.redis.host=redis]}}")
    assert "env" not in project
    assert "spring.redis.host is not copied" in capsys.readouterr().out


@pytest.mark.parametrize(
    "client",
    [
        "build: ., environment: [AWS_REGION=eu-west-1]",
        "image: aws-cli, command: sqs create-queue --queue-name a --region eu-west-1",
        "image: aws-cli, command: sqs create-queue --queue-name a, environment: [AWS_DEFAULT_REGION=eu-west-1]",
    ],
)
def test_the_region_of_an_application_or_a_setup_job_is_kept(client):
    project = convert(f"services: {{aws: {{image: localstack}}, client: {{{client}, depends_on: [aws]}}}}")
    assert project["env"]["AWS_REGION"] == "eu-west-1"


def test_only_minios_own_domains_name_buckets():
    project = convert("""
        services:
          s3: {image: minio/minio, environment: [MINIO_DOMAIN=s3], networks: {default: {aliases: [minio.localhost]}}}
          web: {build: ., environment: {S3: "http://minio.localhost:9000"}}
    """)
    assert project["env"] == {"S3": "http://${ORRERY_HOST}:${ORRERY_S3_PORT}"}


def test_an_applications_addresses_keep_their_buckets():
    project = convert("""
        services:
          minio: {image: minio/minio, environment: [MINIO_DOMAIN=minio], networks: {default: {aliases: [site.minio]}}}
          web: {build: ., environment: {SITE: "http://site.minio:9000", FILES: "s3://minio/a", S3: "s3://minio:9000"}}
    """)
    assert project["env"] == {
        "SITE": "http://site.localhost:${ORRERY_S3_PORT}",
        "S3": "s3://${ORRERY_HOST}:${ORRERY_S3_PORT}",
    }


def test_the_variables_of_every_script_are_copied_unless_they_redirect_clients(capsys):
    write("ready/a.sh", "echo $(printenv AWS_BUCKET) $AWS_ENDPOINT_URL $AWS_ACCESS_KEY_ID ${AWS_PROFILE} $AWS_ENDPOINT")
    write("ready/b.py", "os.getenv('QUEUE'); logging.UNUSED; 'the aws resources for tests'")
    variables = "[AWS_BUCKET=a, QUEUE=b, AWS_ENDPOINT_URL=c, AWS_ACCESS_KEY_ID=d, AWS_PROFILE=e, UNUSED=f"
    variables += ", 'AWS_ENDPOINT=http://a:4566']"
    mount = "./ready:/etc/localstack/init/ready.d"
    project = convert(
        f"services: {{a: {{image: localstack/localstack, volumes: [{mount}], environment: {variables}}}}}"
    )
    assert project["env"] == {"AWS_BUCKET": "a", "QUEUE": "b", "AWS_ENDPOINT": "${AWS_ENDPOINT_URL}"}
    report = capsys.readouterr().out
    assert ("AWS_PROFILE is not copied" in report, "resources" in report) == (True, False)


def test_an_applications_outside_values_are_not_copied_and_conflicts_are_reported(capsys):
    write(".env", "PW=a/b")
    project = convert("""
        services:
          cache: {image: redis}
          web: {build: ., environment: {A: "redis://${PW}@cache:6379", B: "redis://cache:6379/0"}}
          test: {build: ., environment: {B: "redis://cache:6379/9"}}
    """)
    assert project["env"].keys() == {"A", "B"}
    report = capsys.readouterr().out
    assert project["env"]["A"].startswith("redis://${PW}@")
    assert "test has another value of B" in report


def test_no_variable_gets_the_address_of_a_container_that_stays(capsys):
    project = convert("""
        services:
          redis: {image: redis}
          shared: {image: redis, profiles: [tools], ports: ["6379:6379"]}
          minio: {image: minio/minio, ports: ["9090:9000"]}
          clickhouse: {image: clickhouse/clickhouse-server, ports: ["9000:9000"]}
          app: {build: ., environment: {A: "redis://redis:6379/0", B_HOST: redis, C_HOST: minio, D: "minio:9000"}}
    """)
    assert project["env"] == {
        "A": "redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}/0",
        "D": "${ORRERY_HOST}:${ORRERY_S3_PORT}",
    }
    assert project["ports"]["s3"] == 9090
    assert capsys.readouterr().out.count("is not copied, because another container publishes port") == 2


def test_address_forms_and_redpandas_other_ports(capsys):
    project = convert("""
        services:
          panda: {image: redpandadata/redpanda, ports: ["9092:9092", "18081:18081"]}
          app:
            build: .
            environment: {A: '["panda:9092"]', B: "-Dx=panda:9092", C_ENDPOINT: panda, D: "panda:8081"}
    """)
    assert project["env"] == {
        "A": '["${ORRERY_HOST}:${ORRERY_KAFKA_PORT}"]',
        "B": "-Dx=${ORRERY_HOST}:${ORRERY_KAFKA_PORT}",
        "C_ENDPOINT": "${ORRERY_HOST}",
    }
    assert "its schema registry, HTTP proxy and admin API are not served" in capsys.readouterr().out


def test_a_host_brings_its_port_and_a_server_that_stays_is_reported(capsys):
    write("a.env", "NUMBER=3")
    write("b.env", "CACHE_URL=redis://redis:6380/${NUMBER}")
    project = convert("""
        services:
          redis: {image: redis, command: redis-server --port 6380, ports: ["6380:6380"]}
          queue: {image: redis}
          app:
            build: .
            env_file: [a.env, b.env]
            environment:
              {HOST_MAIN: redis, PORT_MAIN: 6380, PORT: 6380, SERVER_CACHE_TYPE: redis, REDIS_URL: "redis://queue"}
          worker: {build: ., environment: {CACHE_URL: "redis://queue", OPTIONS: "redis,ssl=false"}}
    """)
    assert project["env"] == {
        "CACHE_URL": "redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}/3",
        "HOST_MAIN": "${ORRERY_HOST}",
        "PORT_MAIN": "${ORRERY_REDIS_PORT}",
    }
    report = capsys.readouterr().out
    assert "queue publishes no fixed port (REDIS_URL)" in report
    assert "OPTIONS is not copied; if it is an address of redis" in report


def test_only_hosts_and_their_own_ports_are_copied(capsys):
    project = convert("""
        services:
          redis: {image: redis, ports: ["6379:6379"]}
          queue: {image: redis, ports: ["6381:6379"]}
          app:
            build: .
            environment:
              {CACHE_HOST: redis, CACHE_PORT: 6379, QUEUE_HOST: queue, QUEUE_PORT: 6379, REDISHOST: redis,
               SERVER_SESSION_STORE: redis, GHOST_ADAPTER: redis, REDIS_HOST_PASSWORD: redis,
               HOST_VALKEY: redis, PROXY_PASS: redis,
               BROKER: "redis://redis;redis://redis"}
    """)
    assert project["env"] == {
        "CACHE_HOST": "${ORRERY_HOST}",
        "CACHE_PORT": "${ORRERY_REDIS_PORT}",
        "REDISHOST": "${ORRERY_HOST}",
        "HOST_VALKEY": "${ORRERY_HOST}",
        "BROKER": "redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT};redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}",
    }
    report = capsys.readouterr().out
    assert "REDISHOST is copied without a port; if that is in CACHE_PORT or QUEUE_PORT" in report
    assert "GHOST_ADAPTER is not copied" in report
    assert "PROXY_PASS is not copied" in report


@pytest.mark.parametrize("command", ["redis-cli -a $WORD set a 1", "redis-cli auth ${WORD}", "redis-cli 'a`b' $WORD"])
def test_the_report_does_not_quote_a_job_s_arguments_from_dot_env(capsys, command):
    write(".env", "WORD=hunter2")
    convert(f"""
        services:
          redis: {{image: redis, ports: ["6379:6379"]}}
          seed: {{image: redis, command: "{command}"}}
    """)
    report = capsys.readouterr().out
    assert "`redis-cli " in report
    assert "hunter2" not in report


def test_links_and_the_other_forms_of_env_file_are_read():
    write(".env", "SECOND_URL=redis://cache/2")
    write("names.env", "SECOND_URL\nUNSET_URL")
    write("raw.env", '# A=b\r\nRAW_URL=redis://cache/1?name=a$b"c"\r\n')
    project = convert("""
        services:
          redis: {image: redis, ports: ["6379:6379"]}
          app:
            build: .
            links: ["redis:cache"]
            env_file: [names.env, {path: raw.env, format: raw}]
            environment: {CACHE_HOST: cache}
    """)
    assert project["env"] == {
        "SECOND_URL": "redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}/2",
        "RAW_URL": 'redis://${ORRERY_HOST}:${ORRERY_REDIS_PORT}/1?name=a$$b"c"',
        "CACHE_HOST": "${ORRERY_HOST}",
        "CACHE_PORT": "${ORRERY_REDIS_PORT}",
    }


def test_a_link_s_alias_hides_the_container_of_that_name():
    project = convert("""
        services:
          redis: {image: redis, ports: ["6379:6379"]}
          other: {image: redis}
          app: {build: ., links: ["other:redis"], environment: {CACHE_URL: "redis://redis/1", PATH_URL: "file:///a"}}
    """)
    assert "env" not in project
