"""Replaces the containers of Kafka, Redpanda and ElasticMQ, and the setup jobs that create topics."""

import math
import re
from collections.abc import Mapping, Sequence
from functools import partial

from cluster.spec import AWS_SHARED_REGIONS
from plugin.images.commands import option, options
from plugin.images.container import Container
from plugin.images.replacement import LITERAL_NAME, NotReplaceable, Replacement, Task, serve_port
from plugin.images.support import Image, ImageSupport
from services.broker.topics.configs import DEFINITIONS

_TOPIC_DEFAULTS = (
    "cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms", "max.message.bytes", "segment.ms",
    "segment.bytes", "min.compaction.lag.ms", "max.compaction.lag.ms", "min.cleanable.dirty.ratio",
    "message.timestamp.type", "message.timestamp.before.max.ms", "message.timestamp.after.max.ms",
    "message.timestamp.difference.max.ms",
)  # fmt: skip
"""The settings of a topic that change which records it accepts or keeps."""
_IN_OTHER_UNITS = (
    ("LOG_RETENTION_MS", "LOG_RETENTION_MINUTES", 60_000),
    ("LOG_RETENTION_MS", "LOG_RETENTION_HOURS", 3_600_000),
    ("LOG_ROLL_MS", "LOG_ROLL_HOURS", 3_600_000),
)
"""Each variable in milliseconds with an alternative and its unit, in the order of precedence."""
_OFFSETS_RETENTION_HOURS_MAX = 100_000
_REDPANDA_SETTINGS = {
    "redpanda.auto_create_topics_enabled": "AUTO_CREATE_TOPICS_ENABLE",
    "redpanda.default_topic_partitions": "NUM_PARTITIONS",
    "redpanda.log_retention_ms": "LOG_RETENTION_MS",
    "redpanda.delete_retention_ms": "LOG_RETENTION_MS",
    "redpanda.retention_bytes": "LOG_RETENTION_BYTES",
    "redpanda.log_cleanup_policy": "LOG_CLEANUP_POLICY",
    "redpanda.kafka_batch_max_bytes": "MESSAGE_MAX_BYTES",
}
_NUMERIC_SETTINGS = {
    "NUM_PARTITIONS": "broker.default_partitions",
    "GROUP_INITIAL_REBALANCE_DELAY_MS": "broker.group_delay_ms",
}


def _replace_kafka(container: Container) -> Replacement:
    """Returns a broker's replacement, which serves the published plaintext listeners. Raises NotReplaceable."""
    config = {name.removeprefix("KAFKA_").removeprefix("CFG_"): value for name, value in container.environment.items()}
    # Redpanda's arguments are often written as `- --seeds "a:33145"`, which its entry point splits.
    words = [word.strip("'\"") for word in " ".join(container.command).split()]
    assigned = dict(each.partition("=")[::2] for each in options(words, "--set"))
    config |= {name: assigned.pop(key) for key, name in _REDPANDA_SETTINGS.items() if key in assigned}
    advertised = config.get("ADVERTISED_LISTENERS") or option(words, "--advertise-kafka-addr")
    listeners = _listener_protocols(advertised, config.get("LISTENER_SECURITY_PROTOCOL_MAP", ""))
    host_ports = {host for host, _ in container.ports}
    published = {port: each for port, each in listeners.items() if container.uses_host_network or port in host_ports}
    plain = [port for port, protocol in published.items() if protocol == "PLAINTEXT"]
    secured = ", ".join(f"{protocol} on port {port}" for port, protocol in published.items() if port not in plain)
    if secured and not plain:
        raise NotReplaceable(f"its clients use {secured}, which needs `orrery up --users` or --secure")
    inner = next((port for port in listeners if port not in published), next(iter(listeners), 9092))
    result = Replacement(["kafka"], {"kafka": plain or container.published(9092)}, {"kafka": inner})
    result.needs_replicas = True  # Applications create topics with as many replicas as there are brokers.
    result.may_listen_on = lambda port: not _is_http_port(port)
    result.listeners = [port for port in listeners if port not in published and listeners[port] == "PLAINTEXT"]
    members = config.get("ZOOKEEPER_CONNECT") or config.get("CONTROLLER_QUORUM_VOTERS", "")
    if "redpanda" in container.image:
        members = members or option(words, "--seeds").partition(":")[0] or container.name
        if any(_is_http_port(port) for _, port in container.ports):
            result.notes.append("its schema registry, HTTP proxy and admin API are not served")
    result.cluster = "" if re.search(r"localhost|127\.0\.0\.1", members) else members
    if secured:
        result.notes.append(f"these listeners are not served: {secured}")
    _convert_topic_defaults(config, result)
    if (minutes := config.get("OFFSETS_RETENTION_MINUTES", "")).isdecimal():
        hours = math.ceil(int(minutes[:18]) / 60)
        result.settings["broker.offsets_retention_hours"] = min(hours, _OFFSETS_RETENTION_HOURS_MAX)
    if assigned:
        result.notes.append(f"not converted: {', '.join(assigned)}")
    for name, setting in _NUMERIC_SETTINGS.items():
        if config.get(name, "").isdecimal():
            result.settings[setting] = int(config[name][:9])
    if config.get("AUTO_CREATE_TOPICS_ENABLE", "").lower() == "false":
        result.settings["broker.auto_create_topics"] = False
    # The image uses the value as the shell's IFS, so each of its characters is a separator.
    separators = re.escape(config.get("CREATE_TOPICS_SEPARATOR") or ",")
    topics = re.split(f"[{separators}]", config.get("CREATE_TOPICS", ""))
    for topic in filter(None, map(str.strip, topics)):
        name, partitions, _, policy, *_ = [*topic.split(":"), "", "", ""]
        topic_settings = [f"cleanup.policy={policy}"] if policy else []
        if len(topic.split()) > 1 or not _add_topic(result, name, partitions, *topic_settings):
            result.notes.append(f"the topic {topic!r} is not created")
    return result


