"""The ports, settings and init scripts that `orrery init` takes from the containers that it replaces."""

import pytest

from tests.unit.orrery.init.compose_files import PLAIN, convert, write


def test_localstack_keeps_its_init_scripts_and_their_variables(capsys):
    write("aws/1.sh", 'awslocal sqs create-queue --queue-name "$QUEUE"\naws --region=x kms list-keys\n# aws ses x')
    project = convert("""
        services:
          aws:
            image: localstack/localstack:3
            environment: [SERVICES=s3, QUEUE=a$$b, DEBUG=1, AWS_DEFAULT_REGION=eu-west-1]
            ports: ["127.0.0.1:4567:4566", "4510-4559:4510-4559"]
            volumes:
              - {type: bind, source: ./aws, target: /etc/localstack/init/ready.d/}
              - data:/var/lib/localstack
          php: {image: php, ports: ["9000:9000"]}
    """)
    assert project["services"] == ["s3", "sqs"]
    assert project["ports"] == {"aws": 4567, "s3": False}
    assert project["create"] == {"init": ["aws"]}
    assert project["env"] == {"QUEUE": "a$$b", "AWS_REGION": "eu-west-1", "AWS_DEFAULT_REGION": "eu-west-1"}
    assert "does not have these AWS APIs: kms;" in capsys.readouterr().out


def test_mounted_data_is_not_run_and_is_reported_if_scripts_cannot_find_it(capsys):
    folder = "/etc/localstack/init/ready.d"
    data = [".env", "cors.json", "fixtures", "names"]
    write("a.sh", " ".join(f"{folder}/{name}" for name in data))
    for name in (".env", "cors.json", "fixtures/a.csv", "names"):
        write(name, "")
    volumes = ", ".join(f"./{name}:{folder}/{name}" for name in ("a.sh", *data))
    project = convert(f"services: {{aws: {{image: localstack/localstack, volumes: [{volumes}]}}}}")
    assert project["create"]["init"] == [".env", "a.sh", "cors.json", "fixtures"]
    output = capsys.readouterr().out
    assert [name for name in data if f"refers to {folder}/{name}," in output] == ["names"]


def test_kafka_serves_the_plaintext_listeners_of_all_brokers(capsys):
    project = convert("""
        services:
          zookeeper: {image: zookeeper}
          one:
            image: bitnami/kafka
            depends_on: [zookeeper]
            ports: [29092:29092, 9093:9093]
            environment:
              KAFKA_CFG_ADVERTISED_LISTENERS: IN://one:9092,OUT://localhost:29092,SAFE://localhost:9093
              KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: IN:PLAINTEXT,OUT:PLAINTEXT,SAFE:SSL
              KAFKA_CFG_AUTO_CREATE_TOPICS_ENABLE: false
              KAFKA_CFG_ZOOKEEPER_CONNECT: zookeeper:2181
          two:
            environment: [KAFKA_ZOOKEEPER_CONNECT=zookeeper:2181]
            image: redpandadata/redpanda
            command: [redpanda, start, "--advertise-kafka-addr in://two:9092,out://localhost:19092"]
            ports: [19092:19092]
    """)
    assert (project["profile"], project["ports"]) == ("standard", {"kafka": [29092, 19092]})
    assert project["settings"] == {"broker.auto_create_topics": False}
    output = capsys.readouterr().out
    assert "not served: SSL on port 9093" in output
    assert "Still needs compose" not in output


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ("{image: minio/mc, command: mb local/media}", {"objects.dialect", "dev.any_credentials"}),
        ("{image: minio/mc, command: admin user add local app secret}", {"objects.dialect"}),
        ("{image: minio/mc, entrypoint: /setup.sh}", {"objects.dialect"}),
        ("{image: softwaremill/elasticmq}", set()),
    ],
)
def test_minio_keeps_its_rules_unless_other_containers_conflict(other, expected):
    settings = convert(f"{PLAIN}  other: {other}\n")["settings"]
    assert settings.keys() & {"objects.dialect", "dev.any_credentials"} == expected


