"""Formats the report of `orrery init`: first what the user must do, then the outcome for each container."""

import os
import shlex
from collections.abc import Iterator

from orrery.init.draft import Plan
from orrery.init.routes import find_used, proxy_hosts
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import Replacement, Task


def report_lines(project: ComposeProject, plan: Plan) -> Iterator[str]:
    """Yields the lines of the report."""
    tasks = list(dict.fromkeys(_tasks(project, plan)))
    if tasks:
        yield "To do:"
    yield from (f"  {number}. {task}" for number, task in enumerate(tasks, 1))
    if plan.replaced:
        yield "Replaced:"
    width = max(map(len, plan.replaced), default=0)
    for name, part in plan.replaced.items():
        yield f"  {name:<{width}}  {_describe(part)}"
        yield from (f"  {'':<{width}}  note: {note}" for note in part.notes if not isinstance(note, Task))
    yield from _remaining_lines(project, plan)
    yield from (f"Note: {note}" for note in plan.total.notes if not isinstance(note, Task))
    if len(project.paths) > 1:
        yield f"Note: these files were read: {', '.join(map(str, project.paths))}"


def _tasks(project: ComposeProject, plan: Plan) -> Iterator[str]:
    yield from (f"Correct {problem}" for problem in project.problems)
    if not plan.total.services:
        return
    if project.is_workflow:
        replaced = ", ".join(plan.replaced)
        yield f"Remove {replaced} from the workflow's `services`, and run the tests with `orrery run -- COMMAND`"
    else:
        yield from _container_tasks(project, plan)
    for name, part in plan.replaced.items():
        yield from (f"{name}: {note}" for note in part.notes if isinstance(note, Task))
    yield from (note for note in plan.total.notes if isinstance(note, Task))


def _container_tasks(project: ComposeProject, plan: Plan) -> Iterator[str]:
    published = [name for name, part in plan.replaced.items() if any(part.ports.values())]
    if published:
        yield f"Free the ports: {_compose_command(project, 'stop', *published)}"
    kept = [project.containers[name] for name in plan.kept]
    on_host = [container for container in kept if plan.runs_on_host(container)]
    if on_host or any(map(project.is_active, kept)):
        advice = "Use `orrery init --override`, or run those that need it on this machine with `orrery run -- COMMAND`"
        if names := ", ".join(each.name for each in on_host):
            advice += f": probably {names}"
        yield f"Containers cannot reach Orrery. {advice}"
    if lost := _find_lost_connections(project, plan, on_host):
        advice = "Use `orrery init --override` if you need connections from containers, such as"
        yield f"{advice}: {'; '.join(lost)}"


def _find_lost_connections(project: ComposeProject, plan: Plan, on_host: list[Container]) -> list[str]:
    """Returns a phrase for each connection from the remaining containers to a replaced server or to `on_host`."""
    kept = [project.containers[name] for name in plan.kept]
    remaining = [container for container in kept if container not in on_host and project.is_active(container)]
    by_targets: dict[str, list[str]] = {}
    for client in remaining:
        applications = find_used(project.without_shared_variables(client), on_host)
        if targets := [*plan.clients.get(client.name, []), *applications]:
            by_targets.setdefault(", ".join(targets), []).append(client.name)
    lost = [f"{', '.join(clients)} to {targets}" for targets, clients in by_targets.items()]
    lost += [f"the proxy to {application.name}" for application in on_host if proxy_hosts(application)]
    return lost


def _compose_command(project: ComposeProject, *arguments: str) -> str:
    files = [word for path in project.paths for word in ("-f", os.fspath(path))]
    return shlex.join(["docker", "compose", *files, *arguments])


def _remaining_lines(project: ComposeProject, plan: Plan) -> Iterator[str]:
    """Yields the containers that stay, grouped by their reason."""
    by_reason: dict[str, list[str]] = {}
    for name, reason in plan.kept.items():
        if not plan.runs_on_host(project.containers[name]):
            by_reason.setdefault(reason, []).append(name)
    if by_reason:
        yield "Still needs `services`:" if project.is_workflow else "Still needs compose:"
    for reason, names in sorted(by_reason.items()):
        listed = ", ".join(names)
        yield f"  {listed}  ({reason})" if reason else f"  {listed}"


def _describe(part: Replacement) -> str:
    ports = ", ".join(str(number) for numbers in part.ports.values() for number in numbers)
    phrases = []
    if part.services:
        services = ", ".join(part.services)
        phrases.append(f"{services} on {ports}" if ports else services)
    phrases += [f"{noun} {', '.join(names)}" for noun, names in part.resources.items() if names]
    if part.init:
        phrases.append("init scripts")
    return "; ".join(phrases) or "not needed"
