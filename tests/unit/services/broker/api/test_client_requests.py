"""The description of Kafka requests to the pipeline, on real handlers and in virtual time."""

import asyncio
import struct
from unittest.mock import patch

import pytest

from cluster.pipeline import CANCELLED, DENIED, FAILED, OK, PARTIAL, REJECTED
from cluster.stream.connection import CANCELLED_BATCH_REQUESTS
from cluster.users.records import Grant
from net.bearer import as_internal
from runtime.real import EventLoopNet
from services.broker.api import client_requests
from services.broker.api.outcomes import outcome_of_response
from services.broker.api.route import ApiRoute
from services.broker.errors import ErrorCode
from services.broker.wire.client import BrokerConnection
from services.broker.wire.codec import KafkaRequest
from services.broker.wire.messages import cluster, connection, groups, records, transactions
from services.broker.wire.messages.topics import ByTopic, PartitionError
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.broker.api.test_connection import FakeBroker, frame
from tests.unit.services.broker.api.test_security import (
    LOGIN_APIS,
    READ_T,
    TOPIC_ID,
    WRITE_T,
    Broker,
    Client,
    example,
    fetch,
    produce,
    with_broker,
)
from tests.waiting import until

EVERYTHING = Grant("broker", ("*",))
UNKNOWN_TOPIC = "UNKNOWN_TOPIC_OR_PARTITION"
TOPIC_DENIED = "TOPIC_AUTHORIZATION_FAILED"
WITHOUT_RESOURCES = {
    cluster.DescribeClusterRequest,
    groups.ListGroupsRequest,
    transactions.ListTransactionsRequest,
}


def audited(broker: Broker) -> list[tuple[str, ...]]:
    """Returns the list to which the broker's further audit entries are appended."""
    entries: list[tuple[str, ...]] = []
    broker.users.access.audit.record = lambda *fields: entries.append(fields)
    return entries


def send(client: Client, *requests) -> None:
    data = b"".join(frame(each.api.key, each.api.versions[0], 1, each) for each in requests)
    client.connection.get_buffer(-1)[: len(data)] = data
    client.connection.buffer_updated(len(data))


@pytest.mark.parametrize(
    ("codes", "outcome", "name"),
    [
        ([], OK, ""),
        ([0, 0], OK, ""),
        ([0, 3], PARTIAL, UNKNOWN_TOPIC),
        ([3, 3], REJECTED, UNKNOWN_TOPIC),
        ([3, 7], FAILED, "REQUEST_TIMED_OUT"),
        ([55, 7, 29], DENIED, TOPIC_DENIED),
        ([55, 3], REJECTED, UNKNOWN_TOPIC),
    ],
)
def test_outcome_of_item_errors(codes: list[int], outcome: str, name: str) -> None:
    response = groups.OffsetDeleteResponse(topics=[ByTopic("t", [PartitionError(0, code)]) for code in codes])
    assert outcome_of_response(response, 0) == (outcome, name, "")


def test_every_response_reports_its_error_codes() -> None:
    for kind in KafkaRequest.__subclasses__():
        for version in range(kind.api.versions[0], kind.api.versions[1] + 1):
            outcome, code, _ = outcome_of_response(example(kind.response), version)
            assert (outcome, code) == (REJECTED, ErrorCode(1).name), (kind, version)


@pytest.mark.slow
@with_broker
async def test_every_api_reports_its_resources_and_denials(broker: Broker) -> None:
    client = await broker.log_in("ann", EVERYTHING.for_prefix(b"k"))
    recorder = Recorder(broker.pipeline)
    entries = audited(broker)
    for kind in {route.request for route in broker.port.dispatcher.routes.values()} - LOGIN_APIS:
        for version in range(kind.api.versions[0], kind.api.versions[1] + 1):
            await client.call(example(kind), version)
            request = recorder.requests.pop()
            assert not recorder.requests
            assert (f"{request.operation.name}Request", request.user) == (kind.__name__, "ann")
            if kind in WITHOUT_RESOURCES:
                assert (request.resources, request.denial, entries) == ((), "", [])
                continue
            assert (request.resources, request.outcome) == (("t",), DENIED), (kind, version)
            assert entries.pop() == (
                "request denied",
                "ann",
                "10.0.0.7:1234",
                request.denial,
                "kafka",
                request.operation.name,
            )
            assert not entries, (kind, version)


