"""SASL, the permission of every Kafka API, ACLs and revocation, on real handlers and in virtual time."""

import asyncio
import random
import struct
from collections.abc import Awaitable, Callable, Iterator
from typing import Annotated, Any, get_args, get_origin

import pytest
from msgspec import structs
from prometheus_client import CollectorRegistry

from cluster.users.authenticator import Authenticator
from cluster.users.policy import Policy
from cluster.users.records import Grant
from net.rpc.response_budget import ResponseBudget
from services.broker.api.configs import ConfigsApi
from services.broker.api.consumer_groups import ConsumerGroupsApi
from services.broker.api.faults.injection import KafkaFaults
from services.broker.api.fetch import FetchApi
from services.broker.api.group_offsets import GroupOffsetsApi
from services.broker.api.groups import GroupsApi
from services.broker.api.metadata import MetadataApi
from services.broker.api.offsets import OffsetsApi
from services.broker.api.port import KafkaPort
from services.broker.api.produce import ProduceApi
from services.broker.api.replicas import ReplicasApi
from services.broker.api.route import discover_routes
from services.broker.api.share_groups import ShareGroupsApi
from services.broker.api.topics import TopicsApi
from services.broker.api.transactions import TransactionsApi
from services.broker.catalog import CreateTopic
from services.broker.config import BrokerSection
from services.broker.errors import ErrorCode
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.node import BrokerNode
from services.broker.security.api_permissions import api_permissions
from services.broker.security.operations import DENIAL_CODES, compile_operations
from services.broker.security.routes import protect_routes
from services.broker.security.session import LOGIN_S_MAX
from services.broker.transactions.coordinator import TransactionCoordinator
from services.broker.wire.codec import KafkaMessage, KafkaRequest, decode, encode
from services.broker.wire.messages import cluster, connection, groups, records, transactions
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, encode_batch
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.broker.api.test_connection import FakeTransport
from tests.unit.services.broker.conftest import kafka_operations, no_pending_copies
from tests.unit.services.broker.local_broker import LocalBroker, LoopClock, run_simulated

LOGIN_APIS = {connection.ApiVersionsRequest, connection.SaslHandshakeRequest, connection.SaslAuthenticateRequest}
FILTERED_APIS = {cluster.DescribeClusterRequest, groups.ListGroupsRequest, transactions.ListTransactionsRequest}
"""The APIs that never return an authorization error."""
TOPIC_ID = b"t" * 16
READ_T, WRITE_T = (Grant("broker", (action,), kind="topic").for_name(b"t") for action in ("read", "write"))


class Broker:
    """A Kafka port with all APIs and a user store. The topic `t` exists."""

    def __init__(self, node: BrokerNode) -> None:
        self.node = node
        self.users = LocalUsers("broker", LoopClock())
        config = BrokerSection()
        self.coordinator = coordinator = GroupCoordinator(node, GroupSettings())
        apis = (
            *(api(node, config) for api in (ConfigsApi, TopicsApi)),
            *(api(node, coordinator) for api in (GroupOffsetsApi, GroupsApi)),
            ConsumerGroupsApi(node, coordinator),
            ShareGroupsApi(),
            OffsetsApi(node),
            produce := ProduceApi(node),
            FetchApi(node, ResponseBudget(1 << 30)),
            MetadataApi(node, config, "cluster"),
            ReplicasApi(node, "data", no_pending_copies),
            TransactionsApi(node, TransactionCoordinator(node)),
        )
        self.unprotected_routes = [each for api in apis for each in discover_routes(api)]
        routes, sessions = protect_routes(self.unprotected_routes, node, self.users)
        self.registry = CollectorRegistry()
        authenticator = Authenticator(self.users.access, self.users.logins)
        self.pipeline = new_pipeline(self.registry, clock=LoopClock(), authenticator=authenticator)
        self.operations = kafka_operations(routes, self.pipeline, node.catalog)
        self.port = KafkaPort(
            None,
            "h:1",
            "clients",
            routes,
            self.operations,
            frame_max=1 << 20,
            idle_s_max=600,
            connections_max=999,
            new_session=sessions,
            with_faults=KafkaFaults(self.operations, produce, coordinator).wrap,
        )

    async def log_in(self, name: str, *grants: Grant) -> "Client":
        self.users.set_user(name, *grants)
        client = Client(self)
        await client.call(connection.SaslHandshakeRequest("PLAIN"))
        assert not (await client.call(connection.SaslAuthenticateRequest(f"\0{name}\0secret".encode()))).error_code
        return client


