"""Tests determinism, snapshots under concurrent commands, and malformed commands."""

from collections.abc import AsyncIterator, Iterable
from typing import cast

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.pb.orrery.kv.v1.command_pb2 import Command, LeaseExpire, LessorEpoch, MemberAttributes
from services.kv import commands
from services.kv.errors import MALFORMED_COMMAND, EtcdError
from services.kv.mvcc import transactions
from services.kv.mvcc.responses import KvResponse
from services.kv.mvcc.revision_hash import hash_records
from services.kv.state_machine import KvStateMachine
from tests.unit.services.kv.messages import bytes_of, message_of

KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"e"])

COMMANDS = st.one_of(
    st.builds(
        lambda key, value, lease: commands.encode(commands.PUT, PutRequest(key=key, value=value, lease=lease)),
        KEYS,
        st.binary(max_size=3),
        st.integers(0, 2),
    ),
    st.builds(
        lambda key, end: commands.encode(commands.DELETE_RANGE, DeleteRangeRequest(key=key, range_end=end)),
        KEYS,
        st.just(b"") | KEYS,
    ),
    st.builds(
        lambda keys: commands.encode(
            commands.TXN,
            TxnRequest(success=[RequestOp(request_put=PutRequest(key=key, value=b"t")) for key in sorted(keys)]),
        ),
        st.sets(KEYS),
    ),
    st.builds(
        lambda revision: commands.encode(commands.COMPACT, CompactionRequest(revision=revision)), st.integers(0, 30)
    ),
    st.builds(
        lambda number: commands.encode(commands.LEASE_GRANT, LeaseGrantRequest(ID=number, TTL=5)), st.integers(1, 2)
    ),
    st.builds(lambda number: commands.encode(commands.LEASE_REVOKE, LeaseRevokeRequest(ID=number)), st.integers(1, 2)),
    st.builds(
        lambda ids, epoch: commands.encode(commands.LEASE_EXPIRE, LeaseExpire(ids=ids, epoch=epoch)),
        st.lists(st.integers(1, 2), max_size=2),
        st.integers(0, 1),
    ),
    st.builds(
        lambda number: commands.encode(commands.MEMBER_ATTRIBUTES, MemberAttributes(id=number, name=f"n{number}")),
        st.integers(1, 3),
    ),
)


def snapshot(machine: KvStateMachine) -> bytes:
    return b"".join(machine.snapshot())


async def chunked(data: bytes, size: int) -> AsyncIterator[bytes]:
    for start in range(0, len(data), size):
        yield data[start : start + size]


def outcome(results: Iterable[object]) -> list[object]:
    return [
        bytes_of(result)
        if isinstance(result, KvResponse)
        else result.SerializeToString()
        if isinstance(result, Message)
        else result
        for result in results
    ]


@given(
    st.lists(COMMANDS, max_size=60), st.lists(st.integers(1, 7), min_size=1), st.lists(st.integers(0, 4), min_size=1)
)
@settings(max_examples=150, deadline=None)
def test_state_is_independent_of_batching_and_reclamation(
    log: list[bytes], batches: list[int], reclaims: list[int]
) -> None:
    one = KvStateMachine()
    other = KvStateMachine()
    one_results = [result for index, data in enumerate(log, 1) for result in one.apply([(index, data)], (index,))]
    entries = list(enumerate(log, 1))
    other_results: list[object] = []
    turn = 0
    other.store.pin_revision()
    while entries:
        size = batches[turn % len(batches)]
        other_results += other.apply(entries[:size], range(len(log) + 1))
        del entries[:size]
        if turn == 3:
            other.store.unpin_revision()
        if reclaims[turn % len(reclaims)]:
            other.store.reclaim_history(reclaims[turn % len(reclaims)])
        turn += 1
    assert outcome(one_results) == outcome(other_results)
    assert snapshot(one) == snapshot(other)
    assert list(hash_records(one.store, 0)) == list(hash_records(other.store, 0))


