"""The faults of Fetch, which are chosen after the read.

The number of empty long polls depends on timing. So `#NTH` counts only a Fetch that returns records, and its
resources are the topics of these records: `kafka:Fetch:orders#1` is the first delivery from `orders` in every run.
"""

from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DROP_RESPONSE, PARTIAL
from services.broker.api.client_requests import KafkaClientRequest
from services.broker.api.faults.profile import FaultProfile
from services.broker.api.pacing import RequestPacer
from services.broker.errors import ErrorCode
from services.broker.wire.batch import iter_batches
from services.broker.wire.codec import Buffer
from services.broker.wire.messages.records import FetchResponse

_Partition = FetchResponse.Response.Partition


async def describe_fetch(request: KafkaClientRequest, response: FetchResponse, pacer: RequestPacer) -> FaultProfile:
    """Returns the profile of a Fetch. If it returns records, their topics replace the request's resources."""
    topics: dict[str | bytes, None] = {}
    batches = 0
    async for topic in pacer.each(response.responses):
        async for partition in pacer.each(topic.partitions):
            if ends := await _data_batch_ends(_records_of(partition), pacer):
                topics[topic.topic or topic.topic_id] = None
                batches += len(ends)
    if not topics:
        return FaultProfile(excluded=(PARTIAL,), is_numbered=False)
    request.clear_resources()
    request.add_names(iter(topics))
    return FaultProfile(worthwhile=(DROP_RESPONSE, PARTIAL) if batches > 1 else (DROP_RESPONSE,))


async def fail_fetch(request: KafkaClientRequest, response: FetchResponse, fault: Fault, pacer: RequestPacer) -> None:
    """Replaces the results of the rule's topics with its error."""
    if not (topics := await _selected_topics(request, response, fault, pacer)):
        fault.withdraw()  # An incremental fetch lists only the partitions that have changed.
    for topic in topics:
        request.may_have_errors = True
        topic.partitions = [
            each if each.error_code else _Partition(each.partition_index, ErrorCode[fault.code], high_watermark=-1)
            async for each in pacer.each(topic.partitions)
        ]


async def shorten_fetch(
    request: KafkaClientRequest, response: FetchResponse, fault: Fault, pacer: RequestPacer
) -> None:
    """Keeps only the first batch of the rule's topics, so that the consumer still makes progress."""
    has_batch = is_shortened = False
    for topic in await _selected_topics(request, response, fault, pacer):
        async for partition in pacer.each(topic.partitions):
            records = _records_of(partition)
            ends = await _data_batch_ends(records, pacer)
            if has_batch and ends:
                partition.records = []
                is_shortened = True
            elif len(ends) > 1:
                partition.records = [records[: ends[0]]]
                is_shortened = True
            has_batch |= bool(ends)
    if not is_shortened:
        fault.withdraw()


async def _selected_topics(
    request: KafkaClientRequest, response: FetchResponse, fault: Fault, pacer: RequestPacer
) -> list[FetchResponse.Response]:
    return [each async for each in pacer.each(response.responses) if any(map(fault.selects, request.names_in(each)))]


def _records_of(partition: _Partition) -> Buffer:
    return partition.records[0] if len(partition.records) == 1 else b"".join(partition.records)


async def _data_batch_ends(records: Buffer, pacer: RequestPacer) -> list[int]:
    """Returns the end positions of the first two batches that are not transaction markers."""
    ends = []
    async for header, position in pacer.each(iter_batches(records)):
        if not header.is_control:
            ends.append(position + header.size)
            if len(ends) == 2:
                break
    return ends
