"""Tests that Raft messages round-trip, and that decoding invalid bytes raises only ValueError."""

from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.pb.orrery.raft.v1 import raft_pb2 as pb
from cluster.raft.core import MemoryLog, Raft, RaftConfig
from cluster.raft.core.errors import RaftInvariantViolation
from cluster.raft.core.types import (
    Configuration,
    EntryKind,
    HardState,
    LogEntry,
    MessageKind,
    RaftMessage,
    RecoveryStage,
    RecoveryState,
    SnapshotMeta,
)
from cluster.raft.driver import GroupMessage, SnapshotChunk, records, wire

NUMBERS = st.integers(0, wire.NUMBER_END - 1)
IDS = st.integers(1, 2**64 - 1)
MEMBERS = st.frozensets(IDS, max_size=5)
METAS = st.builds(
    SnapshotMeta, NUMBERS, NUMBERS, st.builds(Configuration, MEMBERS, MEMBERS, MEMBERS, MEMBERS, st.booleans())
)


@st.composite
def messages(draw: st.DrawFn, *kinds: MessageKind) -> GroupMessage:
    """Generates a valid message, with consecutive entry indexes and nondecreasing terms."""
    index = draw(NUMBERS)
    log_term, *terms, term = sorted(draw(st.lists(NUMBERS, min_size=2, max_size=7)))
    entries = tuple(
        LogEntry(place, entry_term, draw(st.sampled_from(EntryKind)), draw(st.binary(max_size=30)))
        for place, entry_term in enumerate(terms, index + 1)
    )
    kind = draw(st.sampled_from(kinds))
    message = RaftMessage(
        kind,
        draw(IDS),
        draw(IDS),
        max(term, 1),
        index,
        log_term,
        entries,
        draw(NUMBERS),
        draw(st.booleans()),
        draw(NUMBERS),
        draw(st.binary(max_size=64)),
        draw(METAS) if kind is MessageKind.SNAPSHOT else None,
        draw(NUMBERS),
        draw(st.booleans()),
    )
    return GroupMessage(draw(IDS), message)


def read(data: bytes) -> GroupMessage:
    return wire.decode(memoryview(data))


@given(messages(*set(MessageKind) - {MessageKind.SNAPSHOT}))
def test_messages_round_trip(sent: GroupMessage) -> None:
    data = b"".join(wire.encode([sent]))
    assert wire.read_message_size(bytearray(data), 0) == len(data)
    assert read(data) == sent


def test_large_data_is_not_copied() -> None:
    data = bytes(1 << 20)
    entries = (LogEntry(1, 1, EntryKind.COMMAND, b"small"), LogEntry(2, 1, EntryKind.COMMAND, data))
    head, large = wire.encode([GroupMessage(1, RaftMessage(MessageKind.APPEND, 1, 2, 1, entries=entries))])
    assert large is data
    assert len(head) < 200


@given(messages(*MessageKind), st.data())
def test_corrupt_messages_decode_or_raise_value_error(sent: GroupMessage, data: st.DataObject) -> None:
    damaged = bytearray(b"".join(wire.encode([sent])))
    damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
    del damaged[data.draw(st.integers(1, len(damaged))) :]
    try:
        read(bytes(damaged))
    except ValueError:
        return


def test_leader_transfer_accepts_any_member_id() -> None:
    wish = GroupMessage(1, RaftMessage(MessageKind.TRANSFER_LEADER, 2**64 - 2, 2**64 - 3, index=2**64 - 1))
    assert wire.decode(memoryview(b"".join(wire.encode([wish])))) == wish


@given(messages(*MessageKind) | st.none(), NUMBERS, st.binary(max_size=30))
def test_chunks_round_trip(announcement: GroupMessage | None, offset: int, data: bytes) -> None:
    chunk = SnapshotChunk(announcement, 99 if announcement else 0, offset, data, 12345)
    encoded = wire.encode_chunk(7, chunk).SerializeToString()
    assert wire.decode_chunk(pb.SnapshotChunk.FromString(encoded)) == chunk


U64 = st.integers(0, 20) | st.integers(0, 2**64 - 1)
ENTRIES = st.lists(st.tuples(U64, st.integers(0, 3), st.binary(max_size=20)), max_size=4)


@given(st.lists(U64, min_size=9, max_size=9), st.integers(0, 40), ENTRIES, st.binary(max_size=100))
def test_decoded_messages_have_ordered_indexes_and_terms(
    numbers: list[int], kind: int, entries: list[tuple[int, int, bytes]], context: bytes
) -> None:
    source, target, term, index, log_term, commit, hint, log_id, group = numbers
    message = RaftMessage(
        cast(MessageKind, kind),
        source,
        target,
        term,
        index,
        log_term,
        tuple(LogEntry(0, of, cast(EntryKind, what), data) for of, what, data in entries),
        commit,
        reject_hint=hint,
        context=context,
        log_id=log_id,
    )
    try:
        decoded = read(b"".join(wire.encode([GroupMessage(group, message)]))).message
    except ValueError:
        return
    assert decoded.source
    assert max(decoded.term, decoded.index, decoded.commit, decoded.reject_hint, decoded.log_id) < 1 << 63
    assert [entry.index for entry in decoded.entries] == list(range(index + 1, index + 1 + len(entries)))
    terms = [log_term, *(entry.term for entry in decoded.entries), term]
    assert not decoded.entries or terms == sorted(terms)


