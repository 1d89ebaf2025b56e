"""The buckets, queues and topics that `orrery init` finds in setup jobs and variables."""

import pytest

from tests.unit.orrery.init.compose_files import PLAIN, convert


def test_setup_jobs_become_resources(capsys):
    project = convert("""
        services:
          minio: {image: minio/minio, command: "-c 'mkdir -p /data/logs && minio server /data'", entrypoint: sh}
          buckets:
            image: minio/mc
            entrypoint: >
              /bin/sh -c "
              until (/usr/bin/mc alias set local http://minio:9000 a b) do echo waiting && sleep 1; done;
              mc mb --ignore-existing local/media local/old >/dev/null 2>&1; \\
              mc anonymous set download local/media; mc version enable local/old; exit 0"
          files: {image: minio/mc, command: cp /seed local/media}
          kafka:
            image: wurstmeister/kafka
            environment: {KAFKA_CREATE_TOPICS: "a:3:1,b:1:1:compact"}
          topics:
            image: confluentinc/cp-kafka
            command:
              - bash
              - -c
              - |
                # The broker's topics
                kafka-topics --bootstrap-server kafka:9092 --create \\
                  --topic c --partitions=2
          loop: {image: minio/mc, entrypoint: [sh, -c, "mc mb local/$$NAME"]}
    """)
    assert project["create"] == {
        "buckets": ["logs", "media", {"name": "old", "versioning": True}],
        "topics": [
            {"name": "a", "partitions": 3},
            {"name": "b", "partitions": 1, "config": {"cleanup.policy": "compact"}},
            {"name": "c", "partitions": 2},
        ],
    }
    kept = capsys.readouterr().out.partition("Still needs compose:")[2]
    assert "`mc cp /seed` cannot be converted" in kept
    assert "`mc mb local/$NAME` cannot be converted" in kept


def test_comments_and_redirections_in_a_job_are_not_arguments():
    script = "mc mb m/one >/dev/null 2>&1 # ; mc mb m/two\\nmc mb 'm/three' &> out/log; echo '#' ; mc mb m/four"
    project = convert(f'{PLAIN}  job: {{image: minio/mc, entrypoint: [sh, -c, "{script}"]}}\n')
    assert project["create"] == {"buckets": ["one", "three", "four"]}


@pytest.mark.parametrize(
    ("server", "link"),
    [
        ("image: minio/minio", "depends_on: [test]"),
        ("image: minio/minio", "network_mode: 'service:test'"),
        ("build: .", "entrypoint: [sh, -c, 'mc alias set m http://test:9000; mc mb m/abc']"),
        ("image: minio/minio", "environment: {MC_HOST_m: 'http://localhost:9100'}"),
        ("build: .", "environment: [H=test], entrypoint: [sh, -c, 'mc alias set m http://$$H:9000; mc mb m/abc']"),
        ("build: .", "environment: {MC_HOST_m: 'https://key:secret@test'}"),
    ],
)
def test_the_job_of_a_server_that_stays_in_compose_is_not_converted(server, link, capsys):
    job = f"{{image: minio/mc, command: mb m/abc, {link}}}"
    assert "create" not in convert(f"{PLAIN}  test: {{{server}}}\n  job: {job}\n")
    assert "it may set up test" in capsys.readouterr().out


def test_a_job_may_depend_on_an_unrelated_server_that_stays():
    job = "{image: minio/mc, command: mb m/abc, depends_on: [search]}"
    assert convert(f"{PLAIN}  search: {{image: elasticsearch:6.8.0}}\n  job: {job}\n")["create"] == {"buckets": ["abc"]}


def test_minio_keeps_its_domain_and_the_job_that_uses_its_alias():
    project = convert("""
        services:
          store: {image: minio/minio, environment: [MINIO_DOMAIN=s3.dev], networks: {default: {aliases: [s3]}}}
          job: {image: minio/mc, entrypoint: [sh, -c, "mc alias set m http://s3:9000; mc mb m/abc"]}
    """)
    assert project["create"] == {"buckets": ["abc"]}
    assert project["settings"]["objects.domains"] == ["s3.dev", "s3.localhost", "localhost"]
    assert project["settings"]["dev.allowed_hosts"] == ["s3.dev", "*.s3.dev"]


