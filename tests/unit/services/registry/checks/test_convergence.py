"""Tests that every check eventually converges on the true state, as level-triggered reconciliation should ensure.

Each seed generates heartbeats, expiries, instance and member failures and recoveries, kv outages, registry process
changes, catalog reloads, and redefined or removed checks. After the longest hold and window with no further events,
every check must be correct and have one owner, and no write may be pending.
"""

import asyncio
import random

import pytest

from cluster.membership.core import Status
from services.registry.checks.options import CheckOptions
from services.registry.checks.preservation import FailureBudget
from services.registry.domain import NODE_CHECK_ID, Health, RegistryNode
from services.registry.interface import NotFound, StoreUnavailable, TtlHeartbeat
from services.registry.records import RecordUpdate
from tests.unit.services.registry.checks.sim_registry import FakeMembers, SimRegistry, run_scenario, tcp, ttl

pytestmark = pytest.mark.slow

OPTIONS = CheckOptions(allowance=FailureBudget(count_min=3, window_s=60.0), nodes_allowance=FailureBudget(0.5, 2, 60.0))
HEALTHS = list(Health)
PROBED = range(12)
TTL_CHECKS = range(12)
NODES = range(6)


class RandomScenario:
    def __init__(self, registry: SimRegistry, draw: random.Random) -> None:
        self.living = registry
        self.draw = draw
        self.members = FakeMembers("a", *(f"n{number}" for number in NODES))
        self.reported: dict[str, Health] = {}
        self.processes = {name: registry.start(name, members=self.members, options=OPTIONS) for name in ("a", "b")}

    async def register_checks(self) -> None:
        for number in PROBED:
            await self.living.add(tcp(f"p{number}", 2_000), instance=f"p{number}")
        for number in TTL_CHECKS:
            await self.living.add(ttl(f"t{number}"), instance=f"t{number}", node=f"n{number % 6}")

    async def step(self) -> None:
        registry = self.living
        draw = self.draw
        number = draw.randrange(12)
        kind = draw.randrange(12)
        if kind <= 2:
            registry.probes.health[f"p{number}:80"] = draw.choice(HEALTHS)
        elif kind <= 5:
            await self.heartbeat(number, draw.choice(HEALTHS))
        elif kind == 6:
            registry.store.expire(f"n{number % 6}", f"t{number}")
        elif kind == 7:
            name = f"n{number % 6}"
            status = draw.choice(list(Status))
            if draw.random() < 0.3:
                self.members.put_silently(name, status)
            else:
                self.members.set_status(name, status)
        elif kind == 8:
            registry.store.away = not registry.store.away
        elif kind == 9:
            name = draw.choice("abc")
            if name not in self.processes:
                self.processes[name] = registry.start(name, members=self.members, options=OPTIONS)
            elif len(self.processes) > 1:
                del self.processes[name]
                await registry.stop(name)
        elif kind == 10:
            copy = registry.catalogue
            kept = [RecordUpdate(key, each.value, each.revision, each.lease) for key, each in copy._records.items()]
            copy.reset(kept, copy.revision)
        elif not registry.store.away:
            await self.redefine_check(number)

    async def heartbeat(self, number: int, health: Health) -> None:
        results = await self.living.registrar.handle_heartbeats([TtlHeartbeat(f"n{number % 6}", f"t{number}", health)])
        if results == [None]:
            self.reported[f"t{number}"] = health
        else:
            assert isinstance(results[0], StoreUnavailable | NotFound)

    async def redefine_check(self, number: int) -> None:
        """Redefines a check, sometimes deregistering its instance first."""
        registry = self.living
        try:
            if self.draw.random() < 0.5:
                await registry.registrar.deregister("orrery", f"p{number}")
            target = f"p{number}:80"
            await registry.add(
                tcp(f"p{number}", 2_000, notes=str(self.draw.random()), target=target), instance=f"p{number}"
            )
        except (StoreUnavailable, NotFound):
            pass

    def mismatches(self) -> list[str]:
        """Returns a description of each check whose state is wrong."""
        registry = self.living
        wrong = []
        for number in PROBED:
            expected = registry.probes.health.get(f"p{number}:80", Health.PASSING)
            if registry.health(f"p{number}") is not expected:
                wrong.append(f"p{number} is {registry.state(f'p{number}')}, not {expected}")
        for number in TTL_CHECKS:
            node = f"n{number % 6}"
            check_id = f"t{number}"
            state = registry.state(check_id, node)
            # A check that never reported, or reported critical, is critical whether or not its TTL is running.
            expected = self.reported.get(check_id, Health.CRITICAL)
            if not registry.catalogue.has_live_heartbeat(node, check_id):
                expected = Health.CRITICAL
            if state.health is not expected:
                wrong.append(f"{check_id} is {state}, not {expected}")
        for number in NODES:
            view = self.members.member(f"n{number}")
            assert view is not None
            lives = view.status in (Status.ALIVE, Status.SUSPECT)
            if (registry.health(NODE_CHECK_ID, f"n{number}") is Health.PASSING) is not lives:
                wrong.append(f"n{number} is {registry.state(NODE_CHECK_ID, f'n{number}')}, and {view.status.name}")
        return wrong


@pytest.mark.parametrize("seed", range(12))
def test_every_check_converges_on_true_state(seed: int) -> None:
    async def scenario(registry: SimRegistry) -> None:
        draw = random.Random(seed)
        story = RandomScenario(registry, draw)
        await registry.registrar.register_node(RegistryNode("n0", "127.0.0.1"))
        await story.register_checks()
        for _ in range(250):
            await asyncio.sleep(draw.choice([0.0, 0.01, 0.3, 2.0, 9.0]))
            await story.step()
        registry.store.away = False
        await asyncio.sleep(10)
        # Held-back and damped transitions settle after the longest hold. TTLs do not expire on their own here. A
        # released hold becomes passing, so each client then repeats its last report.
        await asyncio.sleep(320)
        for number in TTL_CHECKS:
            if registry.catalogue.has_live_heartbeat(f"n{number % 6}", f"t{number}") and f"t{number}" in story.reported:
                await story.heartbeat(number, story.reported[f"t{number}"])
        await asyncio.sleep(30)
        assert story.mismatches() == []
        processes = story.processes.values()
        assert sum(checks.owned_count for checks in processes) == 12 + 12 + 6
        assert all(checks.suppressed_transitions == 0 for checks in processes)
        assert all(checks.pending_writes == 0 for checks in processes)

    run_scenario(scenario, seed)