def _convert_topic_defaults(config: Mapping[str, str], into: Replacement) -> None:
    values = {name: value.strip() for name, value in config.items() if value.strip()}
    for name, alternative, unit_ms in _IN_OTHER_UNITS:
        if re.fullmatch("-?[0-9]{1,10}", values.get(alternative, "")):
            duration_ms = max(int(values[alternative]) * unit_ms, -1)  # Any negative number means no limit.
            values.setdefault(name, str(duration_ms))
    entries = []
    for name in _TOPIC_DEFAULTS:
        variable = DEFINITIONS[name].broker_name.upper().replace(".", "_")
        if variable not in values:
            continue
        if reason := DEFINITIONS[name].validation_error(values[variable]):
            into.notes.append(Task(f"{variable} is not converted, because it {reason}"))
        else:
            entries.append(f"{name}={values[variable]}")
    if entries:
        into.settings["broker.topic_defaults"] = entries


def _is_http_port(port: int) -> bool:
    """Returns whether a port is that of a schema registry, an HTTP proxy or an admin API, or one like 18081."""
    return port % 10_000 in (8081, 8082, 8090, 9644)


def _listener_protocols(advertised: str, protocol_map: str) -> Mapping[int, str]:
    """Returns the security protocol of each advertised listener, by its port."""
    protocols = {name.strip(): each.strip() for name, _, each in (x.partition(":") for x in protocol_map.split(","))}
    listeners = {}
    for listener in advertised.split(","):
        name = listener.strip().rpartition("://")[0]
        if (port := listener.strip().rpartition(":")[2]).isdecimal():
            default = name if name in ("SSL", "SASL_SSL", "SASL_PLAINTEXT") else "PLAINTEXT"
            listeners[int(port[:5])] = protocols.get(name, default)
    return listeners


def _add_topic(into: Replacement, name: str, partitions: str, *config: str) -> bool:
    """Adds a topic with `KEY=VALUE` settings, and returns False instead if an argument is not literal."""
    if not LITERAL_NAME.fullmatch(name) or not re.fullmatch(r"[0-9]{0,5}", partitions):
        return False
    topic = into.resources["topics"].setdefault(name, {})
    if partitions:
        topic["partitions"] = int(partitions)
    if config:
        pairs = [setting.partition("=") for setting in config]
        topic["config"] = {key: value for key, _, value in pairs}
    return True


def _convert_kafka_topics(words: Sequence[str], into: Replacement) -> bool:
    if "--create" not in words:
        return "--list" in words or "--describe" in words
    return _add_topic(into, option(words, "--topic"), option(words, "--partitions"), *options(words, "--config"))


def _convert_rpk(words: Sequence[str], into: Replacement) -> bool:
    """Converts `rpk topic create`, whose topics and options can be in any order."""
    if list(words[1:3]) != ["topic", "create"]:
        return False
    names = []
    partitions = ""
    config = []
    remaining = iter(words[3:])
    for word in remaining:
        if not word.startswith("-"):
            names.append(word)
        elif word != "--if-not-exists":
            if word.startswith("--"):
                name, _, value = word.partition("=")
            else:  # A short option can have an attached value, as in `-p3` or `-p=3`.
                name = word[:2]
                value = word[2:].lstrip("=")
            value = value or next(remaining, "")
            if name in ("-p", "--partitions"):
                partitions = value
            elif name in ("-c", "--topic-config"):
                config.append(value)
            elif name not in ("-r", "--replicas", "-X", "--brokers"):
                return False
    return bool(names) and all(_add_topic(into, name, partitions, *config) for name in names)


def _replace_elasticmq(container: Container) -> Replacement:
    files = [target for target in container.mounts if target.endswith(".conf")]
    note = Task("its configuration file is not read; list its queues in [create]") if files else ""
    result = serve_port("sqs", "sqs", 9324, container, note)
    result.converted += files
    result.settings[AWS_SHARED_REGIONS] = True
    return result


_KAFKA_DATA = "/var/lib/kafka/data"
_REDPANDA_DATA = "/var/lib/redpanda/data"
_kafka_image = partial(Image, replace=_replace_kafka, job_kind="topics", is_durable=True)
IMAGES = ImageSupport(
    servers=(
        _kafka_image("(cp-)?kafka|cp-server", data_directory=_KAFKA_DATA, volume=_KAFKA_DATA, bitnami_name="kafka"),
        _kafka_image("redpanda", data_directory=_REDPANDA_DATA, volume=_REDPANDA_DATA),
        _kafka_image("(cp-)?kafka-native|confluent-local"),
        Image("elasticmq(-native)?", _replace_elasticmq, job_kind="aws"),
    ),
    companions={"kafka": "zookeeper"},
    server_programs=("kafka-server-start",),
    tools={"kafka-topics": _convert_kafka_topics, "kafka-topics.sh": _convert_kafka_topics, "rpk": _convert_rpk},
    resource_kinds={"kafka": ("topics",), "sqs": ("queues",)},
)