class Client(FakeTransport):
    """One connection to the broker."""

    def __init__(self, broker: Broker, common_name: str = "") -> None:
        super().__init__()
        self._extra["peercert"] = {"subject": ((("commonName", common_name),),)} if common_name else None
        self.connection = broker.port.accept()
        self.connection.connection_made(self)

    def abort(self) -> None:
        if not self.closed:
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)
        self.closed = True

    close = abort

    async def exchange(self, frame: bytes, size: int | None = None) -> bytes | None:
        """Sends a frame, and returns the response frame, or None if the broker closes the connection."""
        data = struct.pack(">i", len(frame) if size is None else size) + frame
        self.written = b""
        self.connection.get_buffer(-1)[: len(data)] = data
        self.connection.buffer_updated(len(data))
        while not self.written and not self.closed:
            await asyncio.sleep(0.01)
        return self.written[4:] if self.written else None

    async def call(self, request: Any, version: int | None = None, client_id: bytes = b"") -> Any:
        api = request.api
        version = api.spoken or api.versions[1] if version is None else version
        tags = bytes(version >= api.flexible)
        header = struct.pack(">hhih", api.key, version, 1, len(client_id)) + client_id + tags
        data = await self.exchange(header + b"".join(encode(request, version)))
        return data and decode(request.response, memoryview(data)[4 + len(tags) :], version)


def with_broker(test: Callable[[Broker], Awaitable[None]]) -> Callable[[], None]:
    async def main() -> None:
        async with LocalBroker.running() as local:
            broker = Broker(local.node)
            await test(broker)
            await broker_closed(broker)

    # Not a lambda, which a pytest marker would take as its argument.
    def run() -> None:
        run_simulated(main)

    return run


async def broker_closed(broker: Broker) -> None:
    for each in tuple(broker.port.connections):
        each.abort()
    await asyncio.sleep(1)


def example(hint: Any) -> Any:
    """Returns a value of a wire type in which every list has one entry and every name is `t`."""
    if get_origin(hint) is Annotated:
        return example(get_args(hint)[0])
    if get_origin(hint) is list:
        return [example(get_args(hint)[0])]
    if isinstance(kind := get_origin(hint) or hint, type) and issubclass(kind, KafkaMessage):
        fields = {field.name: example(field.type) for field in structs.fields(hint)}
        fixed = {"topic_id": TOPIC_ID, "session_epoch": -1, "resource_type": 2}
        return kind(**fields | {name: value for name, value in fixed.items() if name in fields})
    return example(get_args(hint)[0]) if get_args(hint) else {str: "t", int: 1, bool: True, bytes: b""}[hint]


def error_codes(value: Any) -> Iterator[int]:
    if isinstance(value, KafkaMessage):
        if code := getattr(value, "error_code", 0):
            yield code
        value = list(structs.astuple(value))
    if isinstance(value, list):
        for each in value:
            yield from error_codes(each)


def fetch(offset: int = 0, **fields: Any) -> records.FetchRequest:
    partition = records.FetchRequest.Topic.Partition(0, fetch_offset=offset, partition_max_bytes=1000)
    return records.FetchRequest(**{"topics": [records.FetchRequest.Topic("t", partitions=[partition])], **fields})


def produce(*topics: str, acks: int = -1) -> records.ProduceRequest:
    batch = encode_batch([KafkaRecord(timestamp=1_700_000_000_000, key=None, value=b"value")])
    data = [ByTopic(name, [records.ProduceRequest.Partition(0, batch)]) for name in topics]
    return records.ProduceRequest(None, acks, 1000, data)


@with_broker
async def test_every_api_declares_a_permission_and_rejects_clients_without_it(broker: Broker) -> None:
    requests = {each for each in KafkaRequest.__subclasses__() if each.__module__.startswith("services.")}
    assert requests - {connection.ApiVersionsRequest} == set(api_permissions(broker.node))
    assert requests - {connection.ApiVersionsRequest} == {
        route.request for route in broker.port.dispatcher.routes.values()
    }
    user = await broker.log_in("ann", Grant("broker", ("*",)).for_prefix(b"k"))
    for kind in requests - LOGIN_APIS:
        for version in range(kind.api.versions[0], kind.api.versions[1] + 1):
            assert await Client(broker).call(example(kind), version) is None, (kind, version)
            response = await user.call(example(kind), version)
            codes = set(error_codes(response))
            assert response is not None, (kind, version)
            if kind is cluster.DescribeLogDirsRequest and version < 3:  # These versions have no error code.
                assert response.results == []
                continue
            assert kind in FILTERED_APIS or (codes and codes <= {*DENIAL_CODES.values()}), (version, response)
    assert list(broker.node.catalog.topics) == ["t"]


