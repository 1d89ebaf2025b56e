"""Broker settings, in addition to those common to all replicated services."""

from typing import Annotated

from msgspec import Meta

from cluster.aws.config import AwsSection
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from services.broker.spec import SPEC
from services.broker.topics.configs import config_validation_error


class BrokerSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `[broker]` configuration section."""

    listen: str = SPEC.default_address("client")
    """host:port of the Kafka listener."""
    advertise: str = ""
    """host:port advertised to clients for `listen`. Empty: same as `listen`. If it is wrong, clients can bootstrap but
    cannot connect afterwards.
    """
    outside_listen: str = ""
    """host:port of a second Kafka listener, for clients that reach this broker at a different address, such as from
    outside a container. Empty: disabled.
    """
    outside_advertise: str = ""
    """host:port advertised to clients for `outside_listen`. Empty: same as `outside_listen`."""
    published_address_file: str = ""
    """A file with the host:port at which the Kafka port of a single broker in a container is published. Clients in the
    container's networks are given the address to which they connected. `orrery container` sets it.
    """
    grpc_listen: str = SPEC.default_address("grpc")
    """host:port of the gRPC API for queues and topics. It is advertised with the host of `advertise`."""
    sqs_listen: str = ""
    """host:port of the SQS API, conventionally on port 9324. Empty: disabled."""
    shards: Annotated[int, Meta(ge=1, le=64)] = 3
    """Number of Raft groups over which partitions are distributed. Each has one leader, so use at least as many as
    there are brokers. Must be the same on every broker and cannot be changed.
    """
    request_bytes_max: Annotated[int, Meta(ge=1024 * 1024, le=1024**3)] = 100 * 1024 * 1024
    """Maximum request size in bytes. In a larger Produce request, the largest batches are rejected
    (MESSAGE_TOO_LARGE).
    """
    copy_bytes_per_s: Annotated[float, Meta(gt=0)] = 50e6
    """Rate limit in bytes per second for copying segments from other brokers after joining, a long outage or a
    reassignment. Higher values finish sooner but increase client latency.
    """
    connections_idle_s_max: Annotated[int, Meta(ge=10)] = 600
    """Seconds after which an idle Kafka connection is closed (Kafka's connections.max.idle.ms). This releases the
    connections of machines that have disappeared.
    """
    auto_create_topics: bool = True
    """Whether a topic is created automatically when a client refers to it."""
    auto_leader_rebalance: bool = True
    """Whether leadership returns to a preferred leader that has been in sync for 30 seconds (Kafka's
    auto.leader.rebalance.enable). If false, use ElectLeaders to rebalance the partitions after a restart.
    """
    default_partitions: Annotated[int, Meta(ge=1, le=10_000)] = 1
    """Number of partitions for a topic that is created without a partition count."""
    topic_defaults: tuple[str, ...] = ()
    """Entries such as `retention.ms=-1`, which a topic gets unless it sets the name itself. A topic takes them when it
    is created or altered.
    """
    group_delay_ms: Annotated[int, Meta(ge=0, le=60_000)] = 500
    """Milliseconds that the first consumers of a group wait for more to join. Each later consumer triggers
    a rebalance.
    """
    consumer_session_timeout_ms: Annotated[int, Meta(ge=3000, le=1_800_000)] = 45_000
    """Milliseconds without a heartbeat after which a consumer with group.protocol=consumer is removed from its group
    (Kafka's group.consumer.session.timeout.ms).
    """
    offsets_retention_hours: Annotated[int, Meta(ge=1, le=100_000)] = 168
    """Hours for which the offsets of an empty group are retained."""

    members: tuple[str, ...] = SPEC.default_members

    def __post_init__(self) -> None:
        super().__post_init__()
        if reason := config_validation_error(self.default_topic_configs):
            raise ValueError(f"topic_defaults: {reason}")

    @property
    def default_topic_configs(self) -> dict[str, str]:
        return dict(entry.partition("=")[::2] for entry in self.topic_defaults)


class BrokerConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a broker process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "broker-1"
    """This member's name; one of those in [broker] members."""
    data_dir: Annotated[str, Meta(min_length=1)] = "data/broker-1"
    admin: AdminSection = AdminSection("127.0.0.1:9095")
    broker: BrokerSection = BrokerSection()
    aws: AwsSection = AwsSection()

    @property
    def endpoints(self) -> dict[str, str]:
        endpoints = self.endpoints_of("client") | self.endpoints_of("grpc")
        if self.broker.sqs_listen:
            endpoints["sqs"] = self.advertised_address("sqs")
        return endpoints
