"""Creates the queues and topics of a project file. See `plugin.resources`."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, closing
from hashlib import sha256
from typing import Any, cast

from cluster.aws.protocols import JSON_1_0, AwsError
from cluster.clients.objects.environment import create_http_client
from net.http import HttpClient, parse_url
from net.s3.signature import Credentials, signing_headers
from plugin.connection import resolve_service
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.resources import Create, Queue, Resource, Topic
from runtime.real import EventLoopNet, SystemClock
from services.broker.api.sqs.attributes import new_definition, normalize, settable_attributes
from services.broker.errors import ErrorCode
from services.broker.operations.client import RETRY_S, RETRY_TIMEOUT_S, BrokerClient, retry_transient_errors
from services.broker.topics.configs import DEFINITIONS, ConfigOperation, ResourceType, config_validation_error
from services.broker.topics.names import name_validation_error
from services.broker.wire.client import BrokerResponseError, NoResponseError
from services.broker.wire.messages.cluster import (
    ConfigValue,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
)

READ_BYTES = 1 << 16
_RETENTION = ("MessageRetentionPeriod", "retention.ms", "retention.bytes", "delete.retention.ms")
"""The options that limit what a queue or a topic keeps. A negative value is no limit."""
_QUEUE_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")


def validate(resource: Resource) -> None:
    """Raises ValueError if the name or an option of a queue or topic is invalid."""
    if isinstance(resource, Topic):
        reason = name_validation_error(resource.name) or config_validation_error(dict(_configs(resource.config)))
        if reason:
            raise ValueError(reason)
        return
    assert isinstance(resource, Queue)
    if not _QUEUE_NAME.fullmatch(resource.name):
        raise ValueError("a queue name has 1 to 80 letters, digits, hyphens or underscores, and may end with .fifo")
    try:
        normalize(_attributes(resource), fifo=resource.name.endswith(".fifo"))
    except AwsError as error:
        raise ValueError(str(error)) from error


@asynccontextmanager
async def connect(directory: ClusterDirectory, variables: Mapping[str, str]) -> AsyncIterator[Create]:
    """Yields the function that creates a queue or a topic."""
    net, addresses = resolve_service("ORRERY_KAFKA_BOOTSTRAP", None, str(directory.root), service="broker", option="")

    async def create(resource: Resource) -> None:
        try:
            if isinstance(resource, Queue):
                await _create_queue(http, variables, resource)
            elif isinstance(resource, Topic):
                await _create_topic(kafka, resource)
        except (AwsError, BrokerResponseError, NoResponseError, OSError) as error:
            raise OperatorError(str(error)) from error

    with (
        closing(BrokerClient(net, SystemClock(), addresses)) as kafka,
        closing(create_http_client(variables, EventLoopNet())) as http,
    ):
        yield create


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, default=str)


def _attributes(queue: Queue) -> dict[str, str]:
    implied = {"FifoQueue": "true"} if queue.name.endswith(".fifo") else {}
    return implied | {name: _text(value) for name, value in queue.attributes.items()}


def _configs(table: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yields a topic's configuration. TOML parses a dotted key without quotes as nested tables."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _configs(value, f"{prefix}{key}.")
        elif isinstance(value, list):
            yield prefix + key, ",".join(map(_text, value))
        else:
            yield prefix + key, _text(value)


async def _create_queue(http: HttpClient, variables: Mapping[str, str], queue: Queue) -> None:
    attributes = _attributes(queue)
    try:
        await _call_sqs(http, variables, "CreateQueue", QueueName=queue.name, Attributes=attributes)
    except AwsError as error:
        if error.code != "QueueNameExists":
            raise
        attributes.pop("FifoQueue", None)
        await _call_sqs(http, variables, "SetQueueAttributes", QueueUrl=queue.name, Attributes=attributes)


async def _call_sqs(http: HttpClient, variables: Mapping[str, str], action: str, **document: object) -> Any:
    """Sends an idempotent request, and retries it after server errors. Raises AwsError, OSError."""
    url = parse_url(variables["AWS_ENDPOINT_URL_SQS"])
    body = json.dumps(document).encode()
    credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    headers = {"host": url.authority, "content-type": JSON_1_0, "x-amz-target": f"AmazonSQS.{action}"}
    headers["x-amz-content-sha256"] = sha256(body).hexdigest()
    headers |= signing_headers(
        credentials, variables["AWS_REGION"], "POST", "/", {}, headers, time.time(), service="sqs"
    )
    deadline_s = time.monotonic() + RETRY_TIMEOUT_S
    while True:
        content = b""
        async with await http.request("POST", url, list(headers.items()), body) as response:
            while chunk := await response.stream.read(READ_BYTES):
                content += chunk
        if response.status == 200:
            return json.loads(content or b"{}")
        if response.status < 500 or time.monotonic() > deadline_s:
            error = json.loads(content) if content.startswith(b"{") else {}
            _, _, code = error.get("__type", "").rpartition("#")
            raise AwsError(code, error.get("message", f"status {response.status}"))
        await asyncio.sleep(RETRY_S)


@retry_transient_errors
async def _create_topic(client: BrokerClient, topic: Topic) -> None:
    """Creates a topic. If it exists, applies the configuration and adds the missing partitions."""
    configs = list(_configs(topic.config))
    new_topic = CreateTopicsRequest.Topic(
        topic.name,
        num_partitions=topic.partitions or -1,
        replication_factor=-1,
        configs=[ConfigValue(key, value) for key, value in configs],
    )
    (created,) = (await client.call(CreateTopicsRequest([new_topic]))).topics
    if created.error_code != ErrorCode.TOPIC_ALREADY_EXISTS:
        client.raise_for_error(created.error_code, created.error_message)
        return
    await _alter_topic(client, topic.name, ConfigOperation.SET, dict(configs))
    if not topic.partitions:
        return
    metadata = await client.topic_metadata([topic.name])
    if topic.partitions > len(metadata[0].partitions):
        extension = CreatePartitionsRequest.Topic(topic.name, topic.partitions)
        (added,) = (await client.call(CreatePartitionsRequest([extension], timeout_ms=10_000))).results
        client.raise_for_error(added.error_code, added.error_message)


async def _alter_topic(client: BrokerClient, name: str, operation: ConfigOperation, configs: Mapping[str, str]) -> None:
    if not configs:
        return
    resource = IncrementalAlterConfigsRequest.Resource
    changes = [resource.Config(key, operation, value) for key, value in configs.items()]
    request = IncrementalAlterConfigsRequest([resource(ResourceType.TOPIC, name, changes)])
    (altered,) = (await client.call(request)).responses
    client.raise_for_error(altered.error_code, altered.error_message)


async def revert(
    directory: ClusterDirectory, variables: Mapping[str, str], old: Resource, new: Resource | None
) -> None:
    """Ends a queue's attributes or a topic's configuration. One that left the file keeps its retention."""
    try:
        if isinstance(old, Queue):
            with closing(create_http_client(variables, EventLoopNet())) as http:
                await _revert_queue(http, variables, old, new if isinstance(new, Queue) else None)
        elif isinstance(old, Topic):
            root = str(directory.root)
            net, addresses = resolve_service("ORRERY_KAFKA_BOOTSTRAP", None, root, service="broker", option="")
            with closing(BrokerClient(net, SystemClock(), addresses)) as kafka:
                await _revert_topic(kafka, old, new if isinstance(new, Topic) else None, _topic_defaults(directory))
    except (AwsError, BrokerResponseError, NoResponseError, OSError) as error:
        raise OperatorError(str(error)) from error


async def _revert_queue(http: HttpClient, variables: Mapping[str, str], old: Queue, new: Queue | None) -> None:
    try:
        response = await _call_sqs(http, variables, "GetQueueAttributes", QueueUrl=old.name, AttributeNames=["All"])
    except AwsError as error:
        if error.code == "QueueDoesNotExist":
            return
        raise
    is_fifo = old.name.endswith(".fifo")
    given = normalize(_attributes(old), fifo=is_fifo)
    given.pop("FifoQueue", None)
    defaults = settable_attributes(new_definition(old.name, variables["AWS_REGION"], fifo=is_fifo))
    defaults["KmsDataKeyReusePeriodSeconds"] = "300"
    changes = _defaults_to_apply(given, None if new is None else new.attributes, response["Attributes"], defaults)
    if changes:
        await _call_sqs(http, variables, "SetQueueAttributes", QueueUrl=old.name, Attributes=changes)


def _topic_defaults(directory: ClusterDirectory) -> dict[str, str]:
    """Returns the value that each configuration of a topic has after its removal."""
    defaults = {name: definition.default for name, definition in DEFINITIONS.items()}
    settings = directory.require_state().settings.get("broker", {})
    for entry in cast("list[str]", settings.get("broker.topic_defaults", [])):
        name, _, value = entry.partition("=")
        defaults[name] = value
    return defaults


@retry_transient_errors
async def _revert_topic(client: BrokerClient, old: Topic, new: Topic | None, defaults: Mapping[str, str]) -> None:
    request = DescribeConfigsRequest([DescribeConfigsRequest.Resource(ResourceType.TOPIC, old.name, None)])
    (described,) = (await client.call(request)).results
    if described.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        return
    client.raise_for_error(described.error_code, described.error_message)
    current = {config.name: config.value or "" for config in described.configs}
    kept = None if new is None else dict(_configs(new.config))
    changes = _defaults_to_apply(dict(_configs(old.config)), kept, current, defaults)
    await _alter_topic(client, old.name, ConfigOperation.DELETE, changes)


def _defaults_to_apply(
    old: Mapping[str, str], new: Mapping[str, object] | None, current: Mapping[str, str], defaults: Mapping[str, str]
) -> dict[str, str]:
    """Returns the default of each option that was removed and still has the file's value. Raises OperatorError."""
    changes = {}
    for name, value in old.items():
        if name in (new or ()) or current.get(name) != value:
            continue
        default = defaults.get(name, "")
        if not _may_delete_data(name, value, default):
            changes[name] = default
        elif new is not None:
            raise OperatorError(
                f"the default of {name} could delete stored messages; "
                f"set it to {value!r} to keep them, or to {default!r} to accept that"
            )
    return changes


def _may_delete_data(name: str, value: str, default: str) -> bool:
    if name == "cleanup.policy":
        return default not in value
    if name == "min.compaction.lag.ms":
        return int(value) > int(default)
    if name not in _RETENTION or int(default) < 0:
        return False
    return int(value) < 0 or int(value) > int(default)
