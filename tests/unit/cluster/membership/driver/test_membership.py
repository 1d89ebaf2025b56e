"""Memberships on real sockets of this machine, and on simulated hosts."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import uvloop

from cluster.membership.core import EventKind, MemberAddress, Status, SwimConfig
from cluster.membership.driver import (
    Membership,
    MembershipChange,
    MembershipOptions,
    NameTaken,
)
from cluster.membership.driver.membership import resolve_host
from cluster.membership.metadata import Metadata
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.free_ports import free_port
from tests.waiting import until

PROGRAM = Path(__file__).with_name("simulated.py")
ROOT = Path(__file__).parents[5]
WITHIN_S = 20.0
KEY = b"k" * 16
NEW_KEY = b"n" * 32


async def start(name: str, *seeds: Membership, service: str = "kv", **changes: Any) -> Membership:
    options = MembershipOptions(
        name=name,
        seeds=tuple(str(seed.address) for seed in seeds),
        tick_s=0.01,
        join_retry_s=0.05,
        **changes,
    )
    return await Membership.start(EventLoopNet(), SystemClock(), SystemRandomness(), options, Metadata(service))


@asynccontextmanager
async def five_members(**changes: Any) -> AsyncIterator[list[Membership]]:
    members = [await start("m0", **changes)]
    members += [await start(f"m{number}", members[0], **changes) for number in range(1, 5)]
    try:
        await until(lambda: all(len(member.members()) == 5 for member in members))
        yield members
    finally:
        for member in members:
            await member.stop()


async def check_peer_lifecycle_events(member: Membership) -> None:
    """Checks the events that `member` reports as a peer joins, updates its metadata, fails, rejoins and leaves."""
    changes = member.watch()
    heard: list[MembershipChange] = []

    async def next_of(name: str) -> MembershipChange:
        async with asyncio.timeout(WITHIN_S):
            async for change in changes:
                heard.append(change)
                if change.member is not None and change.member.name == name:
                    return change
        raise AssertionError("the watch has ended")

    other = await start("other", member)
    joined = await next_of("other")
    assert joined.kind is EventKind.JOINED
    assert joined.member is not None
    assert joined.member.metadata.service == "kv"
    assert joined.member.address == other.address
    await until(lambda: other.has_joined)

    other.update_metadata(Metadata("registry", {"grpc": "127.0.0.1:1"}))
    updated = await next_of("other")
    assert updated.kind is EventKind.UPDATED
    assert updated.member is not None
    assert updated.member.metadata.endpoints == {"grpc": "127.0.0.1:1"}

    await other.stop()
    assert [(await next_of("other")).kind for _ in range(2)] == [
        EventKind.SUSPECT,
        EventKind.FAILED,
    ]

    again = await start("other", member)
    back = await next_of("other")
    assert back.kind is EventKind.JOINED
    assert back.member is not None
    assert back.member.instance > joined.member.instance
    await until(lambda: again.has_joined)  # A member that knows no other member has nobody to notify.
    assert await again.leave()
    await again.stop()
    while (left := await next_of("other")).kind is not EventKind.LEFT:
        assert left.kind in (EventKind.UPDATED, EventKind.REFUTED, EventKind.SUSPECT)
    gone = member.member("other")
    assert gone is not None
    assert gone.status is Status.LEFT
    changes.close()


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_cluster_reports_lifecycle_of_sixth_member(loop_factory: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def scenario() -> None:
        async with five_members() as members:
            await check_peer_lifecycle_events(members[2])
            await until(lambda: len({member.core.digest for member in members}) == 1)
            assert {view.name for view in members[4].members()} == {f"m{number}" for number in range(5)}
            assert not any(member.traffic.refused for member in members)

    with closing(loop_factory()) as loop:
        loop.run_until_complete(scenario())


def all_know_each_other(*members: Membership) -> bool:
    return all(len(member.members()) == len(members) for member in members)


async def test_key_rotation_by_rolling_restart() -> None:
    """Key rotation takes three restarts: add the new key as secondary, make it primary, then remove the old key."""
    for old, new in (((KEY,), (KEY, NEW_KEY)), ((KEY, NEW_KEY), (NEW_KEY, KEY)), ((NEW_KEY, KEY), (NEW_KEY,))):
        async with five_members(keys=old) as members:
            restarted = await start("restarted", members[1], keys=new)
            await until(partial(all_know_each_other, *members, restarted))
            assert not any(member.traffic.refused for member in (*members, restarted))
            await restarted.leave()
            await restarted.stop()


@pytest.mark.parametrize(
    ("ours", "theirs", "reason"),
    [
        ({"keys": (KEY,)}, {}, "unsealed"),
        ({"keys": (KEY,)}, {"keys": (NEW_KEY,)}, "key"),
        ({}, {"keys": (KEY,)}, "key"),
        ({"label": "one"}, {"label": "two"}, "checksum"),
    ],
)
async def test_wrong_key_or_label_cannot_join(ours: dict[str, Any], theirs: dict[str, Any], reason: str) -> None:
    member = await start("member", **ours)
    stranger = await start("stranger", member, **theirs)
    await until(lambda: member.traffic.refused.get(reason, 0) > 0)
    assert [view.name for view in member.members()] == ["member"]
    assert not stranger.has_joined
    await stranger.stop()
    await member.stop()


async def test_duplicate_name_of_live_member_is_rejected() -> None:
    first = await start("first")
    older = await start("name", first)
    await until(lambda: first.member("name") is not None)
    younger = await start("name", first)
    async with asyncio.timeout(WITHIN_S):
        error = await younger.wait_name_taken()
    assert isinstance(error, NameTaken)
    assert error.holder == older.address
    assert await younger.leave(), "there is nothing to say"
    await younger.stop()
    kept = first.member("name")
    assert kept is not None
    assert kept.address == older.address
    await older.stop()
    await first.stop()


async def test_invalid_listen_address_or_name_is_rejected() -> None:
    member = await start("member", listen=f"127.0.0.1:{free_port()}")
    with pytest.raises(OSError):
        await start("other", listen=str(member.address))
    with pytest.raises(ValueError, match="advertise"):
        await start("other", listen="0.0.0.0:0")
    with pytest.raises(ValueError, match="localhost is 127"):
        await start("other", listen="0.0.0.0:0", advertise="localhost:1")
    with pytest.raises(ValueError, match="a name must"):
        await start("")
    await member.stop()
    again = await start("other", listen=str(member.address))
    await again.stop()


async def test_single_member_leaves_and_stops_immediately() -> None:
    member = await start("member")
    assert member.has_joined
    changes = member.watch()
    assert await member.leave()
    await member.stop()
    await member.stop()
    assert [change.kind async for change in changes] == [EventKind.JOINED]
    assert [change async for change in member.watch()] == []


async def test_join_retries_until_seed_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    ask = loop.getaddrinfo

    async def getaddrinfo(host: str, port: int, **what: Any) -> Any:
        # A real resolver can take seconds to fail.
        if host == "nowhere.invalid":
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return await ask(host, port, **what)

    monkeypatch.setattr(loop, "getaddrinfo", getaddrinfo)
    address = f"127.0.0.1:{free_port()}"
    options = MembershipOptions(
        name="member", seeds=(address, "nowhere.invalid:1"), tick_s=0.01, join_retry_s=0.02, seeds_refresh_s=0.1
    )
    member = await Membership.start(EventLoopNet(), SystemClock(), SystemRandomness(), options)
    await until(lambda: member.traffic.streams_failed > 1)
    assert not member.has_joined
    seed = await start("seed", listen=address)
    await until(lambda: member.has_joined and len(seed.members()) == 2)
    await member.stop()
    await seed.stop()


async def test_names_are_resolved_to_ipv4_first() -> None:
    assert await resolve_host("::1", 7) == MemberAddress("::1", 7)
    assert await resolve_host("localhost", 7) == MemberAddress("127.0.0.1", 7)


def trace_hashes(hash_seed: int) -> list[str]:
    done = subprocess.run(
        [sys.executable, str(PROGRAM), "1", "2", "3"],
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.slow
def test_same_seed_reproduces_run_across_processes() -> None:
    one = trace_hashes(1)
    other = trace_hashes(2)
    assert one == other
    assert len(set(one)) == 3


def test_options_use_default_swim_config() -> None:
    assert MembershipOptions(name="a").swim == SwimConfig()
