"""`orrery init --override`: writes compose.orrery.yml, and reports what the user must do."""

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from orrery.container.image import build_command
from orrery.container.stack import OVERRIDE_FILE, Stack
from orrery.init.compose_program import load_project_files
from orrery.init.draft import ProjectDraft
from orrery.init.omissions import has_unmounted_data
from orrery.init.override_clients import check_clients
from orrery.init.override_file import format_override
from orrery.init.override_plan import OverridePlan, mount_init_files, plan_override
from orrery.project.file import parse_project, validate_resources
from plugin.errors import OperatorError
from plugin.images.container import ComposeProject
from plugin.images.replacement import Replacement, Task
from runtime.terminal import escape_unprintable


def write_override(names: Sequence[str], format_project: Callable[[ProjectDraft], str], *, prints: bool) -> None:
    """Writes or prints the override for the values of `--from`. Raises OperatorError."""
    if not names:
        raise OperatorError("--override needs the compose file, as in `--from compose.yaml`", code=2)
    project = load_project_files(names, os.environ)
    if project.is_workflow:
        raise OperatorError("--override needs a compose file, not a workflow", code=2)
    files = [str(path) for path in project.paths]
    plan = plan_override(project)
    if not plan.total.services:
        problem = "Orrery replaces none of the containers, so no file was written."
        lines = [problem, *_task_lines(project, plan), *_outcome_lines(project, plan)]
        raise OperatorError("\n".join(map(escape_unprintable, lines)))
    try:  # This reads the init files, so they must still have the host's paths.
        validate_resources(parse_project(format_project(plan.total)))
    except OperatorError as error:
        _, _, reason = str(error).partition(": ")
        raise OperatorError(f"one container cannot replace these services, so no file was written: {reason}") from error
    check_clients(plan, project)
    mount_init_files(plan, project)
    text = format_override(plan, project, files, format_project)
    tasks = [escape_unprintable(line) for line in _task_lines(project, plan)]
    outcome = [escape_unprintable(line) for line in _outcome_lines(project, plan)]
    if prints:
        print(text, *(f"# {line}" for line in (*tasks, *outcome)), sep="\n")
        return
    try:
        with Path(OVERRIDE_FILE).open("x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError as error:
        raise OperatorError(f"{OVERRIDE_FILE} already exists; --print shows what would be written") from error
    profiles = os.environ.get("COMPOSE_PROFILES")
    prefix = f"COMPOSE_PROFILES={shlex.quote(profiles)} " if profiles else ""
    print(f"Wrote {OVERRIDE_FILE}.", *tasks, "Build the image once, and start the project:\n", sep="\n")
    print(f"    {build_command(plan.postgres_major)}")
    print(f"    {prefix}{Stack([*files, OVERRIDE_FILE]).up_command}\n")
    print("The replaced services start with empty data. Their volumes and bind mounts are not used or changed.")
    print("They serve only the ports below. The service `orrery` logs the URL of the console, which shows any mail.\n")
    print(*outcome, sep="\n")


def _task_lines(project: ComposeProject, plan: OverridePlan) -> Iterator[str]:
    tasks = list(dict.fromkeys(_tasks(project, plan)))
    if tasks:
        yield "To do:"
    yield from (f"  {number}. {task}" for number, task in enumerate(tasks, 1))
    if any(word in task for task in tasks for word in ("[settings]", "[create]", "[env]", "project file", "`ports`")):
        yield f"  The project file, with its tables, is under `configs` in {OVERRIDE_FILE}."


def _outcome_lines(project: ComposeProject, plan: OverridePlan) -> Iterator[str]:
    width = max(map(len, project.containers), default=0)
    if plan.replaced:
        yield "Replaced:"
    for name, part in plan.replaced.items():
        yield f"  {name:<{width}}  {_describe(part)}"
        yield from (f"  {'':<{width}}  note: {note}" for note in part.notes if not isinstance(note, Task))
    unchanged = [name for name in project.containers if name not in plan.replaced]
    if unchanged:
        yield "Not replaced:"
    if without_reason := [name for name in unchanged if not plan.kept[name]]:
        yield f"  {', '.join(without_reason)}"
    yield from (f"  {name:<{width}}  {plan.kept[name]}" for name in unchanged if plan.kept[name])
    yield from (f"Note: {note}" for note in plan.total.notes if not isinstance(note, Task))
    if any(project.containers[name].ports for name in plan.replaced):
        yield "Note: the ports of the replaced services are published on 127.0.0.1 only"


def _tasks(project: ComposeProject, plan: OverridePlan) -> Iterator[str]:
    yield from (f"Correct {problem}" for problem in project.problems)
    servers = [name for name, part in plan.replaced.items() if part.services]
    if unmounted := ", ".join(name for name in servers if has_unmounted_data(project.containers[name])):
        condition = "compose discards it with the container, because `init` found no volume that holds it"
        yield f"Before `up`, export any data of {unmounted} that you need; {condition}"
    for name, part in plan.replaced.items():
        yield from (f"{name}: {note}" for note in part.notes if isinstance(note, Task))
    yield from (note for note in plan.total.notes if isinstance(note, Task))


def _describe(part: Replacement) -> str:
    phrases = []
    if part.services:
        ports = ", ".join(map(str, dict.fromkeys([*part.container_ports.values(), *part.listeners])))
        phrases.append(f"{', '.join(part.services)} on {ports}")
    phrases += [f"{noun} {', '.join(names)}" for noun, names in part.resources.items() if names]
    if part.init or any("init" in database for database in part.resources["databases"].values()):
        phrases.append("init files")
    return "; ".join(phrases)
