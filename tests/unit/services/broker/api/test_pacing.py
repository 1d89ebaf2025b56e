"""A large request of any Kafka API yields to the event loop in every phase, and a small one does not.

A step is a line of Python that the event loop's thread executes, from decoding the request to encoding the response.
The thresholds are scaled down, so that `ENTRIES` entries make a large request.
"""

import asyncio
import gc
import struct
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated, Any, get_args, get_origin
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from cluster.users import audit
from cluster.users.records import Grant
from runtime.tasks import TaskScope
from services.broker.api import configs, dispatch, fetch, metadata, pacing, produce, topics
from services.broker.api import groups as groups_api
from services.broker.api.acls import AclApi
from services.broker.api.port import KafkaPort
from services.broker.api.route import discover_routes
from services.broker.catalog import CreateTopic
from services.broker.errors import ErrorCode
from services.broker.groups import group
from services.broker.wire.codec import (
    NO_UUID,
    KafkaMessage,
    KafkaRequest,
    TooManyElements,
    decode,
    encode,
    field_types_for_version,
)
from services.broker.wire.messages import cluster, connection, groups, records
from tests.unit.services.broker.api import test_security as security
from tests.unit.services.broker.api.test_security import Broker, Client, error_codes, example
from tests.unit.services.broker.local_broker import LocalBroker

ENTRIES = 1500
STEPS_MAX = 4 * ENTRIES
"""The limit per event-loop iteration. It admits a few loops of one line, but no loop that calls a function."""
GRANTS = {"allowed": [Grant("broker", ("*",))], "denied": [Grant("broker", ("*",)).for_prefix(b"k")]}
CLIENTS = ("without users", *GRANTS)
FIELDS = {"topic_id": NO_UUID, "validate_only": True, "session_timeout_ms": 10_000, "replication_factor": -1}
"""Values with which a handler gets further than with those of `example`."""


def element_type(hint: Any) -> Any:
    """Returns the type of an array's elements, or None if `hint` is not an array."""
    if get_origin(hint) is list:
        return get_args(hint)[0]
    return element_type(get_args(hint)[0]) if get_args(hint) and not is_message(hint) else None


def is_message(hint: Any) -> bool:
    kind = get_origin(hint) or hint
    return kind is not Annotated and isinstance(kind, type) and issubclass(kind, KafkaMessage)


def array_paths(kind: Any, version: int) -> Iterator[tuple[str, ...]]:
    """Yields the field names that lead to each array of a message, including nested arrays."""
    for name, hint in field_types_for_version(kind, version).items():
        if (element := element_type(hint)) is not None:
            yield (name,)
            if is_message(element):
                yield from ((name, *path) for path in array_paths(element, version))


def distinct(entry: Any, number: int) -> Any:
    """Returns a copy of an array's entry with its own name or index, and without nested entries."""
    if not isinstance(entry, KafkaMessage):
        return f"n{number}" if isinstance(entry, str) else number
    fields = structs.asdict(entry)
    own = {name: [] for name, value in fields.items() if isinstance(value, list)}
    own |= {name: f"n{number}" for name, value in fields.items() if isinstance(value, str)}
    own |= {name: number for name in ("index", "partition", "partition_index") if name in fields}
    return structs.replace(entry, **own)


def grown(message: Any, path: tuple[str, ...], count: int) -> Any:
    """Returns a message whose array at `path` has `count` entries."""
    message = structs.replace(message, **{name: value for name, value in FIELDS.items() if hasattr(message, name)})
    (entry,) = getattr(message, path[0])
    if len(path) > 1:
        return structs.replace(message, **{path[0]: [grown(entry, path[1:], count)]})
    if isinstance(entry, KafkaMessage):
        entry = structs.replace(entry, **{name: value for name, value in FIELDS.items() if hasattr(entry, name)})
    return structs.replace(message, **{path[0]: [distinct(entry, number) for number in range(count)]})


