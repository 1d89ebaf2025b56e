"""Tests the three generators against a model of their timestamps, and their parsers against published examples."""

import random
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from structures.ids import (
    IdsExhausted,
    InvalidId,
    SnowflakeGenerator,
    UlidGenerator,
    Uuid7Generator,
    parse_snowflake,
    parse_ulid,
    parse_uuid7,
)
from structures.ids.snowflake import EPOCH_MS

START_MS = 1_800_000_000_000
STEPS = st.lists(
    st.tuples(st.integers(-3, 3) | st.integers(-(10**7), 10**7), st.sampled_from([1, 2, 1500])), max_size=8
)
"""Clock steps in milliseconds, each with the number of IDs to generate afterwards."""


class ManualClock:
    def __init__(self, now_ms: int = START_MS) -> None:
        self.now_ms = now_ms

    def __call__(self) -> float:
        return (self.now_ms + 0.5) / 1000


def all_ones(length: int) -> bytes:
    return b"\xff" * length


@given(STEPS, st.integers(0, 1023), st.integers(-5, 5))
def test_snowflake_matches_the_model(steps: list[tuple[int, int]], worker: int, offset_ms: int) -> None:
    clock = ManualClock()
    generator = SnowflakeGenerator(worker, clock, start_ms=START_MS + offset_ms)
    timestamp_ms = START_MS + offset_ms
    sequence = -1
    for step_ms, count in steps:
        clock.now_ms += step_ms
        for _ in range(count):
            timestamp_ms, sequence = max((clock.now_ms, 0), divmod(timestamp_ms * 4096 + sequence + 1, 4096))
            value = generator.next()
            assert value == (timestamp_ms - EPOCH_MS) * 2**22 + worker * 2**12 + sequence
        assert parse_snowflake(value) == parse_snowflake(str(value)) == (timestamp_ms, worker, sequence)


def test_snowflake_overflow_uses_the_next_millisecond_up_to_the_limit() -> None:
    generator = SnowflakeGenerator(1023, ManualClock())
    generator.limit_ms = START_MS + 2
    fields = [parse_snowflake(generator.next()) for _ in range(2 * 4096)]
    assert fields == [(START_MS + ms, 1023, sequence) for ms in range(2) for sequence in range(4096)]
    for _ in range(2):
        with pytest.raises(IdsExhausted):
            generator.next()
    generator.limit_ms += 1
    assert parse_snowflake(generator.next()) == (START_MS + 2, 1023, 0)


@pytest.mark.parametrize("worker", [-1, 1024])
def test_snowflake_rejects_an_invalid_worker(worker: int) -> None:
    with pytest.raises(ValueError, match="worker ID"):
        SnowflakeGenerator(worker, ManualClock())


@pytest.mark.parametrize(("kind", "parse"), [(Uuid7Generator, parse_uuid7), (UlidGenerator, parse_ulid)])
@given(steps=STEPS, seed=st.integers(0, 1000))
def test_ids_increase_and_carry_the_highest_clock_reading(
    kind: Any, parse: Any, steps: list[tuple[int, int]], seed: int
) -> None:
    clock = ManualClock()
    generator = kind(clock, random.Random(seed).randbytes)
    highest_ms = 0
    texts = []
    for step_ms, count in steps:
        clock.now_ms += step_ms
        highest_ms = max(highest_ms, clock.now_ms)
        texts += [generator.next() for _ in range(count)]
        assert parse(texts[-count]).timestamp_ms == parse(texts[-1]).timestamp_ms == highest_ms
    assert texts == sorted(set(texts))


def test_uuid7_counter_carries_across_fields_and_overflows_into_the_timestamp() -> None:
    generator = Uuid7Generator(ManualClock(), all_ones)
    texts = [generator.next(), generator.next()]
    assert [text[14:] for text in texts] == ["77ff-bfff-ffffffffffff", "7800-8000-0000ffffffff"]
    generator._counter = 2**42 - 1  # Reaching this value takes at least 2**41 calls.
    texts.append(generator.next())
    assert [parse_uuid7(text).timestamp_ms for text in texts] == [START_MS, START_MS, START_MS + 1]


def test_uuid7_is_a_standard_uuid_with_a_random_suffix() -> None:
    generator = Uuid7Generator(ManualClock(), random.Random(1).randbytes)
    texts = [generator.next() for _ in range(1000)]
    for text in texts:
        parsed = uuid.UUID(text)
        assert (str(parsed), parsed.version, parsed.int) == (text, 7, parse_uuid7(text).value)
    assert len({text[-8:] for text in texts}) == 1000


def test_ulid_overflow_carries_into_the_timestamp() -> None:
    generator = UlidGenerator(ManualClock(1469918176385), all_ones)
    assert [generator.next() for _ in range(3)] == [
        "01ARYZ6S41ZZZZZZZZZZZZZZZZ",
        "01ARYZ6S420000000000000000",
        "01ARYZ6S420000000000000001",
    ]


def test_timestamps_stay_within_their_field() -> None:
    clock = ManualClock()
    generators = SnowflakeGenerator(0, clock), Uuid7Generator(clock, bytes), UlidGenerator(clock, bytes)
    clock.now_ms = 2**48 + 1
    for generator in generators:
        with pytest.raises(IdsExhausted):
            generator.next()
    clock.now_ms = -1000
    assert [each.next() for each in generators] == [0, "00000000-0000-7000-8000-000000000000", "0" * 26]


def test_known_values() -> None:
    assert parse_uuid7("017F22E2-79B0-7CC3-98C4-DC0C0C07398F").timestamp_ms == 1645557742000  # RFC 9562, A.6
    assert parse_ulid("7" + "z" * 25) == (2**48 - 1, 2**128 - 1)
    assert parse_snowflake(2**63 - 1, epoch_ms=5) == (2**41 + 4, 1023, 4095)


@pytest.mark.parametrize(
    ("parse", "value"),
    [
        *((parse_snowflake, each) for each in (-1, 2**63, "", "-1", " 1", "1_0", "\u0661", "9" * 19, "1" * 5000)),
        *((parse_ulid, each) for each in ("", "8" + "0" * 25, "0" * 25 + "U", "0" * 25 + "\u017f", "0" * 26 + "\n")),
        (parse_uuid7, "919108f7-52d1-4320-9bac-f847db4148a8"),
        (parse_uuid7, "017f22e2-79b0-7cc3-c8c4-dc0c0c07398f"),
    ],
)
def test_malformed_ids_are_rejected(parse: Callable[[Any], object], value: object) -> None:
    with pytest.raises(InvalidId):
        parse(value)


@pytest.mark.parametrize(
    ("parse", "valid"),
    [(parse_snowflake, "1" * 18), (parse_ulid, "0" * 26), (parse_uuid7, "017f22e2-79b0-7cc3-98c4-dc0c0c07398f")],
)
def test_fuzzed_input_raises_only_invalid_id(parse: Any, valid: str) -> None:
    source = random.Random(1)
    rejected = 0
    for _ in range(3000):
        at = source.randrange(len(valid))
        text = valid[:at] + chr(source.randrange(source.choice((128, 0x3000)))) + valid[at + source.randrange(3) :]
        try:
            assert 0 <= parse(text).timestamp_ms < 2**48
        except InvalidId:
            rejected += 1
    assert 0 < rejected < 3000