@with_broker
async def test_produce_outcomes(broker: Broker) -> None:
    client = await broker.log_in("ann", WRITE_T, EVERYTHING.for_name(b"none"))
    recorder = Recorder(broker.pipeline)
    cases = [
        (["t"], OK, ""),
        (["t", "none"], PARTIAL, UNKNOWN_TOPIC),
        (["none"], REJECTED, UNKNOWN_TOPIC),
        (["t", "x"], PARTIAL, TOPIC_DENIED),
        (["x"], DENIED, TOPIC_DENIED),
    ]
    for topics, _, _ in cases:
        await client.call(produce(*topics))
    assert recorder.summary() == [("Produce", *case) for case in cases]
    assert recorder.requests[2].message == "there is no such partition"
    for case in cases:
        client = await broker.log_in("ann", WRITE_T, EVERYTHING.for_name(b"none"))
        recorder.requests.clear()
        send(client, produce(*case[0], acks=0))
        await asyncio.sleep(1)
        assert recorder.summary() == [("Produce", *case)]
        assert client.closed == (case[1] != OK)


@with_broker
async def test_errors_are_counted_without_the_log_and_without_searching_successes(broker: Broker) -> None:
    client = await broker.log_in("ann", EVERYTHING)
    with patch.object(client_requests, "outcome_of_response", wraps=outcome_of_response) as search:
        await client.call(produce("t"))
        await client.call(fetch())
        assert not search.called
    await client.call(produce("t", "none"))
    await client.call(fetch(99))
    await client.call(fetch(session_id=5, session_epoch=5))
    for operation, outcome, code in (
        ("Produce", OK, ""),
        ("Fetch", OK, ""),
        ("Produce", PARTIAL, UNKNOWN_TOPIC),
        ("Fetch", REJECTED, "OFFSET_OUT_OF_RANGE"),
        ("Fetch", REJECTED, "FETCH_SESSION_ID_NOT_FOUND"),
    ):
        labels = {"protocol": "kafka", "operation": operation, "outcome": outcome, "code": code}
        assert broker.registry.get_sample_value("orrery_requests_total", labels) == 1, labels


@with_broker
async def test_fetch_resolves_topic_ids_and_sessions(broker: Broker) -> None:
    client = await broker.log_in("ann", READ_T)
    topic = records.FetchRequest.Topic
    recorder = Recorder(broker.pipeline)
    partitions = [topic.Partition(number) for number in range(3)]
    opened = await client.call(fetch(topics=[topic("", TOPIC_ID, partitions)], session_epoch=0), 16)
    await client.call(fetch(topics=[], session_id=opened.session_id, session_epoch=1), 16)
    unknown = [topic("", b"\xff" * 16, partitions)]
    await client.call(fetch(topics=unknown, session_id=opened.session_id, session_epoch=2), 16)
    assert recorder.summary() == [
        ("Fetch", ["t"], OK, ""),
        ("Fetch", ["t"], OK, ""),
        ("Fetch", ["_____________________w", "t"], PARTIAL, "UNKNOWN_TOPIC_ID"),
    ]
    assert all(each.is_long_poll and not each.operation.is_write for each in recorder.requests)
    entries = audited(broker)
    await client.call(fetch(topics=[topic("x", partitions=partitions)]))
    assert [each[3] for each in entries] == ["read topic 'x'"]


@with_broker
async def test_logins(broker: Broker) -> None:
    broker.users.set_user("ann")
    recorder = Recorder(broker.pipeline)
    entries = audited(broker)
    for version in 0, 1:
        for password in b"secret", b"guess":
            client = Client(broker)
            token = b"\0ann\0" + password
            await client.call(connection.SaslHandshakeRequest("PLAIN"), version)
            await (client.call(connection.SaslAuthenticateRequest(token)) if version else client.exchange(token))
    await Client(broker).call(cluster.MetadataRequest())
    handshake = "SaslHandshake", "", OK, ""
    success = ("SaslAuthenticate", "ann", OK, "")
    failure = ("SaslAuthenticate", "", DENIED, "SASL_AUTHENTICATION_FAILED")
    assert [(each.operation.name, each.user, each.outcome, each.code) for each in recorder.requests] == [
        *[handshake, success, handshake, failure] * 2,
        ("Metadata", "anonymous", DENIED, ""),
    ]
    assert [each[0] for each in entries] == ["login failed", "login failed", "request denied"]
    texts = str([(each.resources, each.message, each.denial) for each in recorder.requests])
    assert "secret" not in texts
    assert "guess" not in texts


