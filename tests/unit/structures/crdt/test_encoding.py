"""The serialized form is stable, and malformed input raises only MalformedState."""

import random
from typing import Any

import pytest
from hypothesis import given

from structures.crdt import (
    Dot,
    GCounter,
    GSet,
    LWWRegister,
    MalformedState,
    ORSet,
    PNCounter,
    SiblingSet,
    VectorClock,
)
from structures.crdt.encoding import STATE_BYTES_MAX
from tests.unit.structures.crdt.histories import (
    ELEMENTS,
    REPLICAS,
    SPECIFICATIONS,
    STEPS,
    Specification,
    Step,
    execute,
    execute_for_each_type,
)

each_type = pytest.mark.parametrize("specification", SPECIFICATIONS, ids=lambda each: each.crdt.__name__)
CLOCK = "00000001 00000001 61 0000000000000001"
DOTS = "00000001 00000000 0000000000000001"


def sample(specification: Specification, draw: random.Random) -> bytes:
    steps = [(draw.choice(REPLICAS), draw.randint(-2, 5), draw.choice(ELEMENTS), draw.randrange(9)) for _ in range(8)]
    return execute(specification, steps)[-1][0].to_bytes()


@given(steps=STEPS)
def test_round_trip(steps: list[Step]) -> None:
    for specification, states in execute_for_each_type(steps):
        for state, _ in states:
            assert specification.crdt.from_bytes(state.to_bytes()) == state


@pytest.mark.parametrize(
    ("state", "tag", "fields"),
    [
        (VectorClock({"a": 1}), b"VCLK", CLOCK),
        (GCounter().increment("a"), b"GCNT", CLOCK),
        (PNCounter().decrement("a"), b"PNCT", f"00000000 {CLOCK}"),
        (GSet().add("y", "x"), b"GSET", "00000002 00000001 78 00000001 79"),
        (LWWRegister().set("a", b"x", 7), b"LWWR", "0000000000000007 00000001 61 00000001 78"),
        (ORSet().add("a", "x"), b"ORST", f"{CLOCK} 00000001 00000001 78 {DOTS}"),
        (SiblingSet().put("a", b"x", VectorClock()), b"DVVS", f"{CLOCK} {DOTS} 00000001 78"),
    ],
)
def test_version_1_does_not_change(state: Any, tag: bytes, fields: str) -> None:
    stored = tag + b"\x01" + bytes.fromhex(fields)
    assert state.to_bytes() == stored
    assert type(state).from_bytes(stored) == state


@each_type
def test_truncated_extended_and_foreign_states_are_rejected(specification: Specification) -> None:
    data = sample(specification, random.Random(1))
    foreign = [other.crdt().to_bytes() for other in SPECIFICATIONS if other is not specification]
    for malformed in [*(data[:size] for size in range(len(data))), data + b"\0", *foreign]:
        with pytest.raises(MalformedState):
            specification.crdt.from_bytes(malformed)
    with pytest.raises(MalformedState, match="format version 2"):
        specification.crdt.from_bytes(data[:4] + b"\x02" + data[5:])


@each_type
def test_fuzzed_input_is_rejected_or_is_a_valid_state(specification: Specification) -> None:
    draw = random.Random(36)
    samples = [sample(specification, draw) for _ in range(20)]
    accepted = rejected = 0
    for _ in range(3000):
        data = bytearray(draw.choice(samples))
        for _ in range(draw.randint(1, 3)):
            start = draw.randrange(5, len(data) + 1)
            size = draw.choice((1, 1, 1, 4, 8))
            replacement = draw.choice((draw.randbytes(size), b"\xff" * size, bytes(size), b"\x01", b""))
            data[start : start + size] = replacement
        try:
            state = specification.crdt.from_bytes(bytes(data))
        except MalformedState:
            rejected += 1
        else:
            accepted += 1
            assert state.merge(state).to_bytes() == data
    assert accepted
    assert rejected


@pytest.mark.parametrize(
    ("crdt", "data", "message"),
    [
        (GSet, b"GSET\x01\xff\xff\xff\xff", "expected 4294967295 entries"),
        (GSet, b"GSET\x01" + bytes.fromhex("00000002 00000001 78 00000001 78"), "duplicated or out of order"),
        (GSet, b"GSET\x01" + bytes.fromhex("00000001 00000001 ff"), "UTF-8"),
        (VectorClock, VectorClock({"a": 1}).to_bytes()[:-1] + b"\0", "counter of 0"),
        (ORSet, ORSet(VectorClock({"a": 1}), {"x": frozenset()}).to_bytes(), "no dot"),
        (ORSet, ORSet(VectorClock({"a": 1}), dict.fromkeys("xy", frozenset([Dot("a", 1)]))).to_bytes(), "same dot"),
        (SiblingSet, SiblingSet(VectorClock({"a": 1}), {Dot("a", 2): b""}).to_bytes(), "does not cover"),
    ],
)
def test_states_that_violate_an_invariant_are_rejected(crdt: Any, data: bytes, message: str) -> None:
    with pytest.raises(MalformedState, match=message):
        crdt.from_bytes(data)


def test_the_size_limit_applies_to_reading_and_writing() -> None:
    largest = LWWRegister(value=bytes(STATE_BYTES_MAX - len(LWWRegister().to_bytes())))
    assert LWWRegister.from_bytes(largest.to_bytes()) == largest
    with pytest.raises(ValueError, match="the limit is"):
        LWWRegister(value=largest.value + b"\0").to_bytes()
    with pytest.raises(MalformedState, match="the limit is"):
        LWWRegister.from_bytes(largest.to_bytes() + b"\0")
