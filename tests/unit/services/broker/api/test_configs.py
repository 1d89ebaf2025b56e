import asyncio
from dataclasses import replace

import pytest

from services.broker.api.configs import ConfigChange, ConfigsApi, apply_config_changes
from services.broker.config import BrokerSection
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.topics.configs import DEFINITIONS, ConfigOperation, ConfigSource, ConfigType, ResourceType
from services.broker.topics.creation import create_topic
from services.broker.wire.messages.cluster import (
    AlterConfigsRequest,
    ConfigValue,
    DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
)
from tests.unit.services.broker.conftest import call

DESCRIBE_RESOURCE = DescribeConfigsRequest.Resource
ALTER_RESOURCE = AlterConfigsRequest.Resource
INCREMENTAL = IncrementalAlterConfigsRequest.Resource


@pytest.fixture
async def api(node: BrokerNode) -> ConfigsApi:
    await create_topic(node, "t", 1, {"retention.ms": "5"})
    return ConfigsApi(node, BrokerSection(default_partitions=7))


async def test_describe_topic_returns_all_configs_with_sources(api: ConfigsApi) -> None:
    request = DescribeConfigsRequest([DESCRIBE_RESOURCE(2, "t")], include_synonyms=True, include_documentation=True)
    (result,) = (await api.describe(request, call(4))).results
    configs = {config.name: config for config in result.configs}
    assert list(configs) == list(DEFINITIONS)
    assert all(config.documentation for config in result.configs)
    own = configs["retention.ms"]
    default = configs["segment.ms"]
    assert (own.value, own.config_source, own.config_type) == ("5", ConfigSource.TOPIC, ConfigType.LONG)
    assert [(each.name, each.value, each.source) for each in own.synonyms] == [
        ("retention.ms", "5", 1),
        ("log.retention.ms", "604800000", 5),
    ]
    assert (default.is_default, default.config_source) == (True, ConfigSource.DEFAULT)
    assert [each.name for each in default.synonyms] == ["log.roll.ms"]


async def test_describe_returns_only_requested_configs(api: ConfigsApi) -> None:
    request = DescribeConfigsRequest(
        [DESCRIBE_RESOURCE(2, "t", ["flush.ms", "no.such"]), DESCRIBE_RESOURCE(2, "x"), DESCRIBE_RESOURCE(9, "t")]
    )
    found, missing, strange = (await api.describe(request, call(4))).results
    assert [(config.name, config.synonyms, config.documentation) for config in found.configs] == [
        ("flush.ms", [], None)
    ]
    assert (missing.error_code, strange.error_code) == (
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.INVALID_REQUEST,
    )


async def test_broker_configs_are_read_only(api: ConfigsApi) -> None:
    request = DescribeConfigsRequest([DESCRIBE_RESOURCE(ResourceType.BROKER, name) for name in ("1", "2", "")])
    own, other, common = (await api.describe(request, call(4))).results
    values = {config.name: config.value for config in own.configs}
    assert values["num.partitions"] == "7"
    assert values["log.retention.ms"] == "604800000"
    assert all(config.read_only for config in own.configs)
    assert (other.error_code, common.error_code, common.configs) == (ErrorCode.INVALID_REQUEST, 0, [])
    change = AlterConfigsRequest([ALTER_RESOURCE(ResourceType.BROKER, "1", [ConfigValue("num.partitions", "2")])])
    assert (await api.alter_configs(change, call(2))).responses[0].error_code == ErrorCode.INVALID_REQUEST


async def test_a_topic_has_the_brokers_defaults_unless_it_sets_them(node: BrokerNode) -> None:
    section = BrokerSection(topic_defaults=("retention.ms=-1", "segment.ms=9"))
    node = replace(node, topic_defaults=section.default_topic_configs)
    api = ConfigsApi(node, section)
    await create_topic(node, "new", 1, {"segment.ms": "7"})
    assert node.catalog.topics["new"].configs == {"retention.ms": "-1", "segment.ms": "7"}
    await api.alter_configs(AlterConfigsRequest([ALTER_RESOURCE(ResourceType.TOPIC, "new", [])]), call(2))
    assert node.catalog.topics["new"].configs == {"retention.ms": "-1", "segment.ms": "9"}
    with pytest.raises(ValueError, match="unknown topic configuration"):
        BrokerSection(topic_defaults=("log.retention.ms=-1",))