def test_a_job_may_name_zookeeper_and_its_grants_are_reported(capsys):
    project = convert("""
        services:
          zookeeper: {image: zookeeper}
          kafka: {image: wurstmeister/kafka, ports: [9092:9092]}
          store: {image: minio/minio}
          topics: {image: wurstmeister/kafka, command: "kafka-topics --zookeeper zookeeper:2181 --create --topic t"}
          buckets:
            image: minio/mc
            entrypoint: [sh, -c, "mc alias set m http://store:9000; mc anonymous set download m/abc"]
    """)
    assert project["create"] == {"buckets": ["abc"], "topics": ["t"]}
    assert "anonymous access to abc is not converted" in capsys.readouterr().out


def test_a_job_that_stays_in_compose_is_not_a_second_server():
    project = convert("""
        services:
          kafka: {image: apache/kafka, ports: [9092:9092]}
          other: {image: apache/kafka, command: "kafka-topics --alter --topic a"}
          topics: {image: apache/kafka, command: "kafka-topics --create --topic t"}
    """)
    assert project["create"] == {"topics": ["t"]}


def test_the_region_of_mc_is_reported(capsys):
    convert(f"{PLAIN}  job: {{image: minio/mc, command: mb --region eu-west-1 m/abc}}\n")
    assert "its region eu-west-1 is not converted" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("option", "text"),
    [
        ("--acl public-read", "cannot be converted"),
        ("--grant-read id=a", "cannot be converted"),
        ("--region x", "region x"),
        ("--create-bucket-configuration LocationConstraint=x", "region x"),
    ],
)
def test_a_jobs_other_options_are_not_dropped_silently(option, text, capsys):
    convert(f"{PLAIN}  job: {{image: amazon/aws-cli, command: s3api create-bucket --bucket abc {option}}}\n")
    assert text in capsys.readouterr().out


def test_bitnamis_anonymous_access_is_reported(capsys):
    project = convert("services: {s: {image: bitnami/minio, environment: {MINIO_DEFAULT_BUCKETS: 'abc:download'}}}")
    assert project["create"] == {"buckets": ["abc"]}
    assert "anonymous access to abc is not converted" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("script", "created"),
    [
        ("mc mb -l m/abc", None),
        ("mc rb m/abc; mc mb -p m/abc m/probe; mc rb m/probe", {"buckets": ["abc"]}),
        ("rpk topic create a -p2 b -X brokers=k:9092", {"topics": [{"name": n, "partitions": 2} for n in "ab"]}),
        ("rpk topic create a --dry", None),
    ],
)
def test_the_options_of_setup_commands_are_understood_or_not_converted(script, created):
    job = f'{{image: minio/mc, entrypoint: [sh, -c, "{script}"]}}'
    assert convert(f"{PLAIN}  k: {{image: redpandadata/redpanda}}\n  job: {job}\n").get("create") == created


def test_topics_have_a_chosen_separator_and_no_options(capsys):
    variables = 'KAFKA_CREATE_TOPICS: "a; b; c:1:1:delete --config d=1", KAFKA_CREATE_TOPICS_SEPARATOR: ";"'
    project = convert(f"services: {{k: {{image: wurstmeister/kafka, environment: {{{variables}}}}}}}")
    assert project["create"] == {"topics": ["a", "b"]}
    assert "d=1' is not created" in capsys.readouterr().out


def test_topics_can_be_on_separate_lines():
    variables = r"""KAFKA_CREATE_TOPICS: "one\ntwo\n", KAFKA_CREATE_TOPICS_SEPARATOR: "$$'\n'" """
    project = convert(f"services: {{k: {{image: wurstmeister/kafka, environment: {{{variables}}}}}}}")
    assert project["create"] == {"topics": ["one", "two"]}