def test_snapshot_message_is_rejected_on_message_stream() -> None:
    message = RaftMessage(MessageKind.SNAPSHOT, 1, 2, 1, snapshot=SnapshotMeta())
    with pytest.raises(ValueError, match="of kind 9"):
        read(b"".join(wire.encode([GroupMessage(1, message)])))


def test_size_limits_are_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wire, "ENTRIES_PER_MESSAGE_MAX", 1)
    monkeypatch.setattr(wire, "MESSAGE_BYTES_MAX", 200)
    entries = (LogEntry(1, 1, EntryKind.COMMAND, b""), LogEntry(2, 1, EntryKind.COMMAND, bytes(100)))
    data = b"".join(wire.encode([GroupMessage(1, RaftMessage(MessageKind.APPEND, 1, 2, 1, entries=entries))]))
    with pytest.raises(ValueError, match="2 entries"):
        read(data)
    with pytest.raises(ValueError, match="a message of"):
        wire.read_message_size(bytearray(data), 0)
    many = Configuration(frozenset(range(1, 3000)))
    announcement = RaftMessage(MessageKind.SNAPSHOT, 1, 2, 1, snapshot=SnapshotMeta(configuration=many))
    with pytest.raises(ValueError, match="2999 members"):
        wire.decode_chunk(wire.encode_chunk(1, SnapshotChunk(GroupMessage(1, announcement), 1, 0, b"", 0)))


SMALL = st.integers(0, 99).map(lambda number: number % 5 if number < 98 else (2**32, wire.NUMBER_END - 1)[number - 98])


@st.composite
def faulty_messages(draw: st.DrawFn) -> RaftMessage:
    """Generates an arbitrary message from a faulty member, with plausible numbers."""
    kind = draw(st.sampled_from(MessageKind))
    term = draw(SMALL)
    entries: tuple[LogEntry, ...] = ()
    if kind in (MessageKind.APPEND, MessageKind.PROPOSE):
        data = st.binary(max_size=4)
        kinds = st.sampled_from(EntryKind)
        entries = tuple(LogEntry(0, term, draw(kinds), draw(data)) for _ in range(draw(SMALL) % 4))
    snapshot = None
    if kind is MessageKind.SNAPSHOT:
        voters = Configuration(frozenset(draw(st.sets(st.integers(1, 4)))))
        snapshot = SnapshotMeta(draw(SMALL), min(term, draw(SMALL)), voters)
    return RaftMessage(
        kind,
        draw(st.integers(2, 4)),
        1,
        term,
        draw(SMALL),
        min(term, draw(SMALL)),
        entries,
        draw(SMALL),
        draw(st.booleans()),
        draw(SMALL),
        draw(st.sampled_from((b"", b"transfer", (1).to_bytes(8, "big")))),
        snapshot,
        draw(SMALL),
        draw(st.booleans()),
    )


def round_trip(message: RaftMessage) -> RaftMessage:
    """Encodes and decodes a message as a snapshot announcement, which can carry any message kind."""
    chunk = wire.encode_chunk(1, SnapshotChunk(GroupMessage(1, message), 0, 0, b"", 0))
    announcement = wire.decode_chunk(chunk).announcement
    assert announcement is not None
    return announcement.message


@given(st.lists(faulty_messages() | st.none(), max_size=25), st.sampled_from(RecoveryStage))
def test_faulty_messages_raise_only_invariant_errors(messages: list[RaftMessage | None], stage: RecoveryStage) -> None:
    """None stands for a tick. All output of the core must be encodable as log records."""
    three = Configuration(frozenset({1, 2, 3}))
    log = MemoryLog(SnapshotMeta(configuration=three))
    core = Raft(
        RaftConfig(1, election_ticks=3), log, HardState(), three, 0, lambda low, _: low, RecoveryState(stage, 5)
    )
    for message in messages:
        try:
            decoded = None if message is None else round_trip(message)
        except ValueError:
            continue
        try:
            if decoded is None:
                core.tick()
            elif decoded.kind is not MessageKind.SNAPSHOT or core.would_accept_snapshot(decoded):
                core.step(decoded)
        except RaftInvariantViolation:
            return
        while core.has_ready():
            ready = core.ready()
            records.encode_hard_state(1, ready.hard_state or HardState())
            records.encode_recovery_state(1, ready.standing or RecoveryState())
            if ready.snapshot is not None:
                records.encode_checkpoint(records.CheckpointRecord(1, HardState(), 0, 0, ready.snapshot, True))
                log.apply_snapshot(ready.snapshot)
            list(records.encode_entries(1, ready.entries))
            log.append(ready.entries)
            core.report_persisted(ready)
            if ready.snapshot is not None:
                core.report_applied(ready.snapshot.index)
            for entry in ready.committed:
                if entry.kind is EntryKind.CONFIGURATION:
                    core.apply_configuration(entry)
                core.report_applied(entry.index)
