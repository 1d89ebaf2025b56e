"""Tests Produce, Fetch and the offset APIs on one topic `t` with three partitions."""

import asyncio
from collections.abc import Sequence

import pytest

from cluster.replica.interface import NoLeader, ProposalTimeout
from cluster.replica.local import LocalReplica
from net.rpc.response_budget import ResponseBudget
from services.broker.api.fetch import FetchApi
from services.broker.api.offsets import OffsetsApi
from services.broker.api.produce import ProduceApi
from services.broker.api.route import RequestContext, UnackedRequestError
from services.broker.api.sequence_gaps import RETRY_WAIT_S
from services.broker.catalog import ConfigureTopic
from services.broker.errors import ErrorCode
from services.broker.wire.batch import LOG_APPEND_TIME, iter_batches, parse_header_at
from services.broker.wire.messages.records import (
    DeleteRecordsRequest,
    FetchRequest,
    FetchResponse,
    ListOffsetsRequest,
    OffsetForLeaderEpochRequest,
    ProduceRequest,
    ProduceResponse,
)
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, decode_batch, encode_batch
from tests.unit.services.broker.local_broker import START_S, LocalBroker, run_simulated

CALL = RequestContext(9, "me", "", "clients")


def batch(*values: bytes, timestamp: int = START_S * 1000) -> bytes:
    return encode_batch([KafkaRecord(None, value, timestamp=timestamp) for value in values])


def produce_request(records: bytes, *, acks: int = -1, topic: str = "t", partition: int = 0) -> ProduceRequest:
    data = ProduceRequest.Partition(index=partition, records=records)
    return ProduceRequest(acks=acks, timeout_ms=1000, topic_data=[ByTopic(name=topic, partitions=[data])])


async def send_produce(api: ProduceApi, request: ProduceRequest) -> ProduceResponse | None:
    """Sends a Produce request and waits for the final response."""
    answer = await api.produce(request, CALL)
    if callable(answer):
        answer = await answer()
    assert answer is None or isinstance(answer, ProduceResponse)
    return answer


def result_of(response: ProduceResponse | None) -> ProduceResponse.Partition:
    assert response is not None
    return response.responses[0].partitions[0]


def fetch_request(
    offset: int, partitions: Sequence[int] = (0,), *, max_wait_ms: int = 0, session_epoch: int = -1
) -> FetchRequest:
    asked = [
        FetchRequest.Topic.Partition(partition=number, fetch_offset=offset, partition_max_bytes=1 << 20)
        for number in partitions
    ]
    topics = [FetchRequest.Topic(topic="t", partitions=asked)]
    return FetchRequest(min_bytes=1, max_wait_ms=max_wait_ms, session_epoch=session_epoch, topics=topics)


def records_in(data: bytes) -> list[KafkaRecord]:
    return [
        record
        for header, start in iter_batches(data)
        for record in decode_batch(memoryview(data)[start : start + header.size])
        if not header.is_control
    ]


def values_of(response: FetchResponse) -> list[bytes | None]:
    return [
        record.value
        for topic in response.responses
        for partition in topic.partitions
        for record in records_in(b"".join(partition.records))
    ]


def test_fetch_returns_produced_records() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            produce = ProduceApi(broker.node)
            fetch = FetchApi(broker.node, ResponseBudget())
            first, second = await asyncio.gather(
                send_produce(produce, produce_request(batch(b"a", b"b"))),
                send_produce(produce, produce_request(batch(b"c"))),
            )
            assert (result_of(first).base_offset, result_of(second).base_offset) == (0, 2)
            response = await fetch.fetch(fetch_request(0), CALL)
            assert values_of(response) == [b"a", b"b", b"c"]
            (answer,) = response.responses[0].partitions
            assert (answer.high_watermark, answer.last_stable_offset, answer.log_start_offset) == (3, 3, 0)
            assert values_of(await fetch.fetch(fetch_request(1), CALL)) == [b"a", b"b", b"c"]
            assert values_of(await fetch.fetch(fetch_request(2), CALL)) == [b"c"]

    run_simulated(main)


