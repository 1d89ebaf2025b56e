"""Tests the transaction APIs for producers and operators, from request fields to response fields."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cluster.replica.local import LocalReplica
from services.broker.api.route import RequestContext
from services.broker.api.transactions import TransactionsApi
from services.broker.errors import ErrorCode
from services.broker.transactions.records import ProducerEpoch, TransactionStatus
from services.broker.wire.messages.topics import TopicErrors, TopicPartitions
from services.broker.wire.messages.transactions import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    DescribeProducersRequest,
    DescribeTransactionsRequest,
    EndTxnRequest,
    InitProducerIdRequest,
    ListTransactionsRequest,
    WriteTxnMarkersRequest,
)
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated, running_transaction_coordinator


def call_with_version(number: int) -> RequestContext:
    return RequestContext(number, "client", "127.0.0.1", "clients")


@asynccontextmanager
async def serving() -> AsyncIterator[tuple[LocalBroker, TransactionsApi, ProducerEpoch]]:
    """Yields a broker, the API and a producer with the transactional ID `x`."""
    async with LocalBroker.running() as broker, running_transaction_coordinator(broker) as coordinator:
        api = TransactionsApi(broker.node, coordinator)
        answer = await api.init_producer_id(InitProducerIdRequest("x", 60_000), call_with_version(4))
        assert answer.error_code == 0
        yield broker, api, ProducerEpoch(answer.producer_id, answer.producer_epoch)


def add_partitions_request(producer: ProducerEpoch, **topics: list[int]) -> AddPartitionsToTxnRequest:
    return AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="x",
        v3_and_below_producer_id=producer.id,
        v3_and_below_producer_epoch=producer.epoch,
        v3_and_below_topics=[TopicPartitions(name, numbers) for name, numbers in topics.items()],
    )


def codes(results: list[TopicErrors]) -> dict[str, dict[int, int]]:
    return {each.name: {one.index: one.error_code for one in each.partitions} for each in results}


def test_partitions_are_added_atomically() -> None:
    async def main() -> None:
        async with serving() as (broker, api, producer):
            answer = await api.add_partitions(add_partitions_request(producer, t=[0, 9], u=[0]), call_with_version(3))
            unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            assert codes(answer.results_by_topic_v3_and_below) == {
                "t": {0: ErrorCode.OPERATION_NOT_ATTEMPTED, 9: unknown},
                "u": {0: unknown},
            }
            assert (await broker.write(0, producer, 0)).error is ErrorCode.INVALID_TXN_STATE
            answer = await api.add_partitions(add_partitions_request(producer, t=[0, 1]), call_with_version(3))
            assert codes(answer.results_by_topic_v3_and_below) == {"t": {0: 0, 1: 0}}
            assert (await broker.write(0, producer, 0)).error is ErrorCode.NONE

    run_simulated(main)


def test_batched_add_partitions_with_verify_only() -> None:
    async def main() -> None:
        async with serving() as (_, api, producer):
            await api.add_partitions(add_partitions_request(producer, t=[0]), call_with_version(3))
            transaction = AddPartitionsToTxnRequest.Transaction
            topics = [TopicPartitions("t", [0, 1])]
            request = AddPartitionsToTxnRequest(
                transactions=[
                    transaction("x", *producer, verify_only=True, topics=topics),
                    transaction("x", producer.id, 9, verify_only=True, topics=topics),
                    transaction("y", *producer, verify_only=False, topics=topics),
                ]
            )
            answer = await api.add_partitions(request, call_with_version(5))
            assert [codes(each.topic_results)["t"] for each in answer.results_by_transaction] == [
                {0: ErrorCode.NONE, 1: ErrorCode.TRANSACTION_ABORTABLE},
                dict.fromkeys((0, 1), ErrorCode.PRODUCER_FENCED),
                dict.fromkeys((0, 1), ErrorCode.INVALID_PRODUCER_ID_MAPPING),
            ]

    run_simulated(main)


def test_old_versions_get_invalid_producer_epoch_when_fenced() -> None:
    async def main() -> None:
        async with serving() as (_, api, producer):
            for number, code in ((1, ErrorCode.INVALID_PRODUCER_EPOCH), (2, ErrorCode.PRODUCER_FENCED)):
                offsets = AddOffsetsToTxnRequest("x", producer.id, producer.epoch + 1, "g")
                assert (await api.add_offsets_to_transaction(offsets, call_with_version(number))).error_code == code
                end = EndTxnRequest("x", producer.id, producer.epoch + 1, committed=True)
                assert (await api.end_transaction(end, call_with_version(number))).error_code == code

    run_simulated(main)


def test_end_txn_v5_bumps_producer_epoch() -> None:
    async def main() -> None:
        async with serving() as (_, api, producer):
            for number, epoch in ((4, 0), (5, 1)):
                await api.add_partitions(add_partitions_request(producer, t=[0]), call_with_version(3))
                answer = await api.end_transaction(
                    EndTxnRequest("x", *producer, committed=True), call_with_version(number)
                )
                assert (answer.error_code, answer.producer_id, answer.producer_epoch) == (0, producer.id, epoch)

    run_simulated(main)


def test_operator_can_describe_and_abort_hanging_transaction() -> None:
    async def main() -> None:
        async with serving() as (broker, api, producer):
            await api.add_partitions(add_partitions_request(producer, t=[0, 1]), call_with_version(3))
            await broker.write(1, producer, 0)
            (state,) = (await api.describe(DescribeTransactionsRequest(["x"]), call_with_version(0))).transaction_states
            assert (state.transaction_state, state.producer_id, state.transaction_timeout_ms) == (
                TransactionStatus.ONGOING,
                producer.id,
                60_000,
            )
            assert [(each.name, each.partitions) for each in state.topics] == [("t", [0, 1])]
            (unknown,) = (
                await api.describe(DescribeTransactionsRequest(["y"]), call_with_version(0))
            ).transaction_states
            assert unknown.error_code == ErrorCode.TRANSACTIONAL_ID_NOT_FOUND

            async def active() -> int:
                topic = TopicPartitions("t", [1])
                answer = await api.describe_producers(DescribeProducersRequest([topic]), call_with_version(0))
                (found,) = answer.topics[0].partitions[0].active_producers
                assert (found.producer_id, found.last_sequence) == (producer.id, 0)
                return found.current_txn_start_offset

            assert await active() == 0
            marker = WriteTxnMarkersRequest.Marker(*producer, topics=[TopicPartitions("t", [1, 9])])
            written = await api.write_markers(WriteTxnMarkersRequest([marker]), call_with_version(1))
            assert [each.error_code for each in written.markers[0].topics[0].partitions] == [
                ErrorCode.NONE,
                ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            ]
            assert await active() == -1
            assert broker.partition(1).log.end == 2

    run_simulated(main)


def test_list_transactions_applies_filters() -> None:
    async def main() -> None:
        async with serving() as (_, api, producer):
            await api.add_partitions(add_partitions_request(producer, t=[0]), call_with_version(3))
            await api.init_producer_id(InitProducerIdRequest("y", 60_000), call_with_version(4))

            async def names(*filters: object) -> list[str]:
                answer = await api.list_transactions(ListTransactionsRequest(*filters), call_with_version(1))  # type: ignore[arg-type]
                return sorted(each.transactional_id for each in answer.transaction_states)

            assert await names() == ["x", "y"]
            assert await names(["Ongoing"]) == ["x"]
            assert await names([], [producer.id]) == ["x"]
            assert await names([], [], 1000) == []

            class UnsearchableList(list):
                __contains__ = None  # A linear search for each transaction would stall the broker.

            assert await names(UnsearchableList(["Ongoing"]), UnsearchableList([producer.id])) == ["x"]
            answer = await api.list_transactions(ListTransactionsRequest(["Odd", "Empty"]), call_with_version(1))
            assert answer.unknown_state_filters == ["Odd"]

    run_simulated(main)


def test_new_leader_does_not_return_an_incomplete_list_of_transactions() -> None:
    async def main() -> None:
        async with serving() as (broker, api, _):
            replica = broker.node.shard_for_key("x").replica
            assert isinstance(replica, LocalReplica)
            replica.set_leader(replica.leadership.leader)
            answer = await api.list_transactions(ListTransactionsRequest(), call_with_version(1))
            assert answer.error_code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    run_simulated(main)


def test_non_leader_returns_not_coordinator() -> None:
    async def main() -> None:
        async with serving() as (broker, api, producer):
            replica = broker.node.shard_for_key("x").replica
            assert isinstance(replica, LocalReplica)
            replica.set_leader(2)
            end = EndTxnRequest("x", *producer, committed=True)
            assert (await api.end_transaction(end, call_with_version(4))).error_code == ErrorCode.NOT_COORDINATOR

    run_simulated(main)
