"""The errors that fault rules can give each Kafka API, and the responses that carry them.

The codes are retriable ones that the response classes in Kafka's `org.apache.kafka.common.requests` list, or that this
broker returns itself in the same situation. The first of each list is the default.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from services.broker.api.pacing import RequestPacer
from services.broker.api.rejections import Rejection, per_partition, simple, top_level_error, topic_errors
from services.broker.errors import ErrorCode
from services.broker.wire.messages import cluster as admin
from services.broker.wire.messages import groups, records, transactions

_LEADER = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
_READ = (*_LEADER, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.UNKNOWN_LEADER_EPOCH)
_COORDINATOR_LOST = (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NOT_COORDINATOR)
"""A coordinator also returns these if it cannot confirm a write that may still be committed."""
_COORDINATOR = (*_COORDINATOR_LOST, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
_TRANSACTION = (*_COORDINATOR, ErrorCode.CONCURRENT_TRANSACTIONS)
_CONTROLLER = (ErrorCode.NOT_CONTROLLER,)
_TIMEOUT = (ErrorCode.REQUEST_TIMED_OUT,)


class Entries(NamedTuple):
    """A list in a request whose entries, such as topics, can fail independently."""

    request_field: str
    response_field: str
    reject: Rejection
    """Builds the response entry for one entry of the request."""


class ApiErrors(NamedTuple):
    """The errors of one API. Produce and Fetch have only codes, because their own modules build the responses."""

    codes: Sequence[ErrorCode]
    codes_after: Sequence[ErrorCode] = ()
    """The errors for an unknown outcome."""
    entries: Entries | None = None
    entries_version: int = 0
    """The first version of the API that has `entries`."""
    reject: Rejection = top_level_error
    """Builds the error response of a request without `entries`."""
    has_one_server: bool = False
    """Whether one coordinator or controller serves all entries, so that its errors are never those of one entry."""

    def entries_in(self, version: int) -> Entries | None:
        return self.entries if version >= self.entries_version else None

    def fails_all_entries(self, code: ErrorCode) -> bool:
        return self.has_one_server and code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _by_partition(codes: Sequence[ErrorCode], result: Callable[..., Any], after: Sequence[ErrorCode] = ()) -> ApiErrors:
    return ApiErrors(codes, after, Entries("topics", "topics", per_partition(result)))


def _by_name(codes: Sequence[ErrorCode], request_field: str, response_field: str, result: Rejection) -> ApiErrors:
    return ApiErrors(codes, (), Entries(request_field, response_field, result))


def _of_controller(request_field: str, response_field: str, result: Callable[[Any, ErrorCode], Any]) -> ApiErrors:
    entries = Entries(request_field, response_field, simple(result))
    return ApiErrors(_CONTROLLER, _TIMEOUT, entries, has_one_server=True)


def _config_result(resource: Any, code: ErrorCode) -> Any:
    return admin.AlterConfigsResponse.Response(code, None, resource.resource_type, resource.resource_name)


async def _reject_offset_fetch(request: groups.OffsetFetchRequest, code: ErrorCode, pacer: RequestPacer) -> Any:
    # Versions 0 and 1 have no top-level error code.
    reject = per_partition(partial(groups.OffsetFetchPartition, committed_offset=-1, metadata=""))
    topics = [await reject(topic, code, pacer) async for topic in pacer.each(request.topics or ())]
    return groups.OffsetFetchResponse(topics=topics, error_code=code)


async def _reject_added_partitions(
    request: transactions.AddPartitionsToTxnRequest, code: ErrorCode, pacer: RequestPacer
) -> Any:
    response = transactions.AddPartitionsToTxnResponse
    by_transaction = []
    async for transaction in pacer.each(request.transactions):
        errors = await pacer.partition_errors(transaction.topics, lambda *_: code)
        by_transaction.append(response.ResultsByTransaction(transaction.transactional_id, errors))
    by_topic = await pacer.partition_errors(request.v3_and_below_topics, lambda *_: code)
    return response(results_by_transaction=by_transaction, results_by_topic_v3_and_below=by_topic)


async def _reject_topic_deletions(request: admin.DeleteTopicsRequest, code: ErrorCode, pacer: RequestPacer) -> Any:
    result = admin.DeleteTopicsResponse.Response
    by_entry = [result(topic.name, topic.topic_id, code) async for topic in pacer.each(request.topics)]
    by_name = [result(name, error_code=code) async for name in pacer.each(request.topic_names)]
    return admin.DeleteTopicsResponse(responses=by_entry + by_name)


_COMMIT = ApiErrors(
    (*_COORDINATOR, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    (*_COORDINATOR_LOST, *_TIMEOUT),
    Entries("topics", "topics", topic_errors),
    has_one_server=True,
)

API_ERRORS: dict[type, ApiErrors] = {
    records.ProduceRequest: ApiErrors(
        # NOT_LEADER_OR_FOLLOWER would be a poor default: librdkafka retries it even with `retries=0`.
        (ErrorCode.NOT_ENOUGH_REPLICAS, *_LEADER, ErrorCode.KAFKA_STORAGE_ERROR),
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND),
    ),
    records.FetchRequest: ApiErrors(_READ),
    records.ListOffsetsRequest: _by_partition(_READ, records.ListOffsetsResponse.Partition),
    records.OffsetForLeaderEpochRequest: _by_partition(_READ, records.OffsetForLeaderEpochResponse.Partition),
    records.DeleteRecordsRequest: _by_partition(_LEADER, records.DeleteRecordsResponse.Partition, _TIMEOUT),
    admin.MetadataRequest: _by_name(
        (ErrorCode.LEADER_NOT_AVAILABLE,),
        "topics",
        "topics",
        simple(lambda topic, code: admin.MetadataResponse.Topic(code, topic.name, topic.topic_id)),
    ),
    admin.CreateTopicsRequest: _of_controller(
        "topics", "topics", lambda topic, code: admin.CreateTopicsResponse.Topic(topic.name, error_code=code)
    ),
    admin.CreatePartitionsRequest: _of_controller(
        "topics", "results", lambda topic, code: admin.CreatePartitionsResponse.Result(topic.name, code)
    ),
    admin.DeleteTopicsRequest: ApiErrors(_CONTROLLER, _TIMEOUT, reject=_reject_topic_deletions),
    admin.AlterConfigsRequest: _of_controller("resources", "responses", _config_result),
    admin.IncrementalAlterConfigsRequest: _of_controller("resources", "responses", _config_result),
    admin.AlterPartitionReassignmentsRequest: ApiErrors(_CONTROLLER, _TIMEOUT),
    admin.ListPartitionReassignmentsRequest: ApiErrors(_CONTROLLER),
    groups.FindCoordinatorRequest: ApiErrors(
        (ErrorCode.COORDINATOR_NOT_AVAILABLE,),
        reject=simple(lambda _, code: groups.FindCoordinatorResponse(error_code=code, node_id=-1, port=-1)),
        entries=Entries(
            "coordinator_keys",
            "coordinators",
            simple(lambda key, code: groups.FindCoordinatorResponse.Coordinator(key, -1, "", -1, code)),
        ),
        entries_version=4,
    ),
    groups.JoinGroupRequest: ApiErrors(
        _COORDINATOR,
        reject=simple(
            lambda join, code: groups.JoinGroupResponse(error_code=code, protocol_name="", member_id=join.member_id)
        ),
    ),
    groups.SyncGroupRequest: ApiErrors(_COORDINATOR_LOST),
    groups.HeartbeatRequest: ApiErrors(_COORDINATOR_LOST),
    groups.ConsumerGroupHeartbeatRequest: ApiErrors(_COORDINATOR, _COORDINATOR_LOST),
    groups.ConsumerGroupDescribeRequest: _by_name(
        _COORDINATOR,
        "group_ids",
        "groups",
        simple(lambda name, code: groups.ConsumerGroupDescribeResponse.Group(code, None, name)),
    ),
    groups.LeaveGroupRequest: ApiErrors(_COORDINATOR),
    groups.ListGroupsRequest: ApiErrors((ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)),
    groups.DescribeGroupsRequest: _by_name(
        _COORDINATOR, "groups", "groups", simple(lambda name, code: groups.DescribeGroupsResponse.Group(code, name))
    ),
    groups.DeleteGroupsRequest: ApiErrors(
        _COORDINATOR,
        _COORDINATOR_LOST,
        Entries("groups_names", "results", simple(groups.DeleteGroupsResponse.Result)),
    ),
    groups.OffsetCommitRequest: _COMMIT,
    groups.OffsetFetchRequest: ApiErrors(
        _COORDINATOR,
        reject=_reject_offset_fetch,
        entries=Entries(
            "groups", "groups", simple(lambda group, code: groups.OffsetFetchResponse.Group(group.group_id, [], code))
        ),
        entries_version=8,
    ),
    groups.OffsetDeleteRequest: ApiErrors(_COORDINATOR, _COORDINATOR_LOST),
    transactions.InitProducerIdRequest: ApiErrors(_TRANSACTION, _COORDINATOR_LOST),
    transactions.AddPartitionsToTxnRequest: ApiErrors(_TRANSACTION, _COORDINATOR_LOST, reject=_reject_added_partitions),
    transactions.AddOffsetsToTxnRequest: ApiErrors(_TRANSACTION, _COORDINATOR_LOST),
    transactions.TxnOffsetCommitRequest: _COMMIT,
    transactions.EndTxnRequest: ApiErrors(_TRANSACTION, _COORDINATOR_LOST),
    transactions.DescribeProducersRequest: _by_partition(_LEADER, transactions.DescribeProducersResponse.Partition),
    transactions.DescribeTransactionsRequest: _by_name(
        _COORDINATOR,
        "transactional_ids",
        "transaction_states",
        simple(lambda name, code: transactions.DescribeTransactionsResponse.TransactionState(code, name)),
    ),
    transactions.ListTransactionsRequest: ApiErrors(
        (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
    ),
}
