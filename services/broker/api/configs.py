"""The configuration APIs. Topic configuration can be altered; broker configuration comes from files and
is read-only.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from services.broker.api.catalog_changes import CatalogChanges
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.catalog import ERROR_MESSAGES, ConfigureTopic
from services.broker.config import BrokerSection
from services.broker.errors import SUCCESS, ErrorAndMessage, ErrorCode
from services.broker.node import BrokerNode
from services.broker.topics.configs import (
    DEFINITIONS,
    ConfigDefinition,
    ConfigOperation,
    ConfigSource,
    ConfigType,
    ResourceType,
    config_source,
    config_validation_error,
)
from services.broker.topics.creation import min_isr_error
from services.broker.topics.placement import REPLICAS_MIN
from services.broker.wire.messages.cluster import (
    AlterConfigsRequest,
    AlterConfigsResponse,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)

CHANGES_MAX = 1000
"""Maximum configuration changes per resource and request. A topic has far fewer settings."""

_Result = DescribeConfigsResponse.Result
_ConfigEntry = DescribeConfigsResponse.Result.Config
ConfigChange: TypeAlias = IncrementalAlterConfigsRequest.Resource.Config
_Resource = AlterConfigsRequest.Resource | IncrementalAlterConfigsRequest.Resource


class ConfigsApi:
    """Handles DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

    def __init__(self, node: BrokerNode, config: BrokerSection) -> None:
        self._node = node
        self._config = config

    async def describe(self, request: DescribeConfigsRequest, call: RequestContext) -> DescribeConfigsResponse:
        await self._node.refresh_catalog()
        response = DescribeConfigsResponse()
        distinct = {}
        async for resource in call.pacer.each(request.resources):
            distinct[resource.resource_type, resource.resource_name] = resource
        for resource in distinct.values():
            # Yield to other clients, because a request may name thousands of resources.
            await asyncio.sleep(0)
            result = _Result(resource_type=resource.resource_type, resource_name=resource.resource_name)
            response.results.append(result)
            entries = self._describe_resource(resource.resource_type, resource.resource_name)
            if isinstance(entries, tuple):
                result.error_code, result.error_message = entries
                continue
            keys = {key async for key in call.pacer.each(resource.configuration_keys or ())}
            for config in entries:
                if keys and config.name not in keys:
                    continue
                result.configs.append(config)
                if not request.include_synonyms:
                    config.synonyms = []
                if not request.include_documentation:
                    config.documentation = None
        return response

    def _describe_resource(self, resource_type: int, name: str) -> list[_ConfigEntry] | ErrorAndMessage:
        if resource_type == ResourceType.TOPIC:
            topic = self._node.catalog.topics.get(name)
            if topic is None:
                return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ERROR_MESSAGES[ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
            return [_topic_config_entry(definition, topic.configs) for definition in DEFINITIONS.values()]
        if resource_type == ResourceType.BROKER:
            if not name:
                # Cluster-wide dynamic configuration is not supported.
                return []
            if name == str(self._node.id):
                return self._describe_broker()
            return ErrorCode.INVALID_REQUEST, f"This is broker {self._node.id}; send the request to broker {name}."
        return ErrorCode.INVALID_REQUEST, f"Resource type {resource_type} has no configuration."

    def _describe_broker(self) -> list[_ConfigEntry]:
        config = self._config
        node = self._node
        record = node.catalog.brokers.get(node.id)
        addresses = ",".join(f"{name}://{address}" for name, address in record.addresses.items()) if record else ""
        auto_creates = str(config.auto_create_topics).lower()
        idle_ms = str(1000 * config.connections_idle_s_max)
        replicas = min(REPLICAS_MIN, len(node.numbers()))
        partitions = config.default_partitions
        request_bytes_max = config.request_bytes_max
        settings = (
            ("advertised.listeners", ConfigType.LIST, addresses, "Addresses at which clients reach this broker."),
            (
                "auto.create.topics.enable",
                ConfigType.BOOLEAN,
                auto_creates,
                "Whether a topic is created automatically on first use.",
            ),
            (
                "connections.max.idle.ms",
                ConfigType.LONG,
                idle_ms,
                "Milliseconds after which an idle connection is closed.",
            ),
            ("default.replication.factor", ConfigType.INT, replicas, "Minimum number of replicas per partition."),
            (
                "group.consumer.session.timeout.ms",
                ConfigType.INT,
                config.consumer_session_timeout_ms,
                "Milliseconds without a heartbeat after which a member with group.protocol=consumer is removed.",
            ),
            ("node.id", ConfigType.INT, node.id, "The broker's ID."),
            ("num.partitions", ConfigType.INT, partitions, "Default number of partitions for a new topic."),
            ("socket.request.max.bytes", ConfigType.INT, request_bytes_max, "Maximum request size in bytes."),
        )
        entries = [
            _broker_config_entry(name, kind, str(value), text, ConfigSource.BROKER_FILE)
            for name, kind, value, text in settings
        ]
        entries += [
            _broker_config_entry(
                definition.broker_name,
                definition.type,
                node.topic_defaults.get(definition.name, definition.default),
                f"Default for the topic setting {definition.name}. {definition.documentation}",
                ConfigSource.DEFAULT,
            )
            for definition in DEFINITIONS.values()
            if definition.broker_name
        ]
        return sorted(entries, key=lambda config: config.name)

    async def alter_configs(self, request: AlterConfigsRequest, call: RequestContext) -> AlterConfigsResponse:
        """Handles AlterConfigs. Omitted settings revert to their defaults."""
        resources = []
        async for resource in call.pacer.each(request.resources):
            changes = [
                ConfigChange(config.name, ConfigOperation.SET, config.value)
                async for config in call.pacer.each(resource.configs)
            ]
            resources.append((resource, changes))
        responses = await self._alter_resources(resources, request.validate_only, call.pacer, keep=False)
        return AlterConfigsResponse(responses=responses)

    async def incremental_alter_configs(
        self, request: IncrementalAlterConfigsRequest, call: RequestContext
    ) -> IncrementalAlterConfigsResponse:
        """Handles IncrementalAlterConfigs. Omitted settings are unchanged (KIP-339)."""
        resources = [(resource, resource.configs) async for resource in call.pacer.each(request.resources)]
        responses = await self._alter_resources(resources, request.validate_only, call.pacer, keep=True)
        return IncrementalAlterConfigsResponse(responses=responses)

    async def _alter_resources(
        self,
        resources: Iterable[tuple[_Resource, Sequence[ConfigChange]]],
        validate_only: bool,
        pacer: RequestPacer,
        *,
        keep: bool,
    ) -> list[AlterConfigsResponse.Response]:
        """Alters each resource. With `keep`, the settings that no change names keep their values."""
        responses = []
        catalog_changes = CatalogChanges()
        for resource, changes in resources:
            # A list value has an entry for every few characters.
            entries = sum(1 + len(change.value or "") // 100 for change in changes[:CHANGES_MAX])
            await pacer.count(1 + entries)
            outcome = await catalog_changes.run(self._alter_resource, resource, changes, validate_only, keep=keep)
            responses.append(AlterConfigsResponse.Response(*outcome, resource.resource_type, resource.resource_name))
        return responses

    async def _alter_resource(
        self, resource: _Resource, changes: Sequence[ConfigChange], validate_only: bool, *, keep: bool
    ) -> ErrorAndMessage:
        name = resource.resource_name
        if resource.resource_type != ResourceType.TOPIC:
            return ErrorCode.INVALID_REQUEST, "Only topics can be altered; configure brokers in their files."
        await self._node.refresh_catalog()
        while True:
            topic = self._node.catalog.topics.get(name)
            if topic is None:
                return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ERROR_MESSAGES[ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
            try:
                configs = apply_config_changes(topic.configs if keep else {}, changes)
            except ValueError as error:
                return ErrorCode.INVALID_REQUEST, str(error)
            configs = {**self._node.topic_defaults, **configs}
            changed = dict(configs.items() - topic.configs.items())
            reason = config_validation_error(configs) or min_isr_error(len(self._node.numbers()), changed)
            if reason:
                return ErrorCode.INVALID_CONFIG, reason
            if validate_only:
                return SUCCESS
            code, message = await self._node.propose_catalog_change(ConfigureTopic(name, topic.configs, configs))
            # After a concurrent change of the topic, the loop applies the changes to the new configuration.
            if code is not ErrorCode.INVALID_UPDATE_VERSION:
                return code, message


def apply_config_changes(configs: Mapping[str, str], changes: Sequence[ConfigChange]) -> dict[str, str]:
    """Returns `configs` with `changes` applied, without validating names and values. Raises ValueError."""
    if len(changes) > CHANGES_MAX:
        raise ValueError(f"A resource can have at most {CHANGES_MAX} configuration changes.")
    updated = dict(configs)
    if len({change.name for change in changes}) < len(changes):
        raise ValueError("A configuration is named more than once.")
    for change in changes:
        name = change.name
        operation = change.config_operation
        value = change.value
        if operation == ConfigOperation.DELETE:
            updated.pop(name, None)
            continue
        if value is None:
            raise ValueError(f"{name} cannot be null.")
        if operation == ConfigOperation.SET:
            updated[name] = value
            continue
        definition = DEFINITIONS.get(name)
        if operation not in (ConfigOperation.APPEND, ConfigOperation.SUBTRACT) or definition is None:
            raise ValueError(f"Operation {operation} is not valid for {name}.")
        if definition.type is not ConfigType.LIST:
            raise ValueError(f"{name} is not a list.")
        present = [part for part in updated.get(name, definition.default).split(",") if part]
        named = [part for part in value.split(",") if part]
        if operation == ConfigOperation.APPEND:
            known = set(present)
            present += [part for part in named if part not in known]
        else:
            removed = set(named)
            present = [part for part in present if part not in removed]
        updated[name] = ",".join(present)
    return updated


def _topic_config_entry(definition: ConfigDefinition, configs: Mapping[str, str]) -> _ConfigEntry:
    value = configs.get(definition.name, definition.default)
    source = config_source(definition.name, configs)
    synonyms = [_ConfigEntry.Synonym(definition.name, value, source)] if source is ConfigSource.TOPIC else []
    if definition.broker_name:
        synonyms.append(_ConfigEntry.Synonym(definition.broker_name, definition.default, ConfigSource.DEFAULT))
    return _ConfigEntry(
        name=definition.name,
        value=value,
        is_default=source is ConfigSource.DEFAULT,
        config_source=source,
        synonyms=synonyms,
        config_type=definition.type,
        documentation=definition.documentation,
    )


def _broker_config_entry(
    name: str, kind: ConfigType, value: str, documentation: str, source: ConfigSource
) -> _ConfigEntry:
    return _ConfigEntry(
        name=name,
        value=value,
        read_only=True,
        is_default=source is ConfigSource.DEFAULT,
        config_source=source,
        config_type=kind,
        documentation=documentation,
        synonyms=[_ConfigEntry.Synonym(name, value, source)],
    )