@with_broker
async def test_consumer_groups_reveal_only_the_topics_that_a_client_may_describe(broker: Broker) -> None:
    coordinator = asyncio.create_task(broker.coordinator.run())
    await broker.node.catalog_shard.propose(CreateTopic(b"u" * 16, "u", 1, 1, {}))
    read_group = Grant("broker", ("read",), kind="group").for_name(b"g")
    reader = await broker.log_in("ann", read_group, READ_T)
    join = groups.ConsumerGroupHeartbeatRequest("g", "a", 0, None, None, 1000, ["t", "u"], topic_partitions=[])
    assert (await reader.call(join)).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    joined = await reader.call(structs.replace(join, subscribed_topic_names=[], subscribed_topic_regex=".*"))
    assert [topic.topic_id for topic in joined.assignment.topic_partitions] == [TOPIC_ID]
    describe = groups.ConsumerGroupDescribeRequest(["g"])
    assert len((await reader.call(describe)).groups[0].members) == 1
    stranger = await broker.log_in("bob", read_group)
    (hidden,) = (await stranger.call(describe)).groups
    assert (hidden.error_code, hidden.members) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, [])
    coordinator.cancel()
    await asyncio.wait([coordinator])


@with_broker
async def test_failed_logins_close_the_connection(broker: Broker) -> None:
    broker.users.set_user("ann")
    for message in b"\0ann\0wrong", b"\0bob\0secret", b"root\0ann\0secret", b"\0$token\0x", b"\0\xff\0", b"":
        client = Client(broker)
        await client.call(connection.SaslHandshakeRequest("PLAIN"))
        response = await client.call(connection.SaslAuthenticateRequest(message))
        assert response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert await client.call(cluster.MetadataRequest()) is None
    unsupported = await Client(broker).call(connection.SaslHandshakeRequest("GSSAPI"))
    assert (unsupported.error_code, len(unsupported.mechanisms)) == (ErrorCode.UNSUPPORTED_SASL_MECHANISM, 3)
    assert (await Client(broker).call(connection.SaslAuthenticateRequest())).error_code == ErrorCode.ILLEGAL_SASL_STATE


@with_broker
async def test_random_sasl_messages_never_log_in(broker: Broker) -> None:
    source = random.Random(1)
    parts = (b"n,,", b"n=ann", b",r=x", b",p=", b",", b"\xff", b"=", b"c=biws")
    for _ in range(40):
        client = Client(broker)
        await client.call(connection.SaslHandshakeRequest("SCRAM-SHA-256"))
        for _ in range(2):
            message = b"".join(parts[: source.randrange(4)] + tuple(source.choices(parts, k=2)))
            await client.call(connection.SaslAuthenticateRequest(message))
        assert await client.call(cluster.MetadataRequest()) is None


@with_broker
async def test_handshake_version_0_exchanges_messages_without_headers(broker: Broker) -> None:
    broker.users.set_user("ann", READ_T)
    client = Client(broker)
    wrong = Client(broker)
    for each in client, wrong:
        await each.call(connection.SaslHandshakeRequest("PLAIN"), 0)
    assert await client.exchange(b"\0ann\0secret") == b""
    assert await wrong.exchange(b"\0a\0b") is None
    assert not list(error_codes(await client.call(fetch())))


@with_broker
async def test_size_and_time_are_limited_before_the_login(broker: Broker) -> None:
    silent = Client(broker)
    large = Client(broker)
    user = await broker.log_in("ann")
    for client in large, user:
        client.connection.get_buffer(-1)[:8] = struct.pack(">ii", 65 * 1024, 0)
        client.connection.buffer_updated(8)
    assert large.closed
    await asyncio.sleep(LOGIN_S_MAX + 1)
    assert silent.closed
    assert not user.closed


@with_broker
async def test_certificates_and_anonymous_clients_lose_access(broker: Broker) -> None:
    broker.users.set_user("ann", READ_T)
    broker.users.commit(lambda change: change.update_user("ann", certificates=("laptop",)))
    assert await Client(broker, "other").call(fetch()) is None
    broker.users.commit(lambda change: change.require("broker", is_required=False))
    clients = Client(broker, "laptop"), Client(broker)
    assert [list(error_codes(await each.call(fetch()))) for each in clients] == [[], []]
    broker.users.commit(lambda change: change.require("broker", is_required=True))
    assert [each.closed for each in clients] == [False, True]
    broker.users.commit(lambda change: change.update_user("ann", certificates=()))
    assert clients[0].closed


@with_broker
async def test_produce_and_metadata_check_each_topic(broker: Broker) -> None:
    client = await broker.log_in("ann", WRITE_T, Grant("broker", ("write",)).for_prefix(b"new"))
    response = await client.call(produce("x", "t"))
    assert {each.name: each.partitions[0].error_code for each in response.responses} == {"t": 0, "x": 29}
    assert not (await client.call(transactions.InitProducerIdRequest())).error_code
    wanted = cluster.MetadataRequest([cluster.MetadataRequest.Topic(name="new")])
    assert list(error_codes(await client.call(wanted))) == [ErrorCode.TOPIC_AUTHORIZATION_FAILED]
    broker.users.set_user("ann", Grant("broker", ("admin",)).for_prefix(b"new"))
    await client.call(wanted)
    assert [each.name for each in (await client.call(cluster.MetadataRequest())).topics] == ["new"]
    assert await client.call(produce("t", acks=0)) is None


