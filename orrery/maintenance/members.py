"""`orrery add` and `orrery remove`: change the processes of a running cluster."""

import shutil
from collections.abc import Sequence

from cluster.deployment.catalog import SERVICES, service_name
from cluster.deployment.topology import Node
from orrery.monitoring.registry_discovery import RegistryDiscovery, parse_addresses
from orrery.supervision.owned_files import reject_foreign_data
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes, require_running_cluster, resolve_node
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from runtime.terminal import Progress, print_error

REPLICAS = 3
"""The replication factor. In a service with at most this many nodes, every node has every shard."""


def add(directory: ClusterDirectory, *, service: str, wait: float, registry: str | None) -> int:
    """Starts one more process of a service and waits until it is ready.

    If `registry` gives registry addresses, only adds the member `service` (NAME=HOST:PORT), and the operator starts its
    process.
    """
    from orrery.maintenance.member_changes import (
        MembershipAdmin,  # Imported here: the console needs only `unused_node_names`.
    )

    if registry is not None:
        name, _, address = service.partition("=")
        host, _, _ = address.rpartition(":")
        if not host:
            raise OperatorError("with --registry, name the process and its port for peers: cache-4=HOST:PORT", code=2)
        _require_replicated(name)
        discovery = RegistryDiscovery(parse_addresses(registry))
        nodes = discovery.nodes()
        service = _service_of_member(name, nodes)
        member = MembershipAdmin.for_registered_cluster(discovery, nodes).add(service, name, address)
        print(f"{name} is a member: start it with ORRERY_{service.upper()}__MEMBER_ID={member:x}")
        print(f"Add {name}={member:x}@{address} to {service}.added_members in the initial members' configuration")
        return 0
    supervisor = Supervisor(directory)
    with directory.locked_state() as state:
        service = service_name(service)
        name = _next_node_name(state, service)
        reject_foreign_data(directory.data_path(name))
        state.nodes[name] = NodeState(service)
        node = resolve_node(state, name)
        supervisor.require_free_ports(state, [node])
        if node.service.has_members:
            require_running_cluster(directory, state)
            admin = MembershipAdmin.for_local_cluster(directory, cluster_nodes(state))
            member = admin.add(service, name, node.address("peer"))
            state.member_ids[name] = f"{member:x}"
        directory.save(state)
        report = Progress([name]).update
        started_state = supervisor.start(name, report)
    supervisor.wait_ready(started_state, [name], report, within_s=wait)
    if node.service.has_placement and _count_nodes(started_state, service) > REPLICAS:
        print(f"Rebalancing of {service} continues in the background; `orrery status` shows the moves.")
    print(f"{name} is running. Run `orrery env` again to update the addresses in your shell.")
    return 0


def remove(directory: ClusterDirectory, *, node: str, registry: str | None) -> int:
    """Removes a process from its service and from the registry, stops it and deletes its data.

    If the `registry` addresses are given, the cluster is not local, and the operator must stop the process.
    """
    from orrery.maintenance.member_changes import MembershipAdmin

    if registry is not None:
        _require_replicated(node)
        discovery = RegistryDiscovery(parse_addresses(registry))
        nodes = discovery.nodes()
        admin = MembershipAdmin.for_registered_cluster(discovery, nodes)
        admin.remove(_service_of_member(node, nodes), node)
        admin.deregister(node)
        print(f"{node} is no longer a member: stop its process.")
        return 0
    supervisor = Supervisor(directory)
    state = directory.require_state()
    spec = resolve_node(state, node).service
    _require_resizable(state, spec.name)
    if _count_nodes(state, spec.name) == 1:
        raise OperatorError(f"{node} is the only process of {spec.name}", code=2)
    is_running = bool(supervisor.running_nodes(state))
    admin = MembershipAdmin.for_local_cluster(directory, cluster_nodes(state))
    if spec.has_members:
        require_running_cluster(directory, state)
        if spec.has_placement and _count_nodes(state, spec.name) > REPLICAS:
            print(f"Moving the replicas of {node} to other nodes. If this is interrupted, run it again.", flush=True)
        # Without the lock: moving data can take hours, and other commands must keep working.
        admin.remove(spec.name, node)
    with directory.locked_state() as state:
        forced = supervisor.stop(state, [node])
        del state.nodes[node]
        if spec.has_members:
            if node in state.member_ids:
                del state.member_ids[node]
            else:  # It is an initial member, which the other members' configuration still lists.
                state.left.append(node)
        directory.save(state)
        shutil.rmtree(directory.data_path(node), ignore_errors=True)
    if forced:
        print_error(f"{node} did not stop in time and was ended by force")
    if is_running:
        admin.deregister(node)
    else:  # A copy of the cluster may be using the registry's ports.
        print_error(f"warning: {node} may still be listed in the registry: the cluster is stopped")
    print(f"{node} is removed.")
    return 0


def _count_nodes(state: ClusterState, service: str) -> int:
    return sum(node.service == service for node in state.nodes.values())


def _require_resizable(state: ClusterState, service: str) -> None:
    if service not in state.services:
        raise OperatorError(f"this cluster has no {service!r}; it has: {', '.join(state.services)}", code=2)
    if SERVICES[service].external:
        raise OperatorError(f"{service} has a fixed number of members; nodes cannot be added or removed", code=2)
    if state.profile == "small":
        raise OperatorError("a cluster of --profile small is one process; nodes cannot be added or removed", code=2)


def _next_node_name(state: ClusterState, service: str) -> str:
    _require_resizable(state, service)
    if names := unused_node_names(state, service):
        return names[0]
    raise OperatorError(f"there are no ports for one more process of {service}")


def unused_node_names(state: ClusterState, service: str) -> list[str]:
    """Returns the unused names for processes of a service. The name of a removed founding member is not reused."""
    spec = SERVICES[service]
    numbers = range(1, spec.room + len(spec.further_ports) + 1)
    names = [f"{service}-{number}" for number in numbers]
    return [name for name in names if name not in state.nodes and name not in state.left]


def _require_replicated(name: str) -> None:
    spec = SERVICES.get(name.rpartition("-")[0])
    if spec is not None and spec.external:
        raise OperatorError(f"{spec.name} has a fixed number of members; nodes cannot be added or removed", code=2)
    if spec is not None and not spec.has_members:
        raise OperatorError(f"{name} is not a node of a replicated service: start or stop its process", code=2)


def _service_of_member(name: str, nodes: Sequence[Node]) -> str:
    """Returns the service of a registered member, or the one in a name such as `cache-4`. Raises OperatorError."""
    service = next((node.service.name for node in nodes if node.name == name), name.rpartition("-")[0])
    if not any(node.service.name == service and node.service.has_members for node in nodes):
        raise OperatorError(f"{name} is not a node of a replicated service in this cluster; use SERVICE-N", code=2)
    return service
