"""Messages that carry records or offsets."""

from typing import Annotated

from services.broker.wire.codec import (
    NO_UUID,
    Api,
    Buffer,
    Int8,
    Int16,
    Int32,
    Int64,
    KafkaMessage,
    KafkaRequest,
    KafkaResponse,
    Uuid,
    Versions,
)
from services.broker.wire.messages.topics import ByTopic

READ_COMMITTED = 1
"""The isolation level that hides open and aborted transactions."""
LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
"""The sentinel timestamps with which ListOffsets requests the latest, earliest or another special offset."""


class ProduceResponse(KafkaMessage):
    class Partition(KafkaMessage):
        index: Int32 = 0
        error_code: Int16 = 0
        base_offset: Int64 = 0
        log_append_time_ms: Int64 = -1
        log_start_offset: Annotated[Int64, Versions(5)] = -1

        class RecordError(KafkaMessage):
            batch_index: Int32 = 0
            batch_index_error_message: str | None = None

        record_errors: Annotated[list[RecordError], Versions(8)] = []
        error_message: Annotated[str | None, Versions(8)] = None

    responses: list[ByTopic[Partition]] = []
    throttle_time_ms: Int32 = 0


class ProduceRequest(KafkaRequest[ProduceResponse]):
    api = Api(0, (3, 11), flexible=9, spoken=9)

    transactional_id: str | None = None
    acks: Int16 = 0
    timeout_ms: Int32 = 0

    class Partition(KafkaMessage):
        index: Int32 = 0
        records: Buffer | None = None

    topic_data: list[ByTopic[Partition]] = []


class FetchResponse(KafkaResponse):
    error_code: Annotated[Int16, Versions(7)] = 0
    session_id: Annotated[Int32, Versions(7)] = 0

    class Response(KafkaMessage):
        topic: Annotated[str, Versions(0, 12)] = ""
        topic_id: Annotated[Uuid, Versions(13)] = NO_UUID

        class Partition(KafkaMessage):
            partition_index: Int32 = 0
            error_code: Int16 = 0
            high_watermark: Int64 = 0
            last_stable_offset: Int64 = -1
            log_start_offset: Annotated[Int64, Versions(5)] = -1

            class AbortedTransaction(KafkaMessage):
                producer_id: Int64 = 0
                first_offset: Int64 = 0

            aborted_transactions: list[AbortedTransaction] | None = None
            preferred_read_replica: Annotated[Int32, Versions(11)] = -1
            records: list[Buffer] = []

        partitions: list[Partition] = []

    responses: list[Response] = []


class FetchRequest(KafkaRequest[FetchResponse]):
    api = Api(1, (4, 16), flexible=12, spoken=12)

    replica_id: Annotated[Int32, Versions(0, 14)] = -1
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 2147483647
    isolation_level: Int8 = 0
    session_id: Annotated[Int32, Versions(7)] = 0
    session_epoch: Annotated[Int32, Versions(7)] = -1

    class Topic(KafkaMessage):
        topic: Annotated[str, Versions(0, 12)] = ""
        topic_id: Annotated[Uuid, Versions(13)] = NO_UUID

        class Partition(KafkaMessage):
            partition: Int32 = 0
            current_leader_epoch: Annotated[Int32, Versions(9)] = -1
            fetch_offset: Int64 = 0
            last_fetched_epoch: Annotated[Int32, Versions(12)] = -1
            log_start_offset: Annotated[Int64, Versions(5)] = -1
            partition_max_bytes: Int32 = 0

        partitions: list[Partition] = []

    topics: list[Topic] = []

    class ForgottenTopicsData(KafkaMessage):
        topic: Annotated[str, Versions(0, 12)] = ""
        topic_id: Annotated[Uuid, Versions(13)] = NO_UUID
        partitions: list[Int32] = []

    forgotten_topics_data: Annotated[list[ForgottenTopicsData], Versions(7)] = []
    rack_id: Annotated[str, Versions(11)] = ""


class ListOffsetsResponse(KafkaResponse):
    class Partition(KafkaMessage):
        partition_index: Int32 = 0
        error_code: Int16 = 0
        timestamp: Int64 = -1
        offset: Int64 = -1
        leader_epoch: Annotated[Int32, Versions(4)] = -1

    topics: list[ByTopic[Partition]] = []


class ListOffsetsRequest(KafkaRequest[ListOffsetsResponse]):
    api = Api(2, (1, 9), flexible=6, throttled=2, spoken=7)

    replica_id: Int32 = 0
    isolation_level: Annotated[Int8, Versions(2)] = 0

    class Partition(KafkaMessage):
        partition_index: Int32 = 0
        current_leader_epoch: Annotated[Int32, Versions(4)] = -1
        timestamp: Int64 = 0

    topics: list[ByTopic[Partition]] = []


class DeleteRecordsResponse(KafkaResponse):
    class Partition(KafkaMessage):
        partition_index: Int32 = 0
        low_watermark: Int64 = -1
        error_code: Int16 = 0

    topics: list[ByTopic[Partition]] = []


class DeleteRecordsRequest(KafkaRequest[DeleteRecordsResponse]):
    api = Api(21, (0, 2), flexible=2)

    class Partition(KafkaMessage):
        partition_index: Int32 = 0
        offset: Int64 = 0

    topics: list[ByTopic[Partition]] = []
    timeout_ms: Int32 = 0


class OffsetForLeaderEpochResponse(KafkaResponse):
    class Partition(KafkaMessage):
        error_code: Int16 = 0
        partition_index: Int32 = 0
        leader_epoch: Annotated[Int32, Versions(1)] = -1
        end_offset: Int64 = -1

    topics: list[ByTopic[Partition]] = []


class OffsetForLeaderEpochRequest(KafkaRequest[OffsetForLeaderEpochResponse]):
    api = Api(23, (0, 4), flexible=4, throttled=2)

    replica_id: Annotated[Int32, Versions(3)] = -2

    class Partition(KafkaMessage):
        partition_index: Int32 = 0
        current_leader_epoch: Annotated[Int32, Versions(2)] = -1
        leader_epoch: Int32 = 0

    topics: list[ByTopic[Partition]] = []
