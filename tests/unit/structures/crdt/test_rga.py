"""RGA against a string and a naive tree model, its merge laws, and its serialized form."""

import random
import struct
import tracemalloc
from collections import defaultdict
from collections.abc import Iterable, Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from structures.crdt import (
    RGA,
    Deletion,
    MalformedState,
    Operation,
    decode_operations,
    encode_operations,
    rga_operations,
)
from structures.crdt import rga as rga_module
from structures.crdt.encoding import Reader
from structures.crdt.rga_operations import CHARACTERS_MAX, COUNTER_MAX, CharacterId, read_operations

NAMES = ("ann", "bob", "eve")
Step = tuple[str, int, int, str]
HISTORIES = st.lists(
    st.tuples(
        st.sampled_from(["insert", "insert", "delete", "deliver", "merge"]),
        st.integers(0, len(NAMES) - 1),
        st.integers(0, 1000),
        st.text("abcdefé😀\n", min_size=1, max_size=6),
    ),
    min_size=5,
    max_size=40,
)


@pytest.fixture(autouse=True, scope="module", params=[3, 256])
def block_size(request: pytest.FixtureRequest) -> Iterator[None]:
    """Also runs each test with tiny blocks, so that short texts span many blocks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rga_module, "BLOCK_CHARACTERS_MAX", request.param)
        yield


def model_text(operations: Iterable[Operation]) -> str:
    """Returns the text by its definition: a preorder traversal, with siblings in descending ID order."""
    children: dict[CharacterId | None, set[tuple[CharacterId, str]]] = defaultdict(set)
    deleted: set[CharacterId] = set()
    for operation in operations:
        if isinstance(operation, Deletion):
            deleted.update(operation.characters)
        else:
            ids = [(operation.first[0] + offset, operation.first[1]) for offset in range(len(operation.text))]
            for after, id_, value in zip([operation.after, *ids], ids, operation.text, strict=False):
                children[after].add((id_, value))

    def traverse(parent: CharacterId | None) -> str:
        ordered = sorted(children[parent], reverse=True)
        return "".join(("" if id_ in deleted else value) + traverse(id_) for id_, value in ordered)

    return traverse(None)


def run(history: list[Step]) -> tuple[list[RGA], list[Operation]]:
    """Runs a history on three replicas, and compares every step with the string and tree models."""
    replicas = [RGA() for _ in NAMES]
    received: list[list[Operation]] = [[] for _ in NAMES]
    operations: list[Operation] = []
    for action, number, choice, text in history:
        rga = replicas[number]
        before = replicas[number].text
        position = choice % (len(before) + 1)
        if action == "insert":
            operations.append(rga.insert(NAMES[number], position, text))
            received[number].append(operations[-1])
            assert rga.text == before[:position] + text + before[position:]
        elif action == "delete":
            count = min(len(text), len(before) - position)
            operations.append(rga.delete(position, count))
            received[number].append(operations[-1])
            assert rga.text == before[:position] + before[position + count :]
        elif action == "deliver" and operations:
            received[number].append(operations[choice % len(operations)])
            rga.apply(received[number][-1])
        elif action == "merge":
            rga.update(replicas[choice % len(NAMES)])
            received[number] = list(dict.fromkeys(received[number] + received[choice % len(NAMES)]))
        assert rga.text == model_text(received[number])
        assert len(rga) == len(rga.text)
    return replicas, operations


def assert_same(left: RGA, right: RGA) -> None:
    assert left == right
    assert (left.text, len(left), left.to_bytes()) == (right.text, len(right), right.to_bytes())


@settings(deadline=None)
@given(HISTORIES)
def test_merge_is_commutative_associative_and_idempotent(history: list[Step]) -> None:
    (a, b, c), operations = run(history)
    before = a.to_bytes(), b.to_bytes()
    assert_same(a.merge(b), b.merge(a))
    assert_same(a.merge(b).merge(c), a.merge(b.merge(c)))
    assert_same(a.merge(a), a)
    assert_same(a.merge(b).merge(b), a.merge(b))
    assert a.merge(b).merge(c).text == model_text(operations)
    assert (a.to_bytes(), b.to_bytes()) == before


@settings(deadline=None)
@given(HISTORIES, st.integers())
def test_replicas_converge_under_any_delivery_order_with_duplicates(history: list[Step], seed: int) -> None:
    replicas, operations = run(history)
    source = random.Random(seed)
    for rga in (*replicas, RGA()):
        for operation in source.sample(operations * 2, len(operations) * 2):
            rga.apply(operation)
        assert rga.text == model_text(operations)
        assert_same(rga, replicas[0])


@settings(deadline=None)
@given(HISTORIES)
def test_a_restored_replica_keeps_its_buffered_operations_and_its_clock(history: list[Step]) -> None:
    (original, *_), operations = run(history)
    restored = RGA.from_bytes(original.to_bytes())
    assert_same(restored, original)
    assert restored.insert("ann", 0, "x") == original.insert("ann", 0, "x")
    for operation in decode_operations(encode_operations(operations)):
        restored.apply(operation)
        original.apply(operation)
    assert_same(restored, original)


@pytest.mark.slow
def test_a_long_text_matches_a_string_and_survives_delivery_in_reverse() -> None:
    source = random.Random(1)
    rga = RGA()
    text = "x" * 2000
    operations: list[Operation] = [rga.insert("ann", position, "x") for position in range(len(text))]
    for number in range(1000):
        position = source.randrange(len(text) - 3)
        if number % 3:
            operations.append(rga.insert("ann", position, str(number)))
            text = text[:position] + str(number) + text[position:]
        else:
            operations.append(rga.delete(position, 3))
            text = text[:position] + text[position + 3 :]
    other = RGA()
    for operation in reversed(operations):
        other.apply(operation)
    assert rga.text == other.text == text


def test_words_typed_concurrently_at_one_position_do_not_interleave() -> None:
    ann = RGA()
    bob = RGA()
    bob.apply(ann.insert("ann", 0, "<>"))
    for offset in range(3):
        ann.insert("ann", 1 + offset, "ann"[offset])
        bob.insert("bob", 1 + offset, "bob"[offset])
    assert ann != bob
    assert ann.merge(bob).text == "<bobann>"


def test_a_rejected_edit_changes_nothing() -> None:
    rga = RGA()
    rga.insert("ann", 0, "abc")
    before = rga.to_bytes()
    for position in (-1, 4):
        with pytest.raises(IndexError):
            rga.insert("ann", position, "x")
    for position, count in ((-1, 1), (3, 1), (1, 3), (1, -1)):
        with pytest.raises(IndexError):
            rga.delete(position, count)
    with pytest.raises(ValueError, match="surrogate"):
        rga.insert("ann", 0, "x\ud83d")
    assert rga.to_bytes() == before


def state(insertions: list[tuple[int, int, int, int, bytes]], deleted: list[tuple[int, int, int]]) -> bytes:
    """Encodes a state of the replicas `a` and `b` in format version 1, independently of the implementation."""
    return b"".join(
        [
            b"RGAT\x01\0\0\0\x02\0\0\0\x01a\0\0\0\x01b",
            struct.pack(">I", len(insertions)),
            *(struct.pack(">IQIQI", *ids, len(text)) + text for *ids, text in insertions),
            struct.pack(">I", len(deleted)),
            *(struct.pack(">IQI", *each) for each in deleted),
        ]
    )


def test_the_formats_are_stable() -> None:
    data = state([(1, 1, 0, 0, b"hey"), (2, 4, 1, 1, b"o")], [(1, 2, 2)])
    rga = RGA.from_bytes(data)
    assert (rga.text, rga.to_bytes()) == ("ho", data)
    message = b'[["insert",[1,"a"],null,"hey"],["insert",[4,"b"],[1,"a"],"o"],["delete",[[2,"a"],[3,"a"]]]]'
    assert encode_operations(rga.operations()) == message


MALFORMED_STATES = {
    "empty": b"",
    "other version": state([], []).replace(b"T\x01", b"T\x02"),
    "truncated": state([], [])[:-1],
    "trailing byte": state([], []) + b"\0",
    "unknown replica": state([(3, 1, 0, 0, b"x")], []),
    "counter 0": state([(1, 0, 0, 0, b"x")], []),
    "follows itself": state([(1, 1, 1, 1, b"x")], []),
    "not UTF-8": state([(1, 1, 0, 0, b"\xff")], []),
    "overlapping IDs": state([(1, 1, 0, 0, b"xy"), (1, 2, 0, 0, b"z")], []),
    "too many characters": state([(1, 1, 0, 0, b"x" * (CHARACTERS_MAX + 1))], []),
    "too many deletions": state([], [(1, 1, 2**32 - 1)]),
    "empty insertion": state([(1, 1, 0, 0, b"")], []),
    "empty range": state([], [(1, 1, 0)]),
    "overlapping ranges": state([], [(1, 1, 2), (1, 2, 1)]),
    "long range and trailing byte": state([], [(1, 1, CHARACTERS_MAX)]) + b"\0",
    "long range beyond the last counter": state([], [(1, COUNTER_MAX - CHARACTERS_MAX + 2, CHARACTERS_MAX)]),
    "long range and unknown replica": state([], [(1, 1, CHARACTERS_MAX), (3, 1, 1)]),
    "long text and trailing byte": state([(1, 1, 0, 0, b"x" * 100_000)], []) + b"\0",
}


@pytest.mark.parametrize("name", MALFORMED_STATES)
def test_a_malformed_state_is_rejected_with_memory_proportional_to_its_size(name: str) -> None:
    data = MALFORMED_STATES[name]
    tracemalloc.start()
    try:
        with pytest.raises(MalformedState):
            RGA.from_bytes(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < (1 << 20) + 4 * len(data)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[] []",
        pytest.param(b"[" * 100_000, id="deep nesting"),
        b'[["move",[1,"a"]]]',
        b'[["insert",[1,""],null,"x"]]',
        b'[["insert",[1,"\xc3\xa9"],null,"x"]]',
        b'[["insert",[1,"a"],null,"\xff"]]',
        b'[["insert",[1,"a"],null,"\\ud83d"]]',
        b'[["insert",[1,"a"],null,"x","extra"]]',
        b'[["insert",[%d,"a"],null,"xy"]]' % COUNTER_MAX,
        b'[["delete",[[-1,"a"]]]]',
    ],
)
def test_a_malformed_message_is_rejected(data: bytes) -> None:
    with pytest.raises(MalformedState):
        decode_operations(data)


@pytest.mark.parametrize("limit", ["ENCODED_BYTES_MAX", "CHARACTERS_MAX"])
def test_message_limits_apply_to_reading_and_writing(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rga = RGA()
    operations: list[Operation] = [rga.insert("ann", 0, "x" * 101), rga.delete(0, 101)]
    messages = [encode_operations([each]) for each in operations]
    monkeypatch.setattr(rga_operations, limit, 100)
    for operation, message in zip(operations, messages, strict=True):
        with pytest.raises(MalformedState, match="100"):
            decode_operations(message)
        with pytest.raises(MalformedState, match="100"):
            encode_operations([operation])


@pytest.mark.slow
@pytest.mark.parametrize("is_state", [True, False])
def test_fuzzed_input_is_rejected_or_consistent(is_state: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rga_operations, "CHARACTERS_MAX", 1000)  # Keeps mutated deletion ranges short.
    source = random.Random(7)
    actions = ["insert", "delete", "merge"]
    (a, b, c), operations = run(
        [(source.choice(actions), source.randrange(3), source.randrange(99), "a😀") for _ in range(20)]
    )
    valid = a.merge(b).merge(c).to_bytes() if is_state else encode_operations(operations)
    accepted = 0
    rounds = 3000
    for _ in range(rounds):
        data = bytearray(valid)
        for _ in range(source.randint(1, 2)):
            start = source.randrange(len(data))
            replacements = [b"", source.randbytes(1), bytes([source.randrange(20)]), b"%d" % source.randrange(20)]
            data[start : start + 1] = source.choice(replacements)
        try:
            rga = RGA.from_bytes(bytes(data)) if is_state else RGA()
            decoded = read_operations(Reader(bytes(data[5:]))) if is_state else decode_operations(bytes(data))
        except MalformedState:
            continue
        accepted += 1
        if is_state:
            assert rga.text == model_text(decoded)
        else:
            for operation in decoded:
                rga.apply(operation)
        assert_same(RGA.from_bytes(rga.to_bytes()), rga)
    assert 0 < accepted < rounds
