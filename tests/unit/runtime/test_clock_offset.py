"""The offset of `orrery clock`: its clocks, its durable copies, and the order of an advance."""

import pytest

from runtime.clock_offset import ClockOffset, Stage


class StoppedClock:
    def wall_s(self):
        return 1000.0

    def monotonic_s(self):
        return 1.0


def test_a_process_that_cannot_advance_uses_its_own_clock():
    clock = StoppedClock()
    assert ClockOffset().shift(clock) is clock


async def test_a_clock_moves_only_the_chosen_readings():
    offset = ClockOffset(is_adjustable=True)
    clocks = [shift(StoppedClock()) for shift in (offset.shift, offset.shift_wall, offset.shift_monotonic)]
    await offset.advance(10)
    assert [(clock.wall_s(), clock.monotonic_s()) for clock in clocks] == [(1010, 11), (1010, 1), (1000, 11)]


async def test_the_stages_run_in_order_around_the_step():
    offset = ClockOffset(is_adjustable=True)
    seen = []
    for stage in reversed(Stage):

        async def record(stage=stage):
            seen.append((stage, offset.offset_s, offset.step_s))

        offset.on_advance(stage, record)
    await offset.advance(10)
    assert seen == [(Stage.BEFORE, 0, 0), (Stage.EXPIRY, 10, 10), (Stage.CONSEQUENCES, 10, 10), (Stage.FAN_OUT, 10, 10)]
    assert offset.step_s == 0


async def test_all_copies_get_the_largest_offset():
    offset = ClockOffset(is_adjustable=True)
    copies = {"empty": 0.0, "advanced": 60.0, "behind": 30.0}
    for name, stored_s in list(copies.items()):

        async def store(offset_s, name=name):
            copies[name] = offset_s

        await offset.add_store(stored_s, store)
    assert set(copies.values()) == {60}
    await offset.advance(1)
    assert set(copies.values()) == {61}


async def test_an_offset_that_cannot_be_stored_has_no_effect():
    async def fail(_):
        raise OSError("the disk is full")

    offset = ClockOffset(is_adjustable=True)
    await offset.add_store(0, fail)
    with pytest.raises(OSError, match="full"):
        await offset.advance(10)
    assert offset.offset_s == 0
