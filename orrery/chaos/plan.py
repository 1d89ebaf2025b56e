"""The faults that `orrery chaos` injects, the actions that heal them, and their schedule."""

import random
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import count, islice
from typing import Literal, NamedTuple

from cluster.deployment.catalog import SERVICES
from orrery.chaos import faults
from orrery.chaos.full_disks import fill_disks
from orrery.maintenance.members import unused_node_names
from orrery.supervision.layout import services_with_dependencies
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

START_S_MAX = 60.0
HOLD_S_DEFAULT = 5.0
FAILOVER_MARGIN_S = 2.0
"""Seconds by which a fault outlasts the limit of a failover, so that its healing cannot hide a missing failover."""

Action = Callable[[ClusterDirectory, Sequence[str]], object]
"""A blocking function that injects or heals a fault on the named nodes. It may raise OperatorError."""


def kill_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Kills processes to simulate a crash."""
    supervisor = Supervisor(directory)
    with directory.locked():
        for node in nodes:
            supervisor.kill(node)


def stop_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Stops the processes of the given nodes gracefully."""
    with directory.locked():
        Supervisor(directory).stop(directory.require_state(), nodes)


def start_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Starts processes and waits until they are ready."""
    run_orrery(directory, "start", *nodes, "--wait", f"{START_S_MAX:g}")


def restart_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Performs a rolling restart."""
    run_orrery(directory, "restart", *nodes, "--wait", f"{START_S_MAX:g}")


def add_member(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Adds a member process to the service that `nodes[0]` belongs to."""
    service = directory.require_state().nodes[nodes[0]].service
    run_orrery(directory, "add", service, "--wait", f"{START_S_MAX:g}")


def remove_member(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Removes `nodes[0]`, or the service's newest node if that would leave no name for a future member."""
    state = directory.require_state()
    service = state.nodes[nodes[0]].service
    is_founder = SERVICES[service].has_members and nodes[0] not in state.member_ids
    leaving = nodes[0]
    if is_founder and not unused_node_names(state, service):
        members = [name for name, node in state.nodes.items() if node.service == service]
        leaving = members[-1]
    run_orrery(directory, "remove", leaving)


def run_orrery(directory: ClusterDirectory, *argv: str) -> None:
    """Runs `orrery` in a subprocess, because starting a node forks and this process has threads. Raises
    OperatorError.
    """
    # Without -P, a module in the working directory, such as an application's `plugin.py`, would replace a layer.
    command = [sys.executable, "-P", "-m", "orrery.main", *argv, "--data-dir", str(directory.root)]
    process = subprocess.run(command, capture_output=True, text=True, check=False, start_new_session=True)
    if process.returncode:
        raise OperatorError(f"`orrery {' '.join(argv)}` failed: {process.stderr.strip()}")


def heal_and_restart(directory: ClusterDirectory) -> None:
    """Heals all faults: resumes paused nodes, restores links, and starts killed or stopped nodes."""
    with directory.locked():
        state = directory.require_state()
        faults.heal_all(directory, state)
        down = [name for name in state.nodes if name not in Supervisor(directory).running_nodes(state)]
    if down:
        start_nodes(directory, down)


def isolate_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Cuts the links between these processes and all others."""
    faults.partition(directory, [nodes])


def drop_outgoing(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Drops the traffic from these processes to all others. Incoming traffic is still delivered."""
    faults.partition(directory, [nodes], one_way=True)


def restore_links(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Heals all partitions."""
    faults.heal_partitions(directory)


def wipe_nodes(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Kills processes and deletes their data."""
    kill_nodes(directory, nodes)
    for node in nodes:
        shutil.rmtree(directory.data_path(node))


@dataclass(frozen=True, slots=True)
class Fault:
    """A kind of chaos fault, with the actions that inject and heal it."""

    strike: Action
    heal: Action
    hits: Literal["any", "leader", "first", "all"] = "any"
    """The targeted processes of a service: any one, the leader, always the first one, or all."""


FAULTS: Mapping[str, Fault] = {
    "kill": Fault(kill_nodes, start_nodes),
    "kill-leader": Fault(kill_nodes, start_nodes, hits="leader"),
    "pause": Fault(faults.pause, faults.resume),
    "partition": Fault(isolate_nodes, restore_links),
    "one-way": Fault(drop_outgoing, restore_links),
    "restart": Fault(stop_nodes, start_nodes),
    "restarts": Fault(restart_nodes, lambda directory, nodes: None, hits="all"),
    "kill-all": Fault(kill_nodes, start_nodes, hits="all"),
    "full-disk": Fault(fill_disks, faults.lift_space_limits),
    "full-disks": Fault(fill_disks, faults.lift_space_limits, hits="all"),
}
"""Faults that a correct cluster tolerates."""
DESTRUCTIVE_FAULTS: Mapping[str, Fault] = {
    "members": Fault(add_member, remove_member),
    "lose-disk": Fault(wipe_nodes, start_nodes, hits="first"),
    "wipe": Fault(wipe_nodes, start_nodes, hits="all"),
}
"""Destructive faults, which are never injected into a user's cluster. A cluster tolerates membership changes and the
loss of one process's disks per service; the object store does not guarantee to survive a second loss within
`drive_lost_s` (10 minutes). No cluster survives `wipe_nodes`, which demonstrates that the check can fail.
"""
KILLS = ("kill", "kill-leader")
PARTITIONS = ("partition", "one-way")
FAILOVER_FAULTS = (*KILLS, "pause", "partition", "restart")


class Step(NamedTuple):
    """A planned fault."""

    fault: str
    service: str
    hold_s: float = HOLD_S_DEFAULT
    hits_leader: bool = False


def fault_rounds(
    services: Sequence[str], names: Sequence[str], failover_limits_s: Mapping[str, float], source: random.Random
) -> Iterator[list[Step]]:
    """Yields rounds indefinitely. Each has every named fault once, and then the faults that outlast a lease.

    `failover_limits_s` has the services whose leader has a long lease, which the ordinary faults would never end.
    """
    long_steps = []
    for service, limit_s in failover_limits_s.items():
        hold_s = limit_s + FAILOVER_MARGIN_S
        long_steps += [Step(name, service, hold_s, hits_leader=True) for name in FAILOVER_FAULTS if name in names]
        if "kill-all" in names:
            dependencies = services_with_dependencies([service])[:-1]
            long_steps += [Step("kill-all", dependency, hold_s) for dependency in dependencies]
    schedule = fault_schedule(services, names, source)
    while True:
        ordinary_steps = [Step(fault, service) for fault, service in islice(schedule, len(names))]
        yield ordinary_steps + source.sample(long_steps, len(long_steps))


def fault_schedule(services: Sequence[str], names: Sequence[str], source: random.Random) -> Iterator[tuple[str, str]]:
    """Yields (fault, service) pairs indefinitely. Each fault eventually hits each service."""
    names = source.sample(names, len(names))
    shuffled_services = source.sample(services, len(services))
    for turn in count():
        for position, name in enumerate(names):
            yield name, shuffled_services[(position + turn) % len(shuffled_services)]


def choose_targets(nodes: Sequence[str], leaders: Sequence[str], fault: Fault, source: random.Random) -> Sequence[str]:
    """Chooses the target nodes of a fault. Prefers a leader half of the time."""
    drawn = source.choice(nodes)
    prefers_leader = source.random() < 0.5 or fault.hits == "leader"
    if fault.hits == "all":
        return nodes
    if fault.hits == "first":
        return nodes[:1]
    if prefers_leader:
        for node in nodes:
            if node in leaders:
                return [node]
    return [drawn]