@given(st.lists(COMMANDS, max_size=30), st.lists(COMMANDS, max_size=30), st.integers(1, 200))
@settings(max_examples=100, deadline=None)
async def test_snapshot_is_point_in_time_and_restores(before: list[bytes], after: list[bytes], size: int) -> None:
    machine = KvStateMachine()
    machine.apply(list(enumerate(before, 1)))
    expected = snapshot(machine)
    taken = machine.snapshot()
    chunks = [next(taken)]
    machine.apply(list(enumerate(after, len(before) + 1)))
    chunks.extend(taken)
    assert b"".join(chunks) == expected
    assert not machine.store.pins

    copy = KvStateMachine()
    await copy.restore(chunked(expected, size))
    assert snapshot(copy) == expected
    copy.apply(list(enumerate(after, len(before) + 1)))
    assert snapshot(copy) == snapshot(machine)


async def test_abandoned_snapshot_releases_its_pin() -> None:
    machine = KvStateMachine()
    for taken in (machine.snapshot(), machine.snapshot()):
        taken.close()  # type: ignore[attr-defined]
    unread = machine.snapshot()
    del unread
    assert not machine.store.pins


@given(st.data())
@settings(max_examples=100, deadline=None)
async def test_damaged_snapshots_are_refused_and_change_nothing(data: st.DataObject) -> None:
    machine = KvStateMachine()
    machine.apply(
        [
            (1, commands.encode(commands.LEASE_GRANT, LeaseGrantRequest(ID=5, TTL=9))),
            (2, commands.encode(commands.PUT, PutRequest(key=b"k", value=b"v" * 50, lease=5))),
        ]
    )
    good = snapshot(machine)
    bad = bytearray(good)
    if data.draw(st.booleans()):
        del bad[data.draw(st.integers(0, len(bad) - 1)) :]
    else:
        bad[data.draw(st.integers(0, len(bad) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        await machine.restore(chunked(bytes(bad), 17))
    except ValueError:
        assert snapshot(machine) == good
    else:
        # A bit flip inside a key or value is not detectable here. The replica's checksums detect it.
        assert len(bad) == len(good)


@given(st.binary(max_size=80))
def test_commands_of_any_bytes_never_raise(data: bytes) -> None:
    machine = KvStateMachine()
    machine.apply([(1, data), (2, b"\x0a\xff"), (3, data)])


@given(
    st.recursive(
        st.just(TxnRequest()),
        lambda inner: st.lists(inner, max_size=3).map(
            lambda many: TxnRequest(success=[RequestOp(request_txn=one) for one in many])
        ),
        max_leaves=20,
    )
)
def test_nested_transactions_of_any_shape(request: TxnRequest) -> None:
    machine = KvStateMachine()
    (result,) = machine.apply([(1, commands.encode(commands.TXN, request))])
    assert not isinstance(result, EtcdError)


def test_encoding_matches_protobuf_command() -> None:
    request = PutRequest(key=b"k", value=bytes(300))
    assert commands.encode(commands.PUT, request) == Command(put=request).SerializeToString()
    epoch = LessorEpoch(epoch=3)
    assert commands.encode(commands.LESSOR_EPOCH, epoch) == Command(lessor_epoch=epoch).SerializeToString()


PUTS = st.builds(
    PutRequest,
    key=st.sampled_from([b"", b"k", bytes(127), bytes(128), bytes(1 << 14)]),
    # Sizes around the points where the length prefixes grow by a byte.
    value=st.builds(bytes, st.sampled_from([0, 1, 120, 125, 128, 16370, 16384, 1 << 21])),
    lease=st.sampled_from([0, 0, 1, -1]),
    prev_kv=st.booleans(),
)


@given(PUTS, st.binary(max_size=3), st.integers(0, 8))
def test_plain_put_fast_path_matches_protobuf_parser(request: PutRequest, damage: bytes, at: int) -> None:
    good = commands.encode(commands.PUT, request)
    is_plain = 0 < len(request.key) < 1 << 14 and not request.lease and not request.prev_kv
    assert (commands.parse_plain_put(good) is not None) == is_plain
    for data in (good, good[:at] + damage + good[at + len(damage) :], good + damage, good[:at]):
        found = commands.parse_plain_put(data)
        if found is not None:
            put = Command.FromString(data).put
            assert data == Command(put=PutRequest(key=put.key, value=put.value)).SerializeToString()
            pair = KeyValue(value=put.value).SerializeToString()
            assert found == (put.key, pair)


def test_unknown_command_is_rejected_deterministically() -> None:
    machine = KvStateMachine()
    assert machine.apply([(1, b"\xfa\x07\x00"), (2, b"\xff"), (3, b"")]) == [MALFORMED_COMMAND, MALFORMED_COMMAND, None]


async def test_expiry_from_stale_lessor_epoch_is_ignored() -> None:
    machine = KvStateMachine()
    machine.apply(
        [
            (1, commands.encode(commands.LEASE_GRANT, LeaseGrantRequest(ID=5, TTL=9))),
            (2, commands.encode(commands.LESSOR_EPOCH, LessorEpoch(epoch=4))),
            (3, commands.encode(commands.LEASE_EXPIRE, LeaseExpire(epoch=3, ids=[5]))),
        ]
    )
    assert machine.store.leases.get(5) is not None
    machine.apply([(4, commands.encode(commands.LEASE_EXPIRE, LeaseExpire(epoch=4, ids=[5])))])
    assert machine.store.leases.get(5) is None


@pytest.mark.parametrize("revision", [0, 2, 3])
def test_hash_matches_etcd(revision: int) -> None:
    """The expected hash is etcd's: CRC-32C of "key" followed by each record's key and value."""
    from google_crc32c import value

    machine = KvStateMachine()
    machine.apply([(n, commands.encode(commands.PUT, PutRequest(key=b"a", value=b"%d" % n))) for n in (1, 2)])
    records = [
        bytes.fromhex("00000000000000025f0000000000000000") + b"\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x011",
        bytes.fromhex("00000000000000035f0000000000000000") + b"\x0a\x01a\x10\x02\x18\x03\x20\x02\x2a\x012",
    ]
    shown = records[: 1 if revision == 2 else 2]
    (found,) = hash_records(machine.store, revision)
    assert found is not None
    assert found.value == value(b"key" + b"".join(shown))


def test_member_without_waiter_applies_but_builds_no_response() -> None:
    puts = [commands.encode(commands.PUT, PutRequest(key=b"%d" % number, value=b"v")) for number in range(5)]
    request = TxnRequest(
        success=[
            RequestOp(request_range=RangeRequest(key=b"\0", range_end=b"\0")),
            RequestOp(request_delete_range=DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True)),
            RequestOp(request_put=PutRequest(key=b"k", value=b"new", prev_kv=True)),
        ]
    )
    asked = KvStateMachine()
    other = KvStateMachine()
    entries = list(enumerate([*puts, commands.encode(commands.TXN, request)], 1))
    results = asked.apply(entries, range(10))
    unseen = other.apply(entries)
    assert snapshot(asked) == snapshot(other)
    response = message_of(TxnResponse, results[-1])
    assert [len(response.responses[0].response_range.kvs), response.responses[1].response_delete_range.deleted] == [
        5,
        5,
    ]
    assert len(response.responses[1].response_delete_range.prev_kvs) == 5
    assert asked.store.pins, "the answer can still be put together"
    assert not other.store.pins
    assert len(bytes_of(cast(KvResponse, unseen[-1]))) < 10
    del results
    assert not asked.store.pins


def test_small_txn_response_equals_the_incremental_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    count = RequestOp(request_range=RangeRequest(key=b"a", range_end=b"z", count_only=True))
    operations = [
        count,
        RequestOp(request_put=PutRequest(key=b"a", value=b"1")),
        RequestOp(request_txn=TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"b")), count])),
        RequestOp(request_range=RangeRequest(key=b"a")),
        RequestOp(request_delete_range=DeleteRangeRequest(key=b"c")),
    ]
    command = commands.encode(commands.TXN, TxnRequest(success=operations))
    (small,) = KvStateMachine().apply([(1, command)], {1})
    monkeypatch.setattr(transactions, "SMALL_TXN_RESPONSE_BYTES_MAX", 0)
    (incremental,) = KvStateMachine().apply([(1, command)], {1})
    assert isinstance(cast(KvResponse, small).body, list)
    assert not isinstance(cast(KvResponse, incremental).body, list)
    response = message_of(TxnResponse, small)
    assert response == message_of(TxnResponse, incremental)
    assert response.responses[0].response_range.count == 0
    assert response.responses[2].response_txn.responses[1].response_range.count == 2
