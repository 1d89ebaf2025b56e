"""Grows the services with replica placement and shrinks them again, so that faults hit while replicas move."""

import random
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

from cluster.deployment.catalog import SERVICES
from orrery.chaos.plan import Fault, add_member, run_orrery
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory


class MemberChange(NamedTuple):
    """The addition of a node to a service, or the removal of one."""

    service: str
    leaving: str = ""
    """The node to remove, or empty to add one."""

    def __str__(self) -> str:
        return f"remove {self.leaving}" if self.leaving else f"add {self.service}"


def resized_services(services: Sequence[str], size: int) -> list[str]:
    """Returns those of `services` that `--grow-to` resizes. Raises OperatorError if they cannot have `size` nodes."""
    if not (resized := [SERVICES[name] for name in services if SERVICES[name].has_placement]):
        known = ", ".join(name for name, spec in SERVICES.items() if spec.has_placement)
        raise OperatorError(f"--grow-to needs a service whose replicas move: {known}", code=2)
    for spec in resized:
        size_max = spec.room + len(spec.further_ports)
        if not spec.processes < size <= size_max:
            raise OperatorError(f"--grow-to must be from {spec.processes + 1} to {size_max} for {spec.name}", code=2)
    return [spec.name for spec in resized]


def additions(services: Sequence[str], size: int) -> list[MemberChange]:
    """Returns the changes that grow new services to `size` nodes."""
    return [MemberChange(name) for name in services for _ in range(size - SERVICES[name].processes)]


def removals(services: Sequence[str], size: int, source: random.Random) -> Iterator[MemberChange]:
    """Yields the changes that undo `additions`. They remove random nodes, which may be initial ones."""
    for name in services:
        for number in source.sample(range(1, size + 1), size - SERVICES[name].processes):
            yield MemberChange(name, f"{name}-{number}")


def during_change(fault: Fault, change: MemberChange) -> Fault:
    """Returns a fault that starts a membership change first, and completes it when it is healed."""
    removal: list[Future[None]] = []

    def strike(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
        if change.leaving:
            pool = ThreadPoolExecutor(1)
            removal.append(pool.submit(run_orrery, directory, "remove", change.leaving))
            pool.shutdown(wait=False)
        else:  # An addition needs all members. The replicas move after the command has returned.
            nodes_of_service = directory.require_state().nodes.items()
            add_member(directory, [name for name, node in nodes_of_service if node.service == change.service])
        fault.strike(directory, nodes)

    def heal(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
        fault.heal(directory, nodes)
        if removal:
            with suppress(OperatorError):  # The fault may have made it fail.
                removal.pop().result()
            if change.leaving in directory.require_state().nodes:
                run_orrery(directory, "remove", change.leaving)

    return Fault(strike, heal, fault.hits)
