"""Derives `[hosts]` from the names of the replaced containers."""

from orrery.init.draft import Plan
from orrery.project.file import is_host_name
from plugin.images.container import ComposeProject


def add_host_names(plan: Plan, project: ComposeProject) -> None:
    """Adds the names by which the remaining containers reach each replaced server, with its container ports."""
    kept = [project.containers[name] for name in plan.kept]
    if project.is_workflow and all(job.uses_host_network for job in kept if job.is_application):
        return  # Such jobs reach their services on localhost.
    # These servers listen on all addresses of the machine, so they conflict with a listener on any address.
    owners = {host_port: container.name for container in kept for host_port, _ in container.ports}
    owners |= {port: container.name for container in kept if container.is_application for _, port in container.ports}
    for name, part in plan.replaced.items():
        if not part.container_ports:
            continue
        taken = [port for port in part.container_ports.values() if port in owners]
        if taken:
            part.notes.append(f"its name will not resolve, because {owners[taken[0]]} also uses port {taken[0]}")
            continue
        aliases = [alias for client in kept for alias, target in client.links.items() if target == name]
        for host in (*project.containers[name].host_names, *aliases):
            if is_host_name(host):
                plan.total.hosts.setdefault(host.lower(), part.container_ports)
