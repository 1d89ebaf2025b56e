"""Tests node checks in virtual time: members fail, leave, rejoin, or fail while no registry process is running."""

import asyncio

from cluster.membership.core import Status
from services.registry.checks.nodes import ALIVE_OUTPUT, is_member_check
from services.registry.checks.options import CheckOptions
from services.registry.checks.preservation import FailureBudget
from services.registry.domain import NODE_CHECK_ID, CheckDefinition, CheckKind, Health, Instance, RegistryNode
from services.registry.store import CommitOutcome
from services.registry.write_plans import WritePlan
from tests.unit.services.registry.checks.sim_registry import TTL_S, FakeMembers, SimRegistry, run_scenario, ttl

P = Health.PASSING
C = Health.CRITICAL


def node_health(registry: SimRegistry, node: str) -> Health | None:
    check = registry.catalogue.check(node, NODE_CHECK_ID)
    return None if check is None else check.state.health


def test_node_check_follows_membership_status() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1", "n2")
        registry.start(members=members)
        await registry.add(ttl(), node="n1")
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        check = registry.check(NODE_CHECK_ID, "n1")
        assert check.state.output == ALIVE_OUTPUT
        assert is_member_check(check.definition)
        assert registry.catalogue.node("n2") is None  # a member is not a node until it is registered
        members.set_status("n1", Status.SUSPECT)
        await asyncio.sleep(40)
        assert node_health(registry, "n1") is P
        members.set_status("n1", Status.FAILED)
        await registry.until(lambda: node_health(registry, "n1") is C, 2)
        endpoint = registry.catalogue.instance("n1", "i")
        assert endpoint is not None
        assert endpoint.health is C
        members.set_status("n1", Status.ALIVE)  # restarted, under the same name
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        members.set_status("n1", Status.LEFT)
        await registry.until(lambda: node_health(registry, "n1") is C, 2)
        assert "left" in registry.state(NODE_CHECK_ID, "n1").output

    run_scenario(scenario)


def test_manually_registered_node_keeps_its_own_check() -> None:
    async def scenario(registry: SimRegistry) -> None:
        await registry.add(ttl(), node="by-hand")
        await registry.registrar.register_node(RegistryNode("other", "127.0.0.1"))
        own = CheckDefinition(NODE_CHECK_ID, "own", CheckKind.TTL, ttl_ms=10_000, initial=P)
        await registry.registrar.add_check("other", own)
        members = FakeMembers("a", "other")
        registry.start(members=members)
        await asyncio.sleep(200)
        assert node_health(registry, "by-hand") is None
        assert registry.check(NODE_CHECK_ID, "other").definition == own

    run_scenario(scenario)


def test_late_starting_process_detects_earlier_failures() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1", "n2", "n3")
        registry.start("a", members=members)
        for name in ("n1", "n2", "n3"):
            await registry.registrar.register_node(RegistryNode(name, "127.0.0.1"))
        await registry.until(lambda: all(node_health(registry, name) is P for name in ("n1", "n2", "n3")), 2)
        await registry.stop("a")
        late = FakeMembers("n3")
        late.put_silently("n1", Status.FAILED)  # learned from other members, without an event
        registry.start("b", members=late)
        await registry.until(lambda: node_health(registry, "n1") is C, 2)
        await asyncio.sleep(50)
        assert node_health(registry, "n2") is P  # unknown member, within the startup grace
        await registry.until(lambda: node_health(registry, "n2") is C, 60)
        assert node_health(registry, "n3") is P

    run_scenario(scenario)


def test_unjoined_process_does_not_fail_nodes() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1")
        registry.start("a", members=members)
        await registry.registrar.register_node(RegistryNode("n1", "127.0.0.1"))
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        await registry.stop("a")
        alone = FakeMembers()
        alone.has_joined = False
        registry.start("b", members=alone)
        await asyncio.sleep(300)
        assert node_health(registry, "n1") is P

    run_scenario(scenario)


def test_missed_membership_events_are_reconciled() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1", "n2")
        registry.start(members=members)
        for name in ("n1", "n2"):
            await registry.registrar.register_node(RegistryNode(name, "127.0.0.1"))
        await registry.until(lambda: node_health(registry, "n1") is P and node_health(registry, "n2") is P, 2)
        members.put_silently("n1", Status.FAILED)
        members.overflow()
        await registry.until(lambda: node_health(registry, "n1") is C, 2)
        members.put_silently("n2", Status.FAILED)
        await registry.until(lambda: node_health(registry, "n2") is C, 35)

    run_scenario(scenario)


def test_dead_node_is_deregistered_with_its_instances() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1")
        registry.start(members=members, options=CheckOptions(node_deregister_after_s=600.0))
        await registry.add(ttl(initial=P), node="n1")
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        members.set_status("n1", Status.FAILED)
        await asyncio.sleep(590)
        assert registry.catalogue.node("n1") is not None
        await registry.until(lambda: registry.catalogue.node("n1") is None, 20)
        assert registry.catalogue.instance("n1", "i") is None

    run_scenario(scenario)


