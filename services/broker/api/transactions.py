"""The APIs for idempotent and transactional producers, and their administration."""

from collections.abc import Awaitable, Callable

from cluster.replica import ReplicaError
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import EndTransaction, PartitionKey
from services.broker.transactions.coordinator import TransactionCoordinator
from services.broker.transactions.records import (
    ProducerEpoch,
    TransactionCommandResult,
    TransactionStatus,
    check_producer,
)
from services.broker.wire.messages.topics import ByTopic, TopicErrors, TopicPartitions
from services.broker.wire.messages.transactions import (
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    DescribeProducersRequest,
    DescribeProducersResponse,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    EndTxnRequest,
    EndTxnResponse,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ListTransactionsRequest,
    ListTransactionsResponse,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)

_Transaction = AddPartitionsToTxnRequest.Transaction
_Producers = DescribeProducersResponse.Partition
_Description = DescribeTransactionsResponse.TransactionState


class TransactionsApi:
    """Handles requests for the transactional IDs that this broker coordinates."""

    def __init__(self, node: BrokerNode, coordinator: TransactionCoordinator) -> None:
        self._node = node
        self._coordinator = coordinator

    async def init_producer_id(self, request: InitProducerIdRequest, call: RequestContext) -> InitProducerIdResponse:
        """Handles InitProducerId. Without a transactional ID, each request gets a new producer ID."""
        name = request.transactional_id
        expected = ProducerEpoch(request.producer_id, request.producer_epoch) if request.producer_id >= 0 else None
        error, producer = await self._call_coordinator(
            name,
            lambda: self._coordinator.init_producer(name, request.transaction_timeout_ms, expected),
            can_tell_fenced=call.version >= 4,
        )
        return InitProducerIdResponse(error_code=error, producer_id=producer.id, producer_epoch=producer.epoch)

    async def add_partitions(
        self, request: AddPartitionsToTxnRequest, call: RequestContext
    ) -> AddPartitionsToTxnResponse:
        """Handles AddPartitionsToTxn. Producers send one transaction (up to version 3); Kafka brokers send many."""
        if call.version >= 4:
            results = []
            async for transaction in call.pacer.each(request.transactions):
                errors = await self._add_partitions(transaction, call.version, call.pacer)
                results.append(AddPartitionsToTxnResponse.ResultsByTransaction(transaction.transactional_id, errors))
            return AddPartitionsToTxnResponse(results_by_transaction=results)
        transaction = _Transaction(
            request.v3_and_below_transactional_id,
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
            topics=request.v3_and_below_topics,
        )
        return AddPartitionsToTxnResponse(
            results_by_topic_v3_and_below=await self._add_partitions(transaction, call.version, call.pacer)
        )

    async def _add_partitions(self, request: _Transaction, version: int, pacer: RequestPacer) -> list[TopicErrors]:
        """Adds the requested partitions to a transaction atomically: either all of them or none."""
        name = request.transactional_id
        producer = ProducerEpoch(request.producer_id, request.producer_epoch)
        requested = {
            (topic.name, number): None
            async for topic in pacer.each(request.topics)
            async for number in pacer.each(topic.partitions)
        }
        await self._node.refresh_catalog_if_unknown(requested)
        locations: dict[tuple[str, int], tuple[PartitionKey, int]] = {}
        async for topic_name, number in pacer.each(requested):
            location = self._locate_partition(topic_name, number)
            if location is not None:
                locations[topic_name, number] = location
        if len(locations) < len(requested):

            def lookup_error(topic: str, number: int) -> ErrorCode:
                exists = (topic, number) in locations
                return ErrorCode.OPERATION_NOT_ATTEMPTED if exists else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

            return await pacer.partition_errors(request.topics, lookup_error)
        if request.verify_only:
            record = self._coordinator.get_state(name)
            error = self._coordinator_error(name) or check_producer(record, producer)
            added_partitions = record.partitions if record is not None else {}
            not_added = ErrorCode.TRANSACTION_ABORTABLE if version >= 5 else ErrorCode.INVALID_TXN_STATE

            def verification_error(topic: str, number: int) -> ErrorCode:
                if error:
                    return error
                partition_key, _ = locations[topic, number]
                return ErrorCode.NONE if partition_key in added_partitions else not_added

            return await pacer.partition_errors(request.topics, verification_error)
        result = await self._call_coordinator(
            name,
            lambda: self._coordinator.add_partitions(name, producer, dict(locations.values())),
            can_tell_fenced=version >= 2,
        )
        return await pacer.partition_errors(request.topics, lambda *_: result.error)

    def _locate_partition(self, name: str, number: int) -> tuple[PartitionKey, int] | None:
        """Returns a partition's key and shard number, or None if it does not exist."""
        topic = self._node.catalog.topics.get(name)
        if topic is None or not 0 <= number < len(topic.shards):
            return None
        return (topic.id, number), topic.shards[number]

    async def add_offsets_to_transaction(
        self, request: AddOffsetsToTxnRequest, call: RequestContext
    ) -> AddOffsetsToTxnResponse:
        name = request.transactional_id
        producer = ProducerEpoch(request.producer_id, request.producer_epoch)
        result = await self._call_coordinator(
            name,
            lambda: self._coordinator.add_group(name, producer, request.group_id),
            can_tell_fenced=call.version >= 2,
        )
        return AddOffsetsToTxnResponse(error_code=result.error)

    async def end_transaction(self, request: EndTxnRequest, call: RequestContext) -> EndTxnResponse:
        """Handles EndTxn. From version 5, the producer continues in a new epoch (KIP-890)."""
        name = request.transactional_id
        producer = ProducerEpoch(request.producer_id, request.producer_epoch)
        error, producer = await self._call_coordinator(
            name,
            lambda: self._coordinator.end_transaction(
                name, producer, committed=request.committed, next_epoch=call.version >= 5
            ),
            can_tell_fenced=call.version >= 2,
        )
        return EndTxnResponse(error_code=error, producer_id=producer.id, producer_epoch=producer.epoch)

    async def write_markers(self, request: WriteTxnMarkersRequest, call: RequestContext) -> WriteTxnMarkersResponse:
        """Handles WriteTxnMarkers, with which operators end a transaction in a partition, bypassing its coordinator."""
        response = WriteTxnMarkersResponse()
        async for marker in call.pacer.each(request.markers):
            await self._node.refresh_catalog_if_unknown(
                (topic.name, number) for topic in marker.topics for number in topic.partitions
            )
            errors = {
                (topic.name, number): await self._write_marker(marker, topic.name, number)
                async for topic in call.pacer.each(marker.topics)
                async for number in call.pacer.each(topic.partitions)
            }
            results = await call.pacer.partition_errors(marker.topics, lambda *key, errors=errors: errors[key])
            response.markers.append(WriteTxnMarkersResponse.Marker(marker.producer_id, results))
        return response

    async def _write_marker(self, marker: WriteTxnMarkersRequest.Marker, name: str, number: int) -> ErrorCode:
        partition = self._node.get_led_partition(self._node.catalog.topics.get(name), number)
        if isinstance(partition, ErrorCode):
            return partition
        producer = partition.producers.known.get(marker.producer_id)
        if producer is not None and marker.producer_epoch < producer.epoch:
            return ErrorCode.INVALID_PRODUCER_EPOCH
        shard = self._node.shards[self._node.catalog.topics[name].shards[number]]
        command = EndTransaction(
            marker.producer_id,
            marker.producer_epoch,
            None,
            marker.transaction_result,
            [partition.key],
            marker.coordinator_epoch,
            self._node.now_ms(),
        )
        try:
            await shard.propose(command)
        except ReplicaError:
            return ErrorCode.REQUEST_TIMED_OUT
        return ErrorCode.NONE

    async def describe_producers(
        self, request: DescribeProducersRequest, call: RequestContext
    ) -> DescribeProducersResponse:
        await self._node.refresh_catalog_if_unknown(
            (topic.name, number) for topic in request.topics for number in topic.partitions
        )
        response = DescribeProducersResponse()
        distinct = {topic.name: topic async for topic in call.pacer.each(request.topics)}
        async for topic in call.pacer.each(distinct.values()):
            partitions: list[_Producers] = []
            response.topics.append(ByTopic(topic.name, partitions))
            for number in dict.fromkeys(topic.partitions):
                partition = self._describe_producers(topic.name, number)
                partitions.append(partition)
                await call.pacer.count(1 + len(partition.active_producers))
        return response

    def _describe_producers(self, name: str, number: int) -> _Producers:
        partition = self._node.get_led_partition(self._node.catalog.topics.get(name), number)
        if isinstance(partition, ErrorCode):
            return _Producers(number, partition)
        producers = partition.producers
        active_producers = [
            _Producers.ActiveProducer(
                producer_id=producer_id,
                producer_epoch=producer.epoch,
                last_sequence=producer.batches[-1].last_sequence if producer.batches else -1,
                last_timestamp=producer.seen_ms,
                coordinator_epoch=-1,
                current_txn_start_offset=producers.transactions.get(producer_id, -1),
            )
            for producer_id, producer in producers.known.items()
        ]
        return _Producers(number, active_producers=active_producers)

    async def describe(
        self, request: DescribeTransactionsRequest, call: RequestContext
    ) -> DescribeTransactionsResponse:
        response = DescribeTransactionsResponse()
        for name in dict.fromkeys(request.transactional_ids):
            state = self._describe_transaction(name)
            response.transaction_states.append(state)
            await call.pacer.count(1 + sum(len(topic.partitions) for topic in state.topics))
        return response

    def _describe_transaction(self, name: str) -> _Description:
        error = self._coordinator_error(name)
        record = self._coordinator.get_state(name)
        if error or record is None:
            return _Description(error or ErrorCode.TRANSACTIONAL_ID_NOT_FOUND, name)
        partitions_by_topic_id: dict[bytes, list[int]] = {}
        for topic_id, number in record.partitions:
            partitions_by_topic_id.setdefault(topic_id, []).append(number)
        topics = []
        for topic_id, numbers in partitions_by_topic_id.items():
            topic = self._node.catalog.topic_by_id(topic_id)
            if topic is not None:
                topics.append(TopicPartitions(topic.name, numbers))
        return _Description(
            ErrorCode.NONE,
            name,
            record.status,
            record.timeout_ms,
            self._coordinator.transaction_start_ms(name),
            *record.producer,
            topics,
        )

    async def list_transactions(
        self, request: ListTransactionsRequest, call: RequestContext
    ) -> ListTransactionsResponse:
        known = {status.value for status in TransactionStatus}
        states = known.intersection(request.state_filters)
        unknown_states = [name async for name in call.pacer.each(request.state_filters) if name not in known]
        producer_ids = {producer_id async for producer_id in call.pacer.each(request.producer_id_filters)}
        # Flink aborts the transactions of a failed job from this list, so a new leader must not omit any.
        if any(shard.leadership.is_self and not shard.is_active_leader for shard in self._node.shards):
            return ListTransactionsResponse(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        now_ms = self._node.now_ms()
        records = dict(self._coordinator.coordinated_transactional_ids())
        transactions = []
        async for name, record in call.pacer.each(records.items()):
            if request.state_filters and record.status not in states:
                continue
            if producer_ids and record.producer.id not in producer_ids:
                continue
            if request.duration_filter >= 0:
                start_ms = self._coordinator.transaction_start_ms(name)
                has_run_longer = 0 <= start_ms < now_ms - request.duration_filter
                if not has_run_longer:
                    continue
            transactions.append(ListTransactionsResponse.TransactionState(name, record.producer.id, record.status))
        return ListTransactionsResponse(unknown_state_filters=unknown_states, transaction_states=transactions)

    def _coordinator_error(self, name: str) -> ErrorCode:
        """Returns NONE if this broker can coordinate the transactional ID `name`, or else the error code."""
        if not name:
            return ErrorCode.INVALID_REQUEST
        shard = self._node.shard_for_key(name)
        if shard.is_active_leader:
            return ErrorCode.NONE
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if shard.leadership.is_self else ErrorCode.NOT_COORDINATOR

    async def _call_coordinator(
        self, name: str | None, operation: Callable[[], Awaitable[TransactionCommandResult]], *, can_tell_fenced: bool
    ) -> TransactionCommandResult:
        """Calls the coordinator. Replication failures become errors that make clients retry at the current leader.

        `can_tell_fenced` is whether the request's version supports the error code PRODUCER_FENCED.
        """
        error = ErrorCode.NONE if name is None else self._coordinator_error(name)
        if error:
            return TransactionCommandResult(error)
        try:
            result = await operation()
        except ReplicaError:
            return TransactionCommandResult(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if result.error is ErrorCode.PRODUCER_FENCED and not can_tell_fenced:
            # Older clients know fencing by this code.
            return TransactionCommandResult(ErrorCode.INVALID_PRODUCER_EPOCH)
        return result
