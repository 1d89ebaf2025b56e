"""The faults that fail partitions of a Produce request."""

from msgspec.structs import replace

from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import PARTIAL
from services.broker.api.pacing import RequestPacer
from services.broker.api.produce import ProduceApi
from services.broker.api.route import Handler, RequestContext, UnackedRequestError, final_response
from services.broker.errors import ErrorCode
from services.broker.wire.messages.records import ProduceRequest, ProduceResponse
from services.broker.wire.messages.topics import ByTopic


async def reject_batches(
    api: ProduceApi, handler: Handler, message: ProduceRequest, call: RequestContext, fault: Fault
) -> ProduceResponse:
    """Produces `error` or `partial`: rejects the selected batches, and appends the others.

    Raises UnackedRequestError for `acks=0`.
    """
    code = ErrorCode.NOT_LEADER_OR_FOLLOWER if fault.kind == PARTIAL else ErrorCode[fault.code]
    failing = await _failing_partitions(message, fault, call.pacer)
    rejected: dict[str, list[ProduceResponse.Partition]] = {}
    others: list[ByTopic[ProduceRequest.Partition]] = []
    async for topic in call.pacer.each(message.topic_data):
        accepted = []
        async for partition in call.pacer.each(topic.partitions):
            if (topic.name, partition.index) in failing:
                rejection = api.reject_batch(topic.name, partition, code, call)
                rejected.setdefault(topic.name, []).append(rejection)
            else:
                accepted.append(partition)
        if accepted:
            others.append(ByTopic(topic.name, accepted))
    # The results are needed for the request log even if the producer gets none.
    accepted_message = replace(message, topic_data=others, acks=message.acks or 1)
    response = await final_response(handler, accepted_message, call)
    assert isinstance(response, ProduceResponse)
    async for result in call.pacer.each(response.responses):
        result.partitions += rejected.pop(result.name, ())
    response.responses += [ByTopic(name, results) async for name, results in call.pacer.each(rejected.items())]
    if not message.acks:
        raise UnackedRequestError(response)
    return response


async def _failing_partitions(message: ProduceRequest, fault: Fault, pacer: RequestPacer) -> set[tuple[str, int]]:
    """Returns the partitions of the rule's topics. For `partial`, it returns the last half of them, rounded up."""
    selects_all = bool(message.transactional_id) and fault.selects(message.transactional_id)
    selected = []
    async for topic in pacer.each(message.topic_data):
        if selects_all or fault.selects(topic.name):
            selected += [(topic.name, partition.index) async for partition in pacer.each(topic.partitions)]
    if fault.kind != PARTIAL:
        return set(selected)
    selected.sort()  # The order in a request depends on the client's hash tables.
    return set(selected[len(selected) // 2 :])


async def hide_appends(message: ProduceRequest, response: ProduceResponse, fault: Fault, pacer: RequestPacer) -> None:
    """Produces `error-after`: replaces the results of the selected batches that were appended."""
    failing = await _failing_partitions(message, fault, pacer)
    async for topic in pacer.each(response.responses):
        async for position, result in pacer.each(enumerate(topic.partitions)):
            if not result.error_code and (topic.name, result.index) in failing:
                topic.partitions[position] = ProduceResponse.Partition(result.index, ErrorCode[fault.code], -1)
                fault.is_applied = True
    if not fault.is_applied:
        fault.withdraw()
