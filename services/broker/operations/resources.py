"""Creates the queues and topics of a project file. See `plugin.resources`."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, closing
from hashlib import sha256

from cluster.aws.protocols import JSON_1_0, AwsError
from cluster.clients.objects.environment import create_http_client
from net.http import HttpClient, parse_url
from net.s3.signature import Credentials, signing_headers
from plugin.connection import resolve_service
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.resources import Create, Queue, Resource, Topic
from runtime.real import EventLoopNet, SystemClock
from services.broker.api.sqs.attributes import normalize
from services.broker.errors import ErrorCode
from services.broker.operations.client import RETRY_S, RETRY_TIMEOUT_S, BrokerClient, retry_transient_errors
from services.broker.topics.configs import ConfigOperation, ResourceType, config_validation_error
from services.broker.topics.names import name_validation_error
from services.broker.wire.client import BrokerResponseError, NoResponseError
from services.broker.wire.messages.cluster import (
    ConfigValue,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    IncrementalAlterConfigsRequest,
)

READ_BYTES = 1 << 16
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


async def _call_sqs(http: HttpClient, variables: Mapping[str, str], action: str, **document: object) -> None:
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
            return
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
    if configs:
        resource = IncrementalAlterConfigsRequest.Resource
        changes = [resource.Config(key, ConfigOperation.SET, value) for key, value in configs]
        request = IncrementalAlterConfigsRequest([resource(ResourceType.TOPIC, topic.name, changes)])
        (altered,) = (await client.call(request)).responses
        client.raise_for_error(altered.error_code, altered.error_message)
    if not topic.partitions:
        return
    metadata = await client.topic_metadata([topic.name])
    if topic.partitions > len(metadata[0].partitions):
        extension = CreatePartitionsRequest.Topic(topic.name, topic.partitions)
        (added,) = (await client.call(CreatePartitionsRequest([extension], timeout_ms=10_000))).results
        client.raise_for_error(added.error_code, added.error_message)