def all_arrays() -> list[tuple[Any, int, tuple[str, ...]]]:
    """Returns each array of each request, with the last version that has it."""
    kinds = [each for each in KafkaRequest.__subclasses__() if each.__module__.startswith("services.")]
    versions = {
        (kind, path): version
        for kind in kinds
        for version in range(kind.api.versions[0], kind.api.versions[1] + 1)
        for path in array_paths(kind, version)
    }
    return [(kind, version, path) for (kind, path), version in versions.items()]


@asynccontextmanager
async def connected(user: str) -> AsyncIterator[Client]:
    """Yields a client of a broker with the group `t`, and with the topic `t`, which has a partition in each shard."""
    async with LocalBroker.running() as local, TaskScope("test") as scope:
        broker = Broker(local.node)
        scope.spawn(broker.coordinator.run(), name="groups")
        while broker.coordinator.is_loading:
            await asyncio.sleep(0)
        if user in GRANTS:
            client = await broker.log_in("ann", *GRANTS[user])
        else:
            routes = [*broker.unprotected_routes, *discover_routes(AclApi())]
            broker.port = KafkaPort(
                None, "h:1", "clients", routes, broker.operations, frame_max=1 << 26, idle_s_max=9, connections_max=9
            )
            client = Client(broker)
        client.node = local.node
        if user != "denied":
            offsets = [security.ByTopic("t", [groups.OffsetCommitRequest.Partition()])]
            commit = groups.OffsetCommitRequest(group_id="t", generation_id_or_member_epoch=-1, topics=offsets)
            assert not any(error_codes((await measure(client, commit, 8))[0]))
        yield client
        client.abort()
        await asyncio.sleep(0)
        scope.cancel()


def send(client: Client, request: Any, version: int) -> None:
    frame = struct.pack(">hhih", request.api.key, version, 1, 0) + bytes(version >= request.api.flexible)
    frame += b"".join(encode(request, version))
    data = memoryview(struct.pack(">i", len(frame)) + frame)
    client.written = b""
    while data:
        buffer = client.connection.get_buffer(-1)
        size = min(len(buffer), len(data))
        buffer[:size] = data[:size]
        data = data[size:]
        client.connection.buffer_updated(size)


async def measure(client: Client, request: Any, version: int) -> tuple[Any, int]:
    """Returns the response to a request, and the most steps in one event-loop iteration."""
    steps = longest = 0

    def count(*_: object) -> Any:
        nonlocal steps
        steps += 1
        return count

    send(client, request, version)
    previous = sys.gettrace()
    gc.disable()  # The finalizers of earlier tests' garbage would count as steps.
    sys.settrace(count)
    try:
        while not client.written:
            assert not client.closed, type(request)
            await asyncio.sleep(0)
            longest = max(longest, steps)
            steps = 0
    finally:
        sys.settrace(previous)
        gc.enable()
    return decode(
        request.response, memoryview(client.written)[8 + (version >= request.api.flexible) :], version
    ), longest


@pytest.fixture
def low_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in [
        (audit, "ENTRIES_BURST", 2),
        (pacing, "ENTRY_US", 250),
        (dispatch, "LARGE_REQUEST_ELEMENTS", 800),
        (dispatch, "LARGE_PACED_ENTRIES", 100),
        (groups_api, "LEAVE_BATCH_SIZE", 20),
        (group, "ASSIGNMENTS_MAX", 100),
        (metadata, "AUTO_CREATE_TOPICS_MAX", 2),
        (metadata, "SORTED_RUN_NAMES", 100),
        (produce, "QUEUED_APPENDS_MAX", 3),
        (topics, "CREATE_BATCH_SIZE", 10),
    ]:
        monkeypatch.setattr(module, name, value)