def test_invalid_produce_requests_are_rejected() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            api = ProduceApi(broker.node)
            good = batch(b"a")
            damaged = good[:-1] + b"?"
            for request, error in [
                (produce_request(good, topic="none"), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
                (produce_request(good, partition=3), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
                (produce_request(good, acks=2), ErrorCode.INVALID_REQUIRED_ACKS),
                (produce_request(damaged), ErrorCode.CORRUPT_MESSAGE),
                (produce_request(good + good), ErrorCode.INVALID_RECORD),
                (produce_request(good[:50]), ErrorCode.INVALID_RECORD),
                (produce_request(b""), ErrorCode.INVALID_RECORD),
                (produce_request(batch(bytes(2 << 20))), ErrorCode.MESSAGE_TOO_LARGE),
            ]:
                assert result_of(await send_produce(api, request)).error_code == error
            assert broker.partition(0).log.end == 0

    run_simulated(main)


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        (NoLeader("none"), ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ProposalTimeout("lost"), ErrorCode.REQUEST_TIMED_OUT),
    ],
)
def test_definite_and_indefinite_failures_have_distinct_errors(
    failure: NoLeader | ProposalTimeout, error: ErrorCode
) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            replica = broker.node.shards[0].replica
            assert isinstance(replica, LocalReplica)
            replica.fail_next(failure, applied=not failure.definite)
            answer = await send_produce(ProduceApi(broker.node), produce_request(batch(b"a")))
            assert result_of(answer).error_code == error
            replica.fail_next(failure, applied=not failure.definite)
            request = DeleteRecordsRequest(topics=[ByTopic("t", [DeleteRecordsRequest.Partition(0, offset=-1)])])
            (deleted,) = (await OffsetsApi(broker.node).delete_records(request, CALL)).topics[0].partitions
            assert deleted.error_code == error

    run_simulated(main)


def test_acks_0_produce_appends_without_response() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            assert await send_produce(ProduceApi(broker.node), produce_request(batch(b"a"), acks=0)) is None
            response = await FetchApi(broker.node, ResponseBudget()).fetch(fetch_request(0, max_wait_ms=1000), CALL)
            assert values_of(response) == [b"a"]

    run_simulated(main)


@pytest.mark.parametrize(
    "bad", [produce_request(batch(b"a"), acks=0, topic="none"), produce_request(batch(b"a")[:-1] + b"?", acks=0)]
)
def test_acks_0_produce_error_closes_connection(bad: ProduceRequest) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            api = ProduceApi(broker.node)
            with pytest.raises(UnackedRequestError):
                await send_produce(api, bad)
            replica = broker.node.shards[0].replica
            assert isinstance(replica, LocalReplica)
            # Leadership moves while the record is in flight.
            replica.fail_next(NoLeader("none"), applied=False)
            with pytest.raises(UnackedRequestError, match="NOT_LEADER_OR_FOLLOWER"):
                await send_produce(api, produce_request(batch(b"a"), acks=0))

    run_simulated(main)


def idempotent_request(sequence: int) -> ProduceRequest:
    return produce_request(
        encode_batch([KafkaRecord(None, b"a")], producer_id=7, producer_epoch=0, base_sequence=sequence)
    )


@pytest.mark.parametrize("failure", ["follower", NoLeader("none"), ProposalTimeout("late")], ids=str)
def test_batches_behind_a_failed_batch_get_a_retriable_error(failure) -> None:
    """OUT_OF_ORDER_SEQUENCE_NUMBER would make librdkafka duplicate the unacknowledged batches of other partitions."""

    async def main() -> None:
        async with LocalBroker.running() as broker:
            api = ProduceApi(broker.node)
            replica = broker.node.shards[0].replica

            async def send(*sequences):
                return [result_of(await send_produce(api, idempotent_request(each))).error_code for each in sequences]

            assert await send(0) == [0]
            if failure == "follower":
                replica.set_leader(0)
            else:
                replica.fail_next(failure)
            assert await send(1) != [0]
            replica.set_leader(replica.member_id)
            while not broker.node.shards[0].is_active_leader:
                await asyncio.sleep(0.1)
            assert await send(2, 3) == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 2
            assert await send(1, 2, 3, 5) == [0, 0, 0, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]

    run_simulated(main)


def test_a_batch_that_overtakes_another_in_a_leader_change_gets_a_retriable_error() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            api = ProduceApi(broker.node)
            replica = broker.node.shards[0].replica
            await send_produce(api, idempotent_request(0))
            replica.block_requests()
            sending = asyncio.ensure_future(send_produce(api, idempotent_request(2)))
            await asyncio.sleep(0.1)
            replica.set_leader(replica.member_id + 1)
            replica.unblock_requests()
            assert result_of(await sending).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER

    run_simulated(main)


