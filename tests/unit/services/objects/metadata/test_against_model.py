"""Compares random commands on one bucket with a simple model.

Each command goes to three shards. One applies commands singly, one in batches on a memory engine, and one in batches on
an LSM engine small enough to flush and compact constantly. All must return the same results and end with the same
records.
"""

import asyncio
import random
from typing import TypeVar

from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.replica.commands import encode
from cluster.replica.record_machine import RecordStateMachine, in_memory_state_machine
from runtime.real import SystemClock
from runtime.sim import SeededRandomness, SimDisk
from services.objects.errors import S3Error
from services.objects.metadata.buckets import BucketUsage, CreateBucket, DeleteBucket, GetUsage, SetVersioning
from services.objects.metadata.interface import Command, Query, ShardState
from services.objects.metadata.objects import (
    DeleteObject,
    DeleteResult,
    GetObject,
    ListObjects,
    ListVersions,
    PutObject,
)
from services.objects.records import NULL_VERSION, InlineData, Version, Versioning
from storage.lsm.engine import LsmEngine
from storage.lsm.options import LsmOptions
from storage.merge_operators import CounterOperator
from tests.unit.services.objects.metadata.model import ModelBucket, apply_prefix_and_delimiter

KEYS = ["a", "a\0", "a\0b", "a/", "a/1", "a/2/x", "a/2/y", "ab", "b", "b/1", "é", "é/1", "\U0001f980", "ｚ"]
Change = tuple[str, str, int]

CHANGES = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "put", "delete", "delete version", "enable", "suspend"]),
        st.sampled_from(KEYS),
        st.integers(0, 5),
    ),
    max_size=60,
)
LIST_QUERIES = st.tuples(
    st.sampled_from(["", "a", "a/", "a/2/", "é", "zz"]),
    st.sampled_from(["", "/", "2/", "\0"]),
    st.integers(1, 5),
)


AnyCommand = Command[Version] | Command[DeleteResult] | Command[None]


def command_of(change: Change, model: ModelBucket, sequence: int) -> tuple[AnyCommand, object]:
    """Returns the command and the result that the model predicts."""
    what, key, number = change
    if what == "put":
        data = b"x" * number
        stored = model.store(key, data, sequence)
        version = Version(modified_ms=sequence, owner="ann", size=number, content=InlineData(data))
        return PutObject(bucket="b", key=key, version=version), stored.id
    if what in ("enable", "suspend"):
        model.versioning = Versioning.ENABLED if what == "enable" else Versioning.SUSPENDED
        return SetVersioning(bucket="b", state=model.versioning), None
    if what == "delete version":
        present = model.versions_of(key)
        version_id = present[number % len(present)].id if present else number
        found = model.find(key, version_id)
        model.remove(key, version_id)
        result = DeleteResult(version_id, found is not None and found.data is None)
        return DeleteObject(bucket="b", key=key, version_id=version_id, deleted_ms=sequence, owner="ann"), result
    if model.versioning is Versioning.NEVER:
        model.remove(key, NULL_VERSION)
        result = DeleteResult(None, False)
    else:
        result = DeleteResult(model.store(key, None, sequence).id, True)
    return DeleteObject(bucket="b", key=key, deleted_ms=sequence, owner="ann"), result


ResultT = TypeVar("ResultT")


def run_query(machine: RecordStateMachine[ShardState], query: Query[ResultT]) -> ResultT:
    return asyncio.run(machine.run_query(query))