@pytest.mark.parametrize(
    ("container", "reason"),
    [
        ("{image: valkey/valkey}", "it would share its data with first"),
        ("{image: redis, command: --user default off}", "ACL users"),
        ("{image: redis, command: 'sh -c \"redis-server --cluster-enabled yes & redis-cli ping\"'}", "Cluster"),
        ("{image: elasticsearch:6.8.0}", "Elasticsearch 6"),
        ("{image: localstack/localstack, environment: [SERVICES=lambda]}", "does not have lambda"),
        ("{image: minio/minio, profiles: [s3]}", "COMPOSE_PROFILES=s3"),
        ("{image: minio/minio, ports: [6379:9000]}", "first also publishes port 6379"),
    ],
)
def test_a_container_that_cannot_be_replaced_is_listed_with_the_reason(container, reason, capsys):
    project = convert(f"services:\n  first: {{image: redis, ports: [6379:6379]}}\n  second: {container}")
    assert (project["services"], project["ports"]) == (["redis"], "standard")
    assert reason in capsys.readouterr().out.partition("Still needs compose:")[2]


def test_a_password_in_a_mounted_configuration_file_is_found():
    write("conf/redis.conf", '# the port\r\nport 7000\r\nrequirepass "two words"\r\n')
    project = convert("services: {a: {image: redis, command: /etc/r/redis.conf, volumes: ['./conf:/etc/r:ro']}}")
    assert (project["ports"], project["settings"]) == ({"redis": 7000}, {"cache.password": "two words"})


@pytest.mark.parametrize("image", ["amazon/dynamodb-local", "minio/minio", "apache/kafka", "localstack/localstack"])
def test_a_development_and_a_test_server_are_not_merged(image, capsys):
    convert(f"services: {{development: {{image: {image}}}, test: {{image: {image}}}}}")
    assert "it would share its data with development" in capsys.readouterr().out


def test_the_options_of_redis_that_clients_observe_are_converted(capsys):
    project = convert("services: {a: {image: redis, command: --notify-keyspace-events Ex --maxmemory 1gb --timeout x}}")
    assert project["settings"] == {"cache.parameters": ["maxmemory=1gb", "notify-keyspace-events=Ex"]}
    assert "its timeout is not converted" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("variables", "defaults"),
    [
        ("KAFKA_LOG_RETENTION_HOURS=-1", ["retention.ms=-1"]),
        ("KAFKA_LOG_RETENTION_HOURS=1, KAFKA_CFG_LOG_RETENTION_MINUTES=2", ["retention.ms=120000"]),
        ("KAFKA_LOG_RETENTION_HOURS=1, KAFKA_LOG_RETENTION_MS=5", ["retention.ms=5"]),
        (
            "KAFKA_LOG_CLEANUP_POLICY=compact, KAFKA_MESSAGE_MAX_BYTES=9",
            ["cleanup.policy=compact", "max.message.bytes=9"],
        ),
    ],
)
def test_the_defaults_of_topics_are_converted(variables, defaults):
    project = convert(
        f"services: {{a: {{image: kafka, environment: [{variables}, KAFKA_OFFSETS_RETENTION_MINUTES=61]}}}}"
    )
    assert project["settings"] == {"broker.topic_defaults": defaults, "broker.offsets_retention_hours": 2}


@pytest.mark.parametrize(
    ("definition", "value"),
    [
        ("'elasticsearch:8.15.0'", None),
        ("'elasticsearch:7.17.0'", "never"),
        ("'elasticsearch:8.15.0', environment: [action.destructive_requires_name=false]", "never"),
        ("opensearch, command: opensearch -Eaction.destructive_requires_name=true", "always"),
    ],
)
def test_a_search_server_keeps_its_rule_for_deletion_by_wildcard(definition, value):
    project = convert(f"services: {{a: {{image: {definition}}}}}")
    assert project.get("settings", {}).get("search.destructive_requires_name") == value


@pytest.mark.parametrize(
    ("services", "is_shared"),
    [
        ("a: {image: elasticmq}", True),
        ("a: {image: dynamodb-local, command: -jar DynamoDBLocal.jar -sharedDb}, b: {image: minio}", True),
        ("a: {image: dynamodb-local}", False),
        ("a: {image: elasticmq}, b: {image: localstack}", False),
    ],
)
def test_regions_share_a_namespace_if_they_did_in_every_emulator(services, is_shared):
    project = convert(f"services: {{{services}}}")
    assert project.get("settings", {}).get("aws.shared_regions", False) == is_shared


