"""Topic creation, for CreateTopics and for auto-creation."""

from collections.abc import Mapping, Sequence

from services.broker.catalog import CreateTopic, normalize_topic_name
from services.broker.errors import SUCCESS, ErrorAndMessage, ErrorCode
from services.broker.node import BrokerNode
from services.broker.topics import configs as topic_configs
from services.broker.topics import names

TOPIC_ID_BYTES = 16
MIN_REPLICAS = "min.insync.replicas"


async def create_topic(
    node: BrokerNode,
    name: str,
    partitions: int,
    configs: Mapping[str, str],
    *,
    replication_factor: int = 0,
    assignments: Sequence[list[int]] = (),
    validate_only: bool = False,
) -> ErrorAndMessage:
    """Creates a topic, or only validates it. Returns the error code and message."""
    if reason := names.name_validation_error(name):
        return ErrorCode.INVALID_TOPIC_EXCEPTION, reason
    if name in node.catalog.topics:
        return ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic {name} already exists."
    if other := node.catalog.index.by_normalized_name.get(normalize_topic_name(name)):
        return ErrorCode.INVALID_TOPIC_EXCEPTION, f"{name} differs from the topic {other} only in '.' and '_'."
    if partitions < 1:
        return ErrorCode.INVALID_PARTITIONS, f"A topic cannot have {partitions} partitions."
    if reason := topic_configs.config_validation_error(configs) or min_isr_error(len(node.numbers()), configs):
        return ErrorCode.INVALID_CONFIG, reason
    if validate_only:
        return SUCCESS
    return await node.propose_catalog_change(
        CreateTopic(
            node.random.bytes(TOPIC_ID_BYTES),
            name,
            partitions,
            len(node.shards),
            {**node.topic_defaults, **configs},
            replication_factor,
            list(assignments),
        )
    )


def min_isr_error(brokers: int, configs: Mapping[str, str]) -> str:
    """Returns why `brokers` brokers cannot satisfy `min.insync.replicas`, or an empty string if they can."""
    synced = brokers // 2 + 1
    if int(configs.get(MIN_REPLICAS, 1)) <= synced:
        return ""
    return f"{MIN_REPLICAS} can be {synced} at most, the quorum of {brokers} brokers"