def list_all_pages(
    machine: RecordStateMachine[ShardState], prefix: str, delimiter: str, limit: int, *, all_versions: bool
) -> list[object]:
    """Returns a complete listing, fetched page by page."""
    found: list[object] = []
    after = ""
    version_id = -1
    while True:
        query = (
            ListVersions(
                bucket="b", prefix=prefix, delimiter=delimiter, limit=limit, after=after, after_version_id=version_id
            )
            if all_versions
            else ListObjects(bucket="b", prefix=prefix, delimiter=delimiter, limit=limit, after=after)
        )
        page = run_query(machine, query)
        assert len(page.versions) + len(page.prefixes) <= limit
        rows = [((each.key, each.version.id), each.key) for each in page.versions]
        found += [row for row, _ in sorted([*rows, *((p, p) for p in page.prefixes)], key=lambda r: r[1].encode())]
        after = page.next_key
        version_id = page.next_version_id
        if not after:
            return found


@settings(max_examples=150, deadline=None)
@given(CHANGES, st.lists(LIST_QUERIES, min_size=1, max_size=4))
def test_versions_and_listings(changes: list[Change], questions: list[tuple[str, str, int]]) -> None:
    machine = in_memory_state_machine(ShardState)
    model = ModelBucket()
    machine.apply([(1, encode(CreateBucket(bucket="b", owner="ann", created_ms=1)))])
    for sequence, change in enumerate(changes, 2):
        command, expected = command_of(change, model, sequence)
        (result,) = machine.apply([(sequence, encode(command))])
        assert (result.id if isinstance(result, Version) else result) == expected, change
    for key in KEYS:
        found = run_query(machine, GetObject(bucket="b", key=key)).version
        expected_version = model.find(key, None)
        assert (found and found.id) == (expected_version and expected_version.id)
        for version in model.versions_of(key):
            stored = run_query(machine, GetObject(bucket="b", key=key, version_id=version.id))
            assert stored.version is not None
            assert stored.version.content == (None if version.data is None else InlineData(version.data))
            assert stored.is_latest == (version is model.versions_of(key)[0])
    for prefix, delimiter, limit in questions:
        for all_versions in (False, True):
            expected_rows = apply_prefix_and_delimiter(model.listing(all_versions=all_versions), prefix, delimiter)
            assert list_all_pages(machine, prefix, delimiter, limit, all_versions=all_versions) == expected_rows
    data = [version.data for version in model.versions if version.data is not None]
    assert run_query(machine, GetUsage(bucket="b")) == BucketUsage(len(data), sum(map(len, data)))
    (result,) = machine.apply([(len(changes) + 2, encode(DeleteBucket(bucket="b")))])
    assert isinstance(result, S3Error) == bool(model.versions)


@settings(max_examples=40, deadline=None)
@given(CHANGES, st.integers(0, 1 << 32))
def test_results_are_independent_of_batching_and_engine(changes: list[Change], seed: int) -> None:
    async def run() -> None:
        source = random.Random(seed)
        model = ModelBucket()
        commands = [(1, encode(CreateBucket(bucket="b", owner="ann", created_ms=1)))]
        for sequence, change in enumerate(changes, 2):
            commands.append((sequence, encode(command_of(change, model, sequence)[0])))
        engine = await LsmEngine.open(
            SimDisk(random.Random(seed)),
            "engine",
            clock=SystemClock(),
            random=SeededRandomness(random.Random(seed)),
            options=LsmOptions(memtable_bytes_max=2_000, table_bytes_max=1_000, level1_bytes=3_000),
            operator=CounterOperator(),
        )

        async def fill(batches: object) -> LsmEngine:
            raise NotImplementedError

        alone = in_memory_state_machine(ShardState)
        in_turns = in_memory_state_machine(ShardState)
        on_disk = RecordStateMachine(ShardState, engine, fill)
        results = [alone.apply([command])[0] for command in commands]
        at = 0
        while at < len(commands):
            some = commands[at : at + source.randint(1, 10)]
            assert in_turns.apply(some) == results[at : at + len(some)]
            assert on_disk.apply(some) == results[at : at + len(some)]
            at += len(some)
            await engine.throttle()
        expected = list(alone.state.engine.scan())
        assert list(in_turns.state.engine.scan()) == expected
        assert list(on_disk.state.engine.scan()) == expected
        await engine.close()

    asyncio.run(run())
