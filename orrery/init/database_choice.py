"""Withholds the variables that would change the database of an application or of its tests."""

from contextlib import suppress
from pathlib import Path

from orrery.addresses.standard_ports import DEFAULT_PORTS
from orrery.init.draft import Replacement, Task, to_template
from orrery.init.postgres import SERVICE
from orrery.project.env_file import read_env_file
from orrery.project.file import Project
from orrery.project.inherited import without_redirections
from orrery.project.overridden_tests import DATABASE_VARIABLES, describe_overrides, find_overridden_assignments
from plugin.local.discovery import PROJECT_FILE


def keep_database_choice(total: Replacement, *, is_for_tests: bool = False) -> None:
    """Lists these variables in `unset`, removes them from `[env]`, and adds notes.

    With `is_for_tests`, `[env]` comes from a workflow, so it is meant to override the files of the tests.
    """
    if SERVICE in total.services:
        total.unset = [name for name in DATABASE_VARIABLES if name not in total.environment]
    if is_for_tests:
        return
    variables: dict[str, str] = {}
    for file in total.env_files:
        with suppress(OSError, ValueError):
            variables |= without_redirections(read_env_file(file, variables, []), [SERVICE])
    variables |= total.environment
    if "redis" in total.services:
        ports = total.ports.get("redis") or [DEFAULT_PORTS["redis"]]
        variables.setdefault("REDIS_URL", f"redis://localhost:{ports[0]}")
    for name, file in find_overridden_assignments(Path(), variables).items():
        is_loaded = name not in total.environment and name != "REDIS_URL"
        total.environment.pop(name, None)
        total.unset.append(name)
        if is_loaded:  # The value is already in a file, and may be a secret.
            total.notes.append(f"`unset` lists {name}, which would override {file}")
            continue
        total.notes = [note for note in total.notes if not note.startswith(f"the value of {name} ")]
        total.notes.append(
            f"`unset` lists {name}, which would override {file}; "
            f"for development, set it to {to_template(variables[name])} in a file such as .env"
        )
    project = Project(Path(PROJECT_FILE), "", unset=total.unset, env=total.environment)
    if problem := describe_overrides(project, total.environment):
        total.notes.append(Task(problem))