@pytest.mark.parametrize("comes_again", [True, False])
def test_new_producer_batches_do_not_overtake_rejected_batch(comes_again: bool) -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            api = ProduceApi(broker.node)
            replica = broker.node.shards[0].replica
            assert isinstance(replica, LocalReplica)
            requests = [idempotent_request(number) for number in range(3)]
            replica.set_leader(0)
            first = result_of(await send_produce(api, requests[0]))
            replica.set_leader(replica.member_id)
            while not broker.node.shards[0].is_active_leader:
                await asyncio.sleep(0.1)
            # These requests were already in flight when the first was rejected, and a slow broker reads them late.
            await asyncio.sleep(2 * RETRY_WAIT_S)
            others = [result_of(await send_produce(api, request)) for request in requests[1:]]
            assert [each.error_code for each in (first, *others)] == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 3
            if not comes_again:
                # The producer has abandoned the first request.
                del requests[0]
                for request in requests:
                    assert result_of(await send_produce(api, request)).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            again = [result_of(await send_produce(api, request)) for request in requests]
            assert [(each.error_code, each.base_offset) for each in again] == [(0, n) for n in range(len(requests))]

    run_simulated(main)


def test_fetch_waits_for_records_or_timeout() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            fetch = FetchApi(broker.node, ResponseBudget())
            loop = asyncio.get_running_loop()
            began_s = loop.time()
            assert values_of(await fetch.fetch(fetch_request(0, max_wait_ms=700), CALL)) == []
            assert 0.7 <= loop.time() - began_s < 0.8
            waiting = asyncio.ensure_future(fetch.fetch(fetch_request(0, (0, 1), max_wait_ms=60_000), CALL))
            await asyncio.sleep(5)
            assert not waiting.done()
            await send_produce(ProduceApi(broker.node), produce_request(batch(b"late"), partition=1))
            assert values_of(await waiting) == [b"late"]
            assert not broker.partition(0).watchers
            assert not broker.partition(1).watchers

    run_simulated(main)


def test_incremental_fetch_returns_only_changed_partitions() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            produce = ProduceApi(broker.node)
            fetch = FetchApi(broker.node, ResponseBudget())
            first = await fetch.fetch(fetch_request(0, (0, 1, 2), session_epoch=0), CALL)
            assert first.session_id
            assert len(first.responses[0].partitions) == 3
            await send_produce(produce, produce_request(batch(b"a"), partition=2))
            again = FetchRequest(session_id=first.session_id, session_epoch=1)
            second = await fetch.fetch(again, CALL)
            assert [partition.partition_index for partition in second.responses[0].partitions] == [2]
            stale = await fetch.fetch(again, CALL)
            assert stale.error_code == ErrorCode.INVALID_FETCH_SESSION_EPOCH
            unknown = await fetch.fetch(FetchRequest(session_id=1, session_epoch=1), CALL)
            assert unknown.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND

    run_simulated(main)


def test_fetch_rejects_bad_offset_or_leader_epoch() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            fetch = FetchApi(broker.node, ResponseBudget())
            term = broker.node.shards[0].leadership.term
            for offset, epoch, error in [
                (1, -1, ErrorCode.OFFSET_OUT_OF_RANGE),
                (-1, -1, ErrorCode.OFFSET_OUT_OF_RANGE),
                (0, term + 1, ErrorCode.UNKNOWN_LEADER_EPOCH),
                (0, term - 1, ErrorCode.FENCED_LEADER_EPOCH),
            ]:
                request = fetch_request(offset, max_wait_ms=60_000)
                request.topics[0].partitions[0].current_leader_epoch = epoch
                (answer,) = (await fetch.fetch(request, CALL)).responses[0].partitions
                assert answer.error_code == error

    run_simulated(main)


def test_log_append_time_overrides_record_timestamps() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            configured = ConfigureTopic("t", before={}, configs={"message.timestamp.type": "LogAppendTime"})
            await broker.node.catalog_shard.propose(configured)
            await asyncio.sleep(3)
            answer = result_of(await send_produce(ProduceApi(broker.node), produce_request(batch(b"a", timestamp=5))))
            response = await FetchApi(broker.node, ResponseBudget()).fetch(fetch_request(0), CALL)
            data = b"".join(response.responses[0].partitions[0].records)
            assert parse_header_at(data).attributes & LOG_APPEND_TIME
            assert records_in(data)[0].timestamp == broker.node.now_ms() >= (START_S + 3) * 1000
            assert answer.log_append_time_ms == broker.node.now_ms()

    run_simulated(main)


