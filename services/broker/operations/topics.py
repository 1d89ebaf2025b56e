"""The `orrery broker topic` commands: create, list, describe, alter and delete topics."""

import json
from collections.abc import Sequence

from plugin.errors import OperatorError
from runtime.terminal import print_rows
from services.broker.operations.client import BrokerClient, fetch_offsets_for_timestamp, retry_transient_errors
from services.broker.topics.configs import ConfigOperation, ConfigSource, ResourceType
from services.broker.wire.messages.cluster import (
    ConfigValue,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    CreateTopicsResponse,
    DeleteTopicsRequest,
    DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
)
from services.broker.wire.messages.records import EARLIEST, LATEST


def parse_key_values(texts: Sequence[str]) -> list[tuple[str, str]]:
    """Splits KEY=VALUE strings. Raises OperatorError."""
    pairs = []
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals:
            raise OperatorError(f"{text!r} is not of the form KEY=VALUE", 2)
        pairs.append((key, value))
    return pairs


async def create(client: BrokerClient, *, as_json: bool, name: str, partitions: int, configs: Sequence[str]) -> None:
    """Creates a Kafka topic with the given partition count and `key=value` configuration settings."""
    new_topic = CreateTopicsRequest.Topic(
        name, partitions, replication_factor=-1, configs=[ConfigValue(*pair) for pair in parse_key_values(configs)]
    )

    @retry_transient_errors
    async def try_create() -> CreateTopicsResponse.Topic:
        (result,) = (await client.call(CreateTopicsRequest([new_topic]))).topics
        client.raise_for_error(result.error_code, result.error_message)
        return result

    result = await try_create()
    if as_json:
        print(json.dumps({"name": name, "id": result.topic_id.hex(), "partitions": result.num_partitions}))
    else:
        count = "1 partition" if result.num_partitions == 1 else f"{result.num_partitions} partitions"
        print(f"Created topic {name} with {count}.")


async def show_all(client: BrokerClient, *, as_json: bool) -> None:
    """Prints one row per topic."""
    rows = [
        {
            "name": topic.name or "",
            "partitions": len(topic.partitions),
            "leaderless": sum(partition.leader_id < 0 for partition in topic.partitions),
        }
        for topic in sorted(await client.topic_metadata(), key=lambda topic: topic.name or "")
    ]
    print_rows(rows, as_json=as_json, heads=("TOPIC", "PARTITIONS", "WITHOUT LEADER"))


async def describe(client: BrokerClient, *, as_json: bool, name: str) -> None:
    """Prints a topic's partitions and its non-default configuration."""
    (topic,) = await client.topic_metadata([name])
    first = await fetch_offsets_for_timestamp(client, name, EARLIEST)
    end = await fetch_offsets_for_timestamp(client, name, LATEST)
    request = DescribeConfigsRequest([DescribeConfigsRequest.Resource(ResourceType.TOPIC, name)])
    (result,) = (await client.call(request)).results
    client.raise_for_error(result.error_code, result.error_message)
    configs = {config.name: config.value for config in result.configs if config.config_source == ConfigSource.TOPIC}
    rows = [
        {
            "partition": partition.partition_index,
            "leader": partition.leader_id,
            "replicas": partition.replica_nodes,
            "in_sync": partition.isr_nodes,
            "first_offset": first[partition.partition_index],
            "end_offset": end[partition.partition_index],
        }
        for partition in sorted(topic.partitions, key=lambda partition: partition.partition_index)
    ]
    if as_json:
        print(json.dumps({"name": name, "id": topic.topic_id.hex(), "configs": configs, "partitions": rows}))
        return
    for key, value in configs.items():
        print(f"{key}={value}")
    heads = ("PARTITION", "LEADER", "REPLICAS", "IN SYNC", "FIRST OFFSET", "END OFFSET")
    print_rows(rows, as_json=False, heads=heads)


async def alter(
    client: BrokerClient,
    *,
    as_json: bool,
    name: str,
    partitions: int | None,
    configs: Sequence[str],
    unset: Sequence[str],
) -> None:
    """Changes a topic's configuration or partition count."""
    change = IncrementalAlterConfigsRequest.Resource.Config
    changes = [change(key, ConfigOperation.SET, value) for key, value in parse_key_values(configs)]
    changes += [change(key, ConfigOperation.DELETE) for key in unset]
    if not changes and partitions is None:
        raise OperatorError("nothing to change: use --partitions, --set or --unset", 2)
    if changes:
        topic = IncrementalAlterConfigsRequest.Resource(ResourceType.TOPIC, name, changes)
        (altered,) = (await client.call(IncrementalAlterConfigsRequest([topic]))).responses
        client.raise_for_error(altered.error_code, altered.error_message)
    if partitions is not None:
        request = CreatePartitionsRequest([CreatePartitionsRequest.Topic(name, partitions)], timeout_ms=10_000)
        (added,) = (await client.call(request)).results
        client.raise_for_error(added.error_code, added.error_message)
    await describe(client, as_json=as_json, name=name)


async def delete(client: BrokerClient, *, as_json: bool, names: Sequence[str]) -> None:
    """Deletes the named Kafka topics."""
    request = DeleteTopicsRequest([DeleteTopicsRequest.Topic(name) for name in names], timeout_ms=10_000)
    results = (await client.call(request)).responses
    deleted_names = [result.name for result in results if not result.error_code]
    print(
        json.dumps({"deleted": deleted_names})
        if as_json
        else "\n".join(f"Deleted topic {name}." for name in deleted_names)
    )
    for result in results:
        client.raise_for_error(result.error_code, f"{result.name}: {result.error_message}")