async def test_alter_replaces_and_incremental_alter_merges(api: ConfigsApi, node: BrokerNode) -> None:
    topic = node.catalog.topics["t"]
    new = IncrementalAlterConfigsRequest(
        [INCREMENTAL(2, "t", [INCREMENTAL.Config("flush.ms", ConfigOperation.SET, "9")])]
    )
    assert (await api.incremental_alter_configs(new, call(1))).responses[0].error_code == 0
    assert topic.configs == {"retention.ms": "5", "flush.ms": "9"}
    old = AlterConfigsRequest([ALTER_RESOURCE(2, "t", [ConfigValue("segment.ms", "8")])], validate_only=True)
    assert (await api.alter_configs(old, call(2))).responses[0].error_code == 0
    assert "segment.ms" not in topic.configs
    old.validate_only = False
    await api.alter_configs(old, call(2))
    assert topic.configs == {"segment.ms": "8"}


async def test_bad_changes_are_refused(api: ConfigsApi, node: BrokerNode) -> None:
    resources = [
        INCREMENTAL(2, "t", [INCREMENTAL.Config("segment.ms", ConfigOperation.SET, "0")]),
        INCREMENTAL(2, "t", [INCREMENTAL.Config("no.such", ConfigOperation.SET, "0")]),
        INCREMENTAL(2, "t", [INCREMENTAL.Config("segment.ms", ConfigOperation.SET, None)]),
        INCREMENTAL(2, "x", []),
    ]
    result = (await api.incremental_alter_configs(IncrementalAlterConfigsRequest(resources), call(1))).responses
    assert [each.error_code for each in result] == [
        ErrorCode.INVALID_CONFIG,
        ErrorCode.INVALID_CONFIG,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ]
    assert all(each.error_message for each in result)
    assert node.catalog.topics["t"].configs == {"retention.ms": "5"}


async def test_concurrent_changes_are_all_applied(api: ConfigsApi, node: BrokerNode) -> None:
    names = ["segment.ms", "flush.ms", "delete.retention.ms"]
    await asyncio.gather(
        *[
            api.incremental_alter_configs(
                IncrementalAlterConfigsRequest(
                    [INCREMENTAL(2, "t", [INCREMENTAL.Config(name, ConfigOperation.SET, "1")])]
                ),
                call(1),
            )
            for name in names
        ]
    )
    assert node.catalog.topics["t"].configs == {"retention.ms": "5", **dict.fromkeys(names, "1")}


def test_append_and_subtract_on_list_configs() -> None:
    def after(value: str, operation: ConfigOperation, named: str) -> str:
        configs = {"cleanup.policy": value} if value else {}
        return apply_config_changes(configs, [ConfigChange("cleanup.policy", operation, named)])["cleanup.policy"]

    assert after("", ConfigOperation.APPEND, "compact") == "delete,compact"
    assert after("compact", ConfigOperation.APPEND, "compact,delete") == "compact,delete"
    assert after("compact,delete", ConfigOperation.SUBTRACT, "compact") == "delete"
    assert apply_config_changes({"flush.ms": "1"}, [ConfigChange("flush.ms", ConfigOperation.DELETE, None)]) == {}
    for bad in (
        [ConfigChange("flush.ms", ConfigOperation.APPEND, "1")],
        [ConfigChange("flush.ms", 7, "1")],
        [ConfigChange("flush.ms", ConfigOperation.SET, "1")] * 2,
    ):
        with pytest.raises(ValueError):
            apply_config_changes({}, bad)
