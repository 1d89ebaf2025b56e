"""Tests of membership on simulated hosts: crashes, pauses, partitions, firewalls and randomized faults."""

import asyncio
import dataclasses
import importlib.util
from pathlib import Path
from types import ModuleType

import pytest

from cluster.membership.core import EventKind
from runtime.sim import SwarmOptions, World


def load() -> ModuleType:
    spec = importlib.util.spec_from_file_location("simulated_memberships", Path(__file__).with_name("simulated.py"))
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


simulated = load()
NAMES = ("a-1", "b-1", "c-1", "d-1", "e-1")


def test_crash_is_detected_and_rebooted_member_rejoins() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES)
        site.boot_all()
        await site.until(site.agreed, 30)
        world.host("c-1").crash()
        rest = [name for name in NAMES if name != "c-1"]
        assert await site.until(lambda: site.agreed(*rest), 40) < 10
        site.boot("c-1")
        await site.until(site.agreed, 30)
        kinds = [change.kind for change in site.heard["a-1"] if change.member and change.member.name == "c-1"]
        assert kinds[:4] == [
            EventKind.JOINED,
            EventKind.SUSPECT,
            EventKind.FAILED,
            EventKind.JOINED,
        ]

    simulated.play(scenario)


def test_probes_start_at_multiples_of_their_interval_also_after_a_pause() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES)
        site.boot_all()
        await site.until(site.agreed, 30)
        phases_s: list[float] = []
        detector = site.members["c-1"].core._detector
        start_probe = detector._start_probe

        def record() -> None:
            phases_s.append((asyncio.get_running_loop().time() + 0.5) % 1 - 0.5)
            start_probe()

        detector._start_probe = record
        for pause_s in (1.35, 1.75):
            world.host("c-1").pause()
            await asyncio.sleep(pause_s)
            world.host("c-1").resume()
            await asyncio.sleep(10)
            phases_s.clear()
            await asyncio.sleep(5)
            assert phases_s == pytest.approx([0] * 5, abs=0.02)

    simulated.play(scenario)


def test_paused_member_declares_no_peer_failed() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES)
        site.boot_all()
        await site.until(site.agreed, 30)
        for change in site.heard.values():
            change.clear()
        world.host("c-1").pause()
        await asyncio.sleep(60)
        assert EventKind.FAILED in [change.kind for change in site.heard["a-1"]]
        world.host("c-1").resume()
        await site.until(site.agreed, 30)
        sleeper = [change.kind for change in site.heard["c-1"]]
        assert EventKind.FAILED not in sleeper
        assert site.members["c-1"].ticks_skipped > 500
        others = {
            change.member.name for name in NAMES for change in site.heard[name] if change.kind is EventKind.FAILED
        }
        assert others == {"c-1"}

    simulated.play(scenario)


def test_partition_heals_after_mutual_failure_detection() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES)
        site.boot_all()
        await site.until(site.agreed, 30)
        world.net.partition(NAMES[:2], NAMES[2:])
        await site.until(lambda: len(site.members["a-1"].members()) == 2, 60)
        await site.until(lambda: len(site.members["c-1"].members()) == 3, 60)
        world.net.heal()
        await site.until(site.agreed, 60)

    simulated.play(scenario)


def test_dropped_datagrams_fall_back_to_stream_probes() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES[:2])
        site.boot_all()
        await site.until(site.agreed, 30)
        for heard in site.heard.values():
            heard.clear()
        world.net.set_datagram_loss("a-1", "b-1", 1.0)
        await asyncio.sleep(60)
        assert site.agreed()
        assert not any(site.heard.values())
        assert site.members["a-1"].core.counters.probes_by_stream > 10

    simulated.play(scenario)


def test_streams_to_crashed_hosts_do_not_accumulate() -> None:
    async def scenario(world: World) -> None:
        site = simulated.Site(world, NAMES)
        site.boot_all()
        await site.until(site.agreed, 30)
        for name in NAMES[1:]:
            world.host(name).crash()
        await site.until(lambda: len(site.members["a-1"].members()) == 1, 300)
        await asyncio.sleep(120)
        member = site.members["a-1"]
        assert member.traffic.streams_failed > 5
        assert len(member._transport._connecting) <= 16

    simulated.play(scenario, options=dataclasses.replace(SwarmOptions(), refuse_probability=0.0))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10, 22))
def test_random_fault_scenarios_converge(seed: int) -> None:
    simulated.play(simulated.troubled, seed=seed, options=World(seed).options)