@with_broker
async def test_invalid_requests(broker: Broker) -> None:
    recorder = Recorder(broker.pipeline)
    for data, size, operation, code in (
        (struct.pack(">hhih", 18, 99, 1, 0), None, "ApiVersions", "UNSUPPORTED_VERSION"),
        (struct.pack(">hhih", 3, 99, 1, 0), None, "Metadata", "UNSUPPORTED_VERSION"),
        (struct.pack(">hhih", 999, 0, 1, 0), None, "unknown", "UNSUPPORTED_VERSION"),
        (struct.pack(">hhih", 1, 4, 1, 0), None, "Fetch", "INVALID_REQUEST"),
        (b"\0\3", None, "Metadata", "INVALID_REQUEST"),
        (b"\0\3", 1 << 30, "unknown", "INVALID_REQUEST"),
    ):
        client = await broker.log_in("ann", EVERYTHING)
        recorder.requests.clear()
        await client.exchange(data, size)
        await asyncio.sleep(1)
        resources = ["API 999 v0"] if (operation, code) == ("unknown", "UNSUPPORTED_VERSION") else []
        assert recorder.summary() == [(operation, resources, REJECTED, code)]


@with_broker
async def test_disconnect_cancels_waiting_and_queued_requests(broker: Broker) -> None:
    client = await broker.log_in("ann", READ_T)
    queued = CANCELLED_BATCH_REQUESTS + 1
    recorder = Recorder(broker.pipeline)
    send(client, fetch(min_bytes=1, max_wait_ms=60_000), *[groups.HeartbeatRequest("g")] * queued)
    await asyncio.sleep(1)
    client.abort()
    await asyncio.sleep(1)
    assert sorted(recorder.summary()) == [("Fetch", ["t"], CANCELLED, ""), *[("Heartbeat", [], CANCELLED, "")] * queued]


@with_broker
async def test_internal_clients_are_marked_by_client_id(broker: Broker) -> None:
    client = await broker.log_in("ann", READ_T)
    recorder = Recorder(broker.pipeline)
    for request in connection.ApiVersionsRequest(), fetch():
        for client_id in b"orrery-internal-mirror", b"orrery":
            await client.call(request, client_id=client_id)
    assert [each.claims_internal for each in recorder.requests] == [True, False, True, False]


@with_broker
async def test_metadata_is_a_write_if_it_creates_a_topic(broker: Broker) -> None:
    client = await broker.log_in("ann", EVERYTHING)
    recorder = Recorder(broker.pipeline)
    for _ in range(2):
        await client.call(cluster.MetadataRequest([cluster.MetadataRequest.Topic(name="new")]))
    assert [each.is_write or each.operation.is_write for each in recorder.requests] == [True, False]


@pytest.mark.parametrize("is_internal", [False, True])
async def test_own_client_is_marked_on_an_internal_network(is_internal: bool) -> None:
    port = FakeBroker().port
    net = EventLoopNet()
    recorder = Recorder(port.operations.pipeline)
    async with await net.listen(port.accept, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        client = await BrokerConnection.open(as_internal(net) if is_internal else net, address)
        await client.call(groups.HeartbeatRequest("g"))
        client.close()
        await until(lambda: len(port.connections) == 1)
    assert [each.claims_internal for each in recorder.requests] == [is_internal]


async def test_deferred_response_is_cancelled_and_handler_error_fails() -> None:
    async def fail(request, call):
        raise RuntimeError("a defect")

    broker = FakeBroker()
    recorder = Recorder(broker.port.operations.pipeline)
    broker.receive(frame(0, 3, 1, produce("t")))
    await until(lambda: broker.began)
    await broker.disconnect()
    await until(lambda: recorder.requests)
    broker.port.dispatcher.routes = {12: ApiRoute(groups.HeartbeatRequest, fail)}
    other = FakeBroker(broker.port)
    other.receive(frame(12, 0, 1, groups.HeartbeatRequest("g")))
    await until(lambda: other.wire.closed)
    assert recorder.summary() == [
        ("Produce", ["t"], CANCELLED, ""),
        ("Heartbeat", ["g"], FAILED, "UNKNOWN_SERVER_ERROR"),
    ]
