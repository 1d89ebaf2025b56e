"""The Kafka client of the command line. It retries while the cluster elects leaders."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from plugin.errors import OperatorError
from runtime import Clock, Net
from services.broker.errors import ErrorCode
from services.broker.wire.client import BrokerResponseError, ClusterUnreachableError, KafkaClient, NoResponseError
from services.broker.wire.codec import KafkaRequest, MessageT
from services.broker.wire.messages.cluster import MetadataResponse
from services.broker.wire.messages.records import EARLIEST, LATEST, ListOffsetsRequest
from services.broker.wire.messages.topics import ByTopic

RETRY_TIMEOUT_S = 30.0
RETRY_S = 0.2
TRANSIENT = frozenset(
    (
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.REQUEST_TIMED_OUT,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_CONTROLLER,
        ErrorCode.KAFKA_STORAGE_ERROR,
    )
)
_NAMED_TIMESTAMPS = {"earliest": EARLIEST, "latest": LATEST}

ResultT = TypeVar("ResultT")
P = ParamSpec("P")


def retry_transient_errors(attempt: Callable[P, Awaitable[ResultT]]) -> Callable[P, Coroutine[Any, Any, ResultT]]:
    """Decorates a function to retry transient errors for `RETRY_TIMEOUT_S`, then raise the last NoResponseError or
    BrokerResponseError.
    """

    @wraps(attempt)
    async def wrapper(*args: P.args, **kwargs: P.kwargs) -> ResultT:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + RETRY_TIMEOUT_S
        while True:
            try:
                return await attempt(*args, **kwargs)
            except ClusterUnreachableError:
                raise
            except (NoResponseError, BrokerResponseError) as error:
                is_permanent = isinstance(error, BrokerResponseError) and error.code not in TRANSIENT
                if is_permanent or loop.time() > deadline_s:
                    raise
            await asyncio.sleep(RETRY_S)

    return wrapper


class BrokerClient(KafkaClient):
    """A client for an entire cluster. Its error messages are written for operators."""

    def __init__(self, net: Net, clock: Clock, bootstrap: Iterable[str]) -> None:
        super().__init__(net, bootstrap)
        self.clock = clock

    @retry_transient_errors
    async def topic_metadata(self, names: Iterable[str] | None = None) -> list[MetadataResponse.Topic]:
        return await super().topic_metadata(names)

    async def call_partition_leaders(
        self,
        topic: str,
        make_request: Callable[[list[int]], KafkaRequest[MessageT]],
        partitions: Container[int] | None = None,
    ) -> list[MessageT]:
        """Sends each leader of the topic (or of `partitions`) a request for the partitions that it leads."""
        by_leader = defaultdict(list)
        metadata = await self.topic_metadata([topic])
        for partition in metadata[0].partitions:
            index = partition.partition_index
            if partitions is None or index in partitions:
                self.raise_for_error(partition.error_code, f"partition {index} of {topic}")
                by_leader[partition.leader_id].append(index)
        calls = (self.call(make_request(indexes), leader) for leader, indexes in by_leader.items())
        return await asyncio.gather(*calls)


@retry_transient_errors
async def fetch_offsets_for_timestamp(client: BrokerClient, topic: str, time: int) -> dict[int, int]:
    """Returns the offset of each partition at a timestamp."""

    def build_request(partitions: list[int]) -> ListOffsetsRequest:
        entries = [ListOffsetsRequest.Partition(index, timestamp=time) for index in partitions]
        return ListOffsetsRequest(replica_id=-1, topics=[ByTopic(topic, entries)])

    offsets = {}
    for response in await client.call_partition_leaders(topic, build_request):
        for partition in response.topics[0].partitions:
            client.raise_for_error(partition.error_code)
            offsets[partition.partition_index] = partition.offset
    return offsets


async def resolve_offsets(client: BrokerClient, topic: str, text: str) -> dict[int, int]:
    """Resolves `earliest`, `latest` or a number to an offset for each partition. Raises OperatorError."""
    if text in _NAMED_TIMESTAMPS:
        return await fetch_offsets_for_timestamp(client, topic, _NAMED_TIMESTAMPS[text])
    if not (text.isascii() and text.isdigit()):
        raise OperatorError(f"{text!r} must be earliest, latest or an offset", 2)
    end_offsets = await fetch_offsets_for_timestamp(client, topic, LATEST)
    return dict.fromkeys(end_offsets, int(text))