@with_broker
async def test_waiting_fetches_and_fetch_sessions_lose_access(broker: Broker) -> None:
    reader = await broker.log_in("ann", READ_T)
    writer = await broker.log_in("bob", READ_T, WRITE_T)
    session = (await reader.call(fetch(session_epoch=0))).session_id
    stolen = await writer.call(fetch(topics=[], session_id=session, session_epoch=1))
    assert stolen.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    request = fetch(topics=[], session_id=session, session_epoch=1, min_bytes=1, max_wait_ms=60_000)
    waiting = asyncio.create_task(reader.call(request))
    await asyncio.sleep(1)
    broker.users.set_user("ann")
    assert not list(error_codes(await writer.call(produce("t"))))
    (partition,) = (await waiting).responses[0].partitions
    assert (partition.error_code, b"".join(partition.records)) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, b"")
    broker.users.commit(lambda change: change.remove_user("ann"))
    assert (reader.closed, writer.closed) == (True, False)


@with_broker
async def test_acls_grant_and_deny_access(broker: Broker) -> None:
    admin = await broker.log_in("admin", Grant("broker", ("admin",)))
    ann = await broker.log_in("ann")
    acl = connection.CreateAclsRequest.Creation
    everything = connection.DescribeAclsRequest(1, None, 1, None, None, 1, 1)
    allow = acl(2, "t", 4, "User:ann", "*", 3, 3)
    for_host = acl(2, "t", 3, "User:ann", "10.0.0.1", 3, 3)
    created = await admin.call(connection.CreateAclsRequest([allow, allow, for_host]))
    assert [each.error_code for each in created.results] == [0, 0, ErrorCode.INVALID_REQUEST]
    assert not list(error_codes(await ann.call(fetch())))
    await admin.call(connection.CreateAclsRequest([acl(2, "*", 3, "User:*", "*", 2, 2)]))
    assert list(error_codes(await ann.call(fetch()))) == [ErrorCode.TOPIC_AUTHORIZATION_FAILED]
    described = await admin.call(structs.replace(everything, resource_name_filter="tea", pattern_type_filter=2))
    found = {(each.resource_name, each.pattern_type, *(a.principal for a in each.acls)) for each in described.resources}
    assert found == {("t", 4, "User:ann"), ("*", 3, "User:*")}
    deleted = await admin.call(connection.DeleteAclsRequest([structs.replace(everything, permission_type=2)]))
    assert [each.principal for each in deleted.filter_results[0].matching_acls] == ["User:*"]
    assert not list(error_codes(await ann.call(fetch())))


def test_repeated_filters_cannot_multiply_a_delete_acls_response(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.broker.security.acls.MATCHED_CHARACTERS_MAX", 10_000)

    @with_broker
    async def run(broker: Broker) -> None:
        admin = await broker.log_in("admin", Grant("broker", ("admin",)))
        acl = connection.CreateAclsRequest.Creation(2, "t" * 1000, 3, "User:ann", "*", 3, 3)
        await admin.call(connection.CreateAclsRequest([acl]))
        wanted = connection.DescribeAclsRequest(1, None, 1, "User:ann", None, 1, 1)
        rejected = await admin.call(connection.DeleteAclsRequest([wanted] * 20))
        assert {each.error_code for each in rejected.filter_results} == {ErrorCode.INVALID_REQUEST}
        deleted = await admin.call(connection.DeleteAclsRequest([wanted] * 2))
        assert [len(each.matching_acls) for each in deleted.filter_results] == [1, 1]

    run()


@with_broker
async def test_transactional_batch_requires_a_transactional_id(broker: Broker) -> None:
    ann = await broker.log_in("ann", WRITE_T)
    request = example(records.ProduceRequest)
    request.transactional_id = None
    partition = request.topic_data[0].partitions[0]
    partition.records = encode_batch(
        [KafkaRecord(None, b"x", 1)], producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True
    )
    partition.index = 0
    assert list(error_codes(await ann.call(request))) == [ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED]


def test_operations_are_compiled_once_per_policy() -> None:
    first = Policy([Grant("broker", ("read",))])
    second = Policy(())
    assert compile_operations(first) is compile_operations(first)
    assert compile_operations(first).allows("describe", "orders", "topic")
    assert not compile_operations(second).allows("describe", "orders", "topic")