def test_list_offsets_reflects_deleted_records() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            produce = ProduceApi(broker.node)
            offsets = OffsetsApi(broker.node)
            for value in b"abc":
                await send_produce(produce, produce_request(batch(bytes((value,)))))

            async def listed(timestamp: int) -> tuple[int, int]:
                asked = ListOffsetsRequest.Partition(partition_index=0, timestamp=timestamp)
                request = ListOffsetsRequest(topics=[ByTopic(name="t", partitions=[asked])])
                found = (await offsets.list_offsets(request, CALL)).topics[0].partitions[0]
                return found.error_code, found.offset

            assert (await listed(-1), await listed(-2)) == ((0, 3), (0, 0))
            deleted = DeleteRecordsRequest.Partition(partition_index=0, offset=2)
            request = DeleteRecordsRequest(topics=[ByTopic(name="t", partitions=[deleted])])
            assert (await offsets.delete_records(request, CALL)).topics[0].partitions[0].low_watermark == 2
            assert (await listed(-1), await listed(-2)) == ((0, 3), (0, 2))
            deleted.offset = 9
            answer = await offsets.delete_records(request, CALL)
            assert answer.topics[0].partitions[0].error_code == ErrorCode.OFFSET_OUT_OF_RANGE

    run_simulated(main)


def test_the_last_stable_offset_is_not_before_the_log_start() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            await send_produce(ProduceApi(broker.node), produce_request(batch(b"a", b"b", b"c")))
            broker.partition(0).producers.transactions[7] = 0
            asked = DeleteRecordsRequest.Partition(partition_index=0, offset=2)
            request = DeleteRecordsRequest(topics=[ByTopic(name="t", partitions=[asked])])
            await OffsetsApi(broker.node).delete_records(request, CALL)
            (fetched,) = (await FetchApi(broker.node, ResponseBudget()).fetch(fetch_request(2), CALL)).responses
            assert fetched.partitions[0].last_stable_offset == 2

    run_simulated(main)


def test_delete_records_is_rejected_for_compact_only_topic() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            await send_produce(ProduceApi(broker.node), produce_request(batch(b"a")))
            asked = DeleteRecordsRequest.Partition(partition_index=0, offset=-1)
            request = DeleteRecordsRequest(topics=[ByTopic(name="t", partitions=[asked])])
            before: dict[str, str] = {}
            for policy, error, start in (("compact", ErrorCode.POLICY_VIOLATION, 0), ("compact,delete", 0, 1)):
                configs = {"cleanup.policy": policy}
                await broker.node.catalog_shard.propose(ConfigureTopic("t", before, configs))
                before = configs
                (answer,) = (await OffsetsApi(broker.node).delete_records(request, CALL)).topics[0].partitions
                assert (answer.error_code, broker.partition(0).log.start) == (error, start)

    run_simulated(main)


def test_offset_for_leader_epoch_returns_end_offset() -> None:
    async def main() -> None:
        async with LocalBroker.running() as broker:
            produce = ProduceApi(broker.node)
            offsets = OffsetsApi(broker.node)
            replica = broker.node.shards[0].replica
            assert isinstance(replica, LocalReplica)
            first = replica.leadership.term
            await send_produce(produce, produce_request(batch(b"a", b"b")))
            replica.set_leader(0)
            replica.set_leader(replica.member_id)
            while not broker.node.shards[0].is_active_leader:
                await asyncio.sleep(0.1)
            await send_produce(produce, produce_request(batch(b"c")))

            async def end_of(epoch: int) -> tuple[int, int]:
                asked = OffsetForLeaderEpochRequest.Partition(partition_index=0, leader_epoch=epoch)
                topic = ByTopic(name="t", partitions=[asked])
                answer = await offsets.offset_for_leader_epoch(OffsetForLeaderEpochRequest(topics=[topic]), CALL)
                return answer.topics[0].partitions[0].leader_epoch, answer.topics[0].partitions[0].end_offset

            now = replica.leadership.term
            assert now > first
            assert await end_of(first) == (first, 2)
            assert await end_of(now) == (now, 3)
            assert await end_of(first - 1) == (first - 1, 0)
            assert await end_of(-1) == (-1, -1)
            assert broker.partition(1).end_offset_for_epoch(now).start == 0  # It has no records.

    run_simulated(main)