def test_a_value_that_orrery_rejects_becomes_a_note(capsys):
    project = convert(PLAIN.replace("admin", "ad(min!") + "  job: {image: minio/mc, command: mb m/Bad_Name m/good}\n")
    assert project["create"] == {"buckets": ["good"]}
    assert not any(name.startswith("aws.") for name in project["settings"])
    output = capsys.readouterr().out
    assert "not converted: aws.root_access_key" in output
    assert "not created: bucket 'Bad_Name'" in output


def test_a_distributed_minio_gets_the_port_of_its_load_balancer(capsys):
    node = '{image: minio/minio, command: "server --console-address :9001 http://minio{1...2}/data"}'
    project = convert(f"""
        services:
          minio1: {node}
          minio2: {node}
          nginx: {{image: nginx, ports: [9100:9000, 9001:9001], depends_on: [minio1, minio2]}}
    """)
    assert (project["profile"], project["ports"]) == ("small", {"s3": 9100})
    assert project["settings"]["objects.dialect"] == "minio"
    assert "Still needs compose" not in capsys.readouterr().out


def test_the_servers_that_the_host_uses_are_replaced(capsys):
    project = convert("""
        services:
          internal: {image: redis}
          published: {image: redis, ports: [6380:6379]}
          application: {build: ., image: shop/kafka, ports: [8080:8080]}
          panda0: {image: redpandadata/redpanda, ports: [19092:9092]}
          panda1: {image: redpandadata/redpanda, ports: [29092:9092], command: "redpanda start --seeds panda0:33145"}
    """)
    assert project["ports"] == {"redis": 6380, "kafka": [19092, 29092]}
    kept = capsys.readouterr().out.partition("Still needs compose:")[2].partition("Note:")[0].strip()
    assert sorted(line.split()[0] for line in kept.splitlines()) == ["application", "internal"]


@pytest.mark.parametrize("option", ['--requirepass "$$(cat /p)"', "$${P:+--requirepass $$P}", "--include /secrets"])
def test_a_password_that_cannot_be_determined_is_reported(option, capsys):
    assert "settings" not in convert(f"services: {{a: {{image: redis, command: [sh, -c, 'redis-server {option}']}}}}")
    assert "its password, if it has one, is not converted" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("container", "note"),
    [
        ("image: redis, configs: [a], post_start: [{command: a}]", "these keys are not read: post_start"),
        ("image: localstack/localstack, healthcheck: {test: awslocal s3 mb s3://a}", "not read: healthcheck"),
        ("image: bitnami/etcd, environment: [ETCD_ROOT_PASSWORD=a]", "are not converted: ETCD_ROOT_PASSWORD"),
        ("image: minio/minio", "these services do not check credentials: s3"),
        ("image: bitnami/etcd, ports: ['12379:12379']", "its published ports are not served: 12379"),
        ("image: amazon/dynamodb-local", "without -sharedDb"),
        ("image: redpandadata/redpanda, command: start --set redpanda.a=1", "not converted: redpanda.a"),
    ],
)
def test_omissions_are_reported(container, note, capsys):
    convert(f"services: {{a: {{{container}}}}}")
    assert note in capsys.readouterr().out


def test_a_complete_conversion_has_no_notes(capsys):
    convert(PLAIN.partition("  store:")[0])
    assert "note:" not in capsys.readouterr().out.lower()


def test_redpandas_quoted_arguments_are_read():
    project = convert("""
        services:
          a: {image: redpandadata/redpanda, command: [start, --set redpanda.auto_create_topics_enabled=false]}
          b: {image: redpandadata/redpanda, command: [start, --seeds "a:33145"]}
    """)
    assert (project["profile"], project["settings"]) == ("standard", {"broker.auto_create_topics": False})


def test_a_redis_option_and_its_value_can_be_one_argument():
    project = convert(
        """services: {a: {image: redis, command: [redis-server, "--port 6380", "--requirepass 'a b'"]}}"""
    )
    assert (project["ports"], project["settings"]) == ({"redis": 6380}, {"cache.password": "a b"})


def test_further_scripts_in_the_legacy_folder_are_reported(capsys):
    for name in ("a.sh", "b.py", "data.json", "files/c.txt", "tools/teardown.sh"):
        write(f"init/{name}", "")
    project = convert("services: {a: {image: localstack/localstack, volumes: [./init:/docker-entrypoint-initaws.d]}}")
    assert project["create"]["init"] == ["init"]
    assert "also run, such as init/b.py" in capsys.readouterr().out