def test_node_that_returns_during_its_deregistration_keeps_its_new_instances() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1")
        store = registry.registrar.store
        returned = asyncio.Event()
        registry.start(members=members, options=CheckOptions(node_deregister_after_s=60.0))
        await registry.add(node="n1")
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        commit = store.commit

        async def commit_then_return(plan: WritePlan) -> CommitOutcome:
            outcome = await commit(plan)
            if registry.catalogue.instance("n1", "i") is None and not returned.is_set():
                returned.set()
                members.set_status("n1", Status.ALIVE)
                await registry.add(node="n1")
            return outcome

        store.commit = commit_then_return
        members.set_status("n1", Status.FAILED)
        await registry.until(returned.is_set, 70)
        await asyncio.sleep(120)
        assert registry.catalogue.instance("n1", "i") is not None
        assert node_health(registry, "n1") is P

    run_scenario(scenario)


def test_a_dead_member_of_a_replicated_service_stays_listed() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("kv-3")
        registry.start(members=members, options=CheckOptions(node_deregister_after_s=60.0))
        metadata = {"admin": "127.0.0.1:2381", "peer": "127.0.0.1:2380", "version": "1"}
        instance = Instance("kv-3", "kv-3", "kv", metadata=metadata)
        await registry.registrar.register(instance, (), node=RegistryNode("kv-3", "127.0.0.1"))
        await registry.until(lambda: node_health(registry, "kv-3") is P, 2)
        members.set_status("kv-3", Status.LEFT)
        await asyncio.sleep(600)
        assert registry.catalogue.instance("kv-3", "kv-3") is not None
        await registry.registrar.deregister("kv-3", "kv-3")
        await registry.until(lambda: registry.catalogue.node("kv-3") is None, 120)

    run_scenario(scenario)


def test_mass_node_failure_is_held_back_for_window() -> None:
    names = [f"n{number}" for number in range(10)]

    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers(*names)
        allowance = FailureBudget(share_max=0.5, count_min=3, window_s=120.0)
        checks = registry.start(members=members, options=CheckOptions(nodes_allowance=allowance))
        for name in names:
            await registry.registrar.register_node(RegistryNode(name, "127.0.0.1"))
        await registry.until(lambda: all(node_health(registry, name) is P for name in names), 3)
        for name in names[:8]:
            members.set_status(name, Status.FAILED)
        await asyncio.sleep(60)
        assert sum(node_health(registry, name) is C for name in names) == 5
        assert checks.suppressed_transitions == 3
        held = next(name for name in names[:8] if node_health(registry, name) is P)
        for name in (names[8], held):  # a graceful leave is never held back
            members.set_status(name, Status.LEFT)
            await registry.until(lambda gone=name: node_health(registry, gone) is C, 2)  # type: ignore[misc]
        assert checks.suppressed_transitions == 2
        await asyncio.sleep(70)
        assert sum(node_health(registry, name) is C for name in names) == 9
        assert checks.suppressed_transitions == 0

    run_scenario(scenario)


def test_checks_of_dead_node_do_not_trigger_self_preservation() -> None:
    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers("n1", "n2")
        checks = registry.start(members=members)
        for number in range(60):
            await registry.add(ttl(f"t{number}", initial=P), instance=f"i{number}", node="n1")
        for number in range(40):
            await registry.add(ttl(f"o{number}", initial=P), instance=f"o{number}", node="n2")
        await registry.until(lambda: node_health(registry, "n1") is P, 2)
        members.set_status("n1", Status.FAILED)
        await registry.until(lambda: node_health(registry, "n1") is C, 2)
        await asyncio.sleep(TTL_S)
        for number in range(60):
            registry.store.expire("n1", f"t{number}")
        await registry.until(lambda: all(registry.health(f"t{number}", "n1") is C for number in range(60)), 5)
        assert checks.suppressed_transitions == 0

    run_scenario(scenario)


def test_only_owning_process_writes_node_check() -> None:
    names = [f"n{number}" for number in range(12)]

    async def scenario(registry: SimRegistry) -> None:
        members = FakeMembers(*names)
        first = registry.start("a", members=members)
        second = registry.start("b", members=members)
        for name in names:
            await registry.registrar.register_node(RegistryNode(name, "127.0.0.1"))
        await registry.until(lambda: all(node_health(registry, name) is P for name in names), 3)
        assert first.owned_count + second.owned_count == 12
        commits = registry.store.commits
        for name in names[:4]:
            members.set_status(name, Status.FAILED)
        await asyncio.sleep(3)
        assert registry.store.commits == commits + 4
        await registry.stop("a")
        members.put_silently(names[5], Status.FAILED)
        await registry.until(lambda: node_health(registry, names[5]) is C, 35)

    run_scenario(scenario)
