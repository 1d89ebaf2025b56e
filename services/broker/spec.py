"""The broker's service specification."""

from cluster.spec import (
    AWS_CREDENTIALS,
    EnvironmentVariable,
    ExampleClient,
    ExternalListener,
    PortSpec,
    ServiceSpec,
    StandardPort,
)

SPEC = ServiceSpec(
    name="broker",
    aliases=("kafka", "sqs"),
    protocols="Kafka, SQS",
    traits={"kafka": ("stateless",), "sqs": ("sdk-only",)},
    service="services.broker.main:BrokerService",
    config="services.broker.config:BrokerConfig",
    aws_apis={"sqs": "sqs"},
    aws_sdk_ids=("SQS",),
    processes=3,
    first_port=100,
    standard_port=9092,
    endpoints={"kafka": ""},
    more_ports={
        "peer": PortSpec("broker.peer_listen", 1, 9093, is_inner=True),
        "grpc": PortSpec("broker.grpc_listen", 4, 9094),
        "sqs": PortSpec("broker.sqs_listen", 5, 9324, scheme="http://"),
    },
    outside=ExternalListener("broker.outside_listen", "broker.outside_advertise", 19092),
    has_members=True,
    fixed_settings=("broker.shards",),
    standard_ports=(
        StandardPort("kafka", "kafka", 9092, address_file_setting="broker.published_address_file"),
        StandardPort("sqs", "sqs", 9324),
    ),
    aws_endpoint="sqs",
    environment=(
        EnvironmentVariable(
            "ORRERY_KAFKA_BOOTSTRAP",
            "kafka",
            related=("KAFKA_BOOTSTRAP_SERVERS", "KAFKA_BROKERS", "KCAT_CONFIG", "KAFKACAT_CONFIG"),
            equivalents=(("KAFKA_B*", "${ORRERY_KAFKA_BOOTSTRAP}"),),
        ),
        EnvironmentVariable("ORRERY_BROKER_ENDPOINTS", "grpc"),
        EnvironmentVariable("AWS_ENDPOINT_URL_SQS", "sqs", takes_all=False),
        *AWS_CREDENTIALS,
    ),
    resource_kinds=("queues", "topics"),
    examples=("echo hello | kcat -P -b {kafka} -t greetings", "kcat -C -b {kafka} -t greetings -e"),
    example_client=ExampleClient(
        "kcat",
        login="-X security.protocol=sasl_plaintext -X sasl.mechanism=PLAIN "
        '-X sasl.username=root -X "sasl.password=$ORRERY_TOKEN"',
        tls="-X security.protocol=ssl "
        "-X ssl.ca.location={ca} -X ssl.certificate.location={certificate} -X ssl.key.location={key}",
        logs_in_with_certificate=True,
    ),
    command="manage the broker's topics, consumer groups and records",
)
