"""The delay of logins after failures, in virtual time."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest

from cluster.users.access import LoginFailed
from cluster.users.logins import DELAY_S, FAILURES_BURST
from runtime.real import SystemClock
from runtime.sim import SwarmOptions, World, run
from tests.unit.cluster.users.local_users import LocalUsers

PEER = "127.0.0.1:1"


class LoopClock(SystemClock):
    def monotonic_s(self) -> float:
        return asyncio.get_running_loop().time()


@pytest.mark.parametrize(
    ("failing_name", "name", "is_delayed"),
    [(lambda _: "ann", "bob", False), (lambda _: "ann", "ann", True), (str, "bob", True)],
)
def test_only_failures_of_many_names_delay_other_users(
    monkeypatch: pytest.MonkeyPatch, failing_name: Callable[[int], str], name: str, is_delayed: bool
) -> None:
    monkeypatch.setattr("cluster.users.logins.verify_password", lambda password, *_: password == b"secret")

    async def scenario(world: World) -> None:
        clock = LoopClock()
        users = LocalUsers("broker", clock)
        users.set_user("ann")
        users.set_user("bob")

        async def fail(number: int) -> None:
            with suppress(LoginFailed):
                await users.logins.login(failing_name(number), b"%d" % number, PEER)

        for number in range(FAILURES_BURST - 1):
            await fail(number)
        retries = [asyncio.create_task(fail(number)) for number in range(30 if name == "bob" and not is_delayed else 0)]
        await asyncio.sleep(0)
        begun_s = clock.monotonic_s()
        assert (await users.logins.login(name, b"secret", PEER)).name == name
        assert (clock.monotonic_s() - begun_s > DELAY_S / 2) == is_delayed
        await asyncio.gather(*retries)

    run(1, scenario, options=SwarmOptions())
