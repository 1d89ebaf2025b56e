from services.registry.api.http import ConsulSettings
from services.registry.domain import (
    NODE_CHECK_ID,
    CheckDefinition,
    CheckKind,
    CheckState,
    Health,
    Instance,
    RegistryNode,
)
from tests.unit.services.registry.api.local_registry import Registry


async def test_peers_are_registry_processes_and_first_is_leader() -> None:
    registry = Registry()
    assert (await registry.get("/v1/status/peers")).json == ["127.0.0.1:8500"]
    for number in (2, 1):
        node = RegistryNode(f"registry-{number}", f"10.0.0.{number}")
        await registry.registrar.register(Instance(node.name, node.name, "registry", port=8500), (), node=node)
    assert (await registry.get("/v1/status/peers")).json == ["10.0.0.1:8500", "10.0.0.2:8500"]
    assert (await registry.get("/v1/status/leader")).json == "10.0.0.1:8500"
    registry.clock.now_s += 60
    assert (await registry.get("/v1/status/leader")).json == ""
    assert (await registry.get("/v1/status/peers")).json == ["10.0.0.1:8500", "10.0.0.2:8500"]
    assert (await registry.get("/v1/status/leader?dc=dc2")).status == 500


async def test_agent_self_has_fields_prometheus_needs() -> None:
    registry = Registry(ConsulSettings("127.0.0.1:8500", datacenter="here"))
    shape = (await registry.get("/v1/agent/self")).json
    assert shape["Config"]["Datacenter"] == "here"
    assert shape["Config"]["NodeName"] == "orrery"
    assert shape["Member"]["Port"] == 8500
    # Go's client decodes it as a map of maps.
    assert all(part is None or isinstance(part, dict) for part in shape.values())


async def test_members_lists_agent_and_gossip_nodes() -> None:
    registry = Registry()
    serf = CheckDefinition(NODE_CHECK_ID, "Serf Health Status", CheckKind.NODE)
    for name, health in (("kv-1", Health.PASSING), ("kv-2", Health.CRITICAL)):
        await registry.registrar.register_node(RegistryNode(name, "10.0.0.1"))
        await registry.registrar.add_check(name, serf, CheckState(health))
    await registry.registrar.register_node(RegistryNode("external", "10.0.0.9"))
    members = (await registry.get("/v1/agent/members")).json
    assert [(member["Name"], member["Status"]) for member in members] == [("orrery", 1), ("kv-1", 1), ("kv-2", 4)]