@pytest.mark.slow
@pytest.mark.parametrize("user", CLIENTS)
async def test_small_requests_do_not_yield(user: str, monkeypatch: pytest.MonkeyPatch) -> None:
    results = []
    should_yield = pacing.RequestPacer.should_yield
    monkeypatch.setattr(pacing.RequestPacer, "should_yield", lambda *given: results.append(should_yield(*given)))
    async with connected(user) as client:
        monkeypatch.setattr(asyncio.get_running_loop(), "run_in_executor", AsyncMock(side_effect=AssertionError))
        for kind, version, path in all_arrays():
            await measure(client, grown(example(kind), path, 20), version)
        monkeypatch.undo()
    assert set(results) == {False}


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.usefixtures("low_thresholds")
@pytest.mark.parametrize("user", CLIENTS)
async def test_every_array_of_every_request_is_paced(user: str) -> None:
    unpaced = {}
    for kind, version, path in all_arrays():
        async with connected(user) as client:
            await measure(client, grown(example(kind), path, 1), version)  # Compiles the codec.
            _, steps = await measure(client, grown(example(kind), path, ENTRIES), version)
        if steps > STEPS_MAX:
            unpaced[kind.__name__, *path] = steps
    assert not unpaced, list(unpaced.items())


@pytest.mark.usefixtures("low_thresholds")
@pytest.mark.parametrize(
    ("request_", "version"),
    [
        (cluster.MetadataRequest(), 12),
        (cluster.DescribeTopicPartitionsRequest(response_partition_limit=2000), 0),
        (cluster.DescribeLogDirsRequest(), 4),
        (cluster.ElectLeadersRequest(election_type=1), 2),
    ],
)
async def test_request_for_all_partitions_is_paced(request_: Any, version: int) -> None:
    async with connected("allowed") as client:
        await measure(client, request_, version)
        await client.node.catalog_shard.propose(CreateTopic(b"w" * 16, "wide", ENTRIES, 3, {}, 1))
        assert (await measure(client, request_, version))[1] <= STEPS_MAX


@pytest.mark.usefixtures("low_thresholds")
async def test_many_batches_are_appended_in_order() -> None:
    async with connected("allowed") as client:
        request = security.produce("t")
        await measure(client, request, 9)
        request.topic_data[0].partitions *= 500
        response, steps = await measure(client, request, 9)
    assert [each.base_offset for each in response.responses[0].partitions] == list(range(1, 501))
    assert steps <= STEPS_MAX


@pytest.mark.usefixtures("low_thresholds")
async def test_acl_requests_are_paced() -> None:
    acls = [connection.CreateAclsRequest.Creation(2, f"n{n}", 3, "User:bob", "*", 3, 3) for n in range(100)]
    everything = connection.DescribeAclsRequest(1, None, 1, None, None, 1, 1)
    async with connected("allowed") as client:
        for request in connection.CreateAclsRequest([]), connection.DeleteAclsRequest([]):
            await measure(client, request, 2)
        created, creation_steps = await measure(client, connection.CreateAclsRequest(acls), 2)
        deleted, deletion_steps = await measure(client, connection.DeleteAclsRequest([everything] * 50), 2)
    assert not any(error_codes(created))
    assert [len(each.matching_acls) for each in deleted.filter_results] == [100] * 50
    assert max(creation_steps, deletion_steps) <= 2 * STEPS_MAX  # The user store decodes the changed role in one step.


async def test_arrays_that_are_processed_atomically_have_limits() -> None:
    join = grown(example(groups.JoinGroupRequest), ("protocols",), group.PROTOCOLS_MAX + 1)
    alter = example(cluster.IncrementalAlterConfigsRequest)
    alter = grown(alter, ("resources", "configs"), configs.CHANGES_MAX + 1)
    async with connected("allowed") as client:
        for request, version in (join, 9), (alter, 1):
            assert list(error_codes((await measure(client, request, version))[0])) == [ErrorCode.INVALID_REQUEST]


async def test_fetch_session_that_grows_too_large_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch, "SESSION_PARTITIONS_MAX", 1)
    async with connected("allowed") as client:
        opened, _ = await measure(client, security.fetch(session_epoch=0), 12)
        request = security.fetch(session_id=opened.session_id, session_epoch=1)
        request.topics[0].partitions[0].partition = 1
        assert (await measure(client, request, 12))[0].error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND


def test_tagged_fields_count_as_elements() -> None:
    data = memoryview(b"".join(encode(records.ProduceRequest(), 9))[:-1] + b"\3" + b"\0\0" * 3)
    assert decode(records.ProduceRequest, data, 9, 3) == records.ProduceRequest()
    with pytest.raises(TooManyElements):
        decode(records.ProduceRequest, data, 9, 2)
