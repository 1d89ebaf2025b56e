"""Decides which containers the override replaces, and drafts the project file of the container that replaces them.

Unlike a cluster on the host, that container listens on the containers' own ports, and sees the init files at the paths
where they are mounted.
"""

import os
import re
import shlex
import stat
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path, PurePosixPath

from orrery.addresses.standard_ports import DEFAULT_PORTS
from orrery.container.configuration import MOUNTED_PROJECT
from orrery.container.image import POSTGRES_MAJOR_MIN
from orrery.container.stack import SERVICE
from orrery.init.draft import ProjectDraft
from orrery.init.images import DATABASES, database_of, replace_container
from orrery.init.omissions import is_state_path
from orrery.init.origins import find_password_origins
from orrery.init.plan import make_container_plan
from orrery.init.private_values import is_committed, password_variable
from orrery.project.env_file import DOTENV
from orrery.project.init_scripts import FILES_MAX
from plugin.errors import OperatorError
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import NotReplaceable, Replacement, Task
from plugin.images.support import DatabaseSupport

POSTGRES_MAJOR_LATEST = 18
_ABOUT_THE_HOST = re.compile(r"this machine|will run the installed|is not installed|PGPASSWORD")
"""Matches the notes of the plan that apply only to a cluster on the host."""
_HOST_ADVICE = re.compile("; (?:to|move|with) .*+")
"""Matches the advice on how to do without a container, which the override does not require."""


@dataclass(slots=True)
class OverridePlan:
    """The outcome for each container, and the configuration of Orrery's container."""

    total: ProjectDraft
    replaced: dict[str, Replacement]
    """The servers, and the setup jobs, which have no `services`."""
    kept: dict[str, str]
    """The reason for each container that stays, or an empty string."""
    init_mounts: dict[PurePosixPath, Path] = field(default_factory=dict)
    """The init files and folders, by their path in Orrery's container."""
    postgres_major: int | None = None
    password_sources: dict[str, str] = field(default_factory=dict)
    """The expression, such as `${DB_PASSWORD}`, from which each of these servers gets its password."""
    client_variables: dict[str, dict[str, str]] = field(default_factory=dict)
    """The variables that the override sets in each container that stays."""
    waiting_clients: list[str] = field(default_factory=list)
    """The containers that stay, and that get a dependency on Orrery."""

    def superuser_password(self, server: Replacement, database: DatabaseSupport) -> str:
        """Returns the password of a replaced database server's superuser."""
        own_passwords = [role["password"] for role in server.resources["roles"].values() if "password" in role]
        return str(next(iter(own_passwords), self.total.settings[database.password_setting]))


def plan_override(project: ComposeProject) -> OverridePlan:
    """Returns the plan for a compose project. Raises OperatorError."""
    if SERVICE in project.containers:
        raise OperatorError(f"the compose project already has a service named {SERVICE}", code=2)
    servers_and_jobs = {name: each for name, each in project.containers.items() if _is_server_or_job(each)}
    excluded = {name: reason for name, each in servers_and_jobs.items() if (reason := _reason_to_keep(each))}
    draft = make_container_plan(project, excluded)
    kept = {name: _HOST_ADVICE.sub("", reason) for name, reason in draft.kept.items()}
    plan = OverridePlan(draft.total, draft.replaced, kept)
    for name, part in plan.replaced.items():
        part.notes = [note for note in part.notes if not _ABOUT_THE_HOST.search(note)]
        if project.containers[name].has_random_ports:
            part.notes.append("its ports without a fixed number on the host are not published")
    if plan.total.profile != "small":
        plan.total.profile = "small"
        plan.total.notes.append("one node replaces all Kafka brokers, so topics need a replication factor of 1")
    _use_container_ports(plan, project)
    for database in DATABASES:
        _choose_postgres_version(plan, project, database)
        _choose_password(plan, database)
    _allow_host_names(plan, project)
    _find_password_sources(plan, project)
    _report_resolved_variables(plan, project)
    return plan


def _is_server_or_job(container: Container) -> bool:
    try:
        return replace_container(container) is not None
    except NotReplaceable:
        return True


def _reason_to_keep(container: Container) -> str:
    if container.uses_host_network or container.network_of:
        return "it has no network address of its own"
    reasons = [database.reason_to_keep(container) for database in DATABASES]
    return next(filter(None, reasons), "")


def _use_container_ports(plan: OverridePlan, project: ComposeProject) -> None:
    """Serves the ports on which the containers listen, and turns off each other standard port with such a number."""
    ports: dict[str, list[int]] = {}
    for name, part in plan.replaced.items():
        for port_name, number in part.container_ports.items():
            host_ports = part.ports.get(port_name, [])
            targets = [target for host, target in project.containers[name].ports if host in host_ports]
            ports[port_name] = list(dict.fromkeys([*ports.get(port_name, []), number, *targets, *part.listeners]))
    used = {number for numbers in ports.values() for number in numbers}
    for port_name, default in DEFAULT_PORTS.items():
        if default in used:
            ports.setdefault(port_name, [])
    plan.total.ports = ports


def mount_init_files(plan: OverridePlan, project: ComposeProject) -> None:
    """Replaces the paths of the init files with those of their mounts, relative to the project file."""

    def mount(source: Path) -> str:
        relative = PurePosixPath("init", str(len(plan.init_mounts) + 1), source.name or "files")
        plan.init_mounts[PurePosixPath(MOUNTED_PROJECT.parent) / relative] = source
        return str(relative)

    plan.total.init = [Path(mount(source)) for source in plan.total.init]
    for database in plan.total.resources["databases"].values():
        sources = database.get("init")
        if isinstance(sources, list):
            database["init"] = [mount(Path(str(source))) for source in sources]
    for name, part in plan.replaced.items():
        _mount_referenced_files(plan, project.containers[name], part)
    private = [os.path.relpath(source) for source in plan.init_mounts.values() if _has_private_files(source)]
    if private:
        command = shlex.join(["chmod", "-R", "a+rX", *private])
        plan.total.notes.append(Task(f"Make the init files readable for the container's user: {command}"))


def _has_private_files(source: Path) -> bool:
    """Returns whether other users cannot read a file, or a folder with its contents."""
    with suppress(OSError):
        for path in (source, *islice(source.rglob("*"), FILES_MAX)):
            required = stat.S_IROTH | stat.S_IXOTH if path.is_dir() else stat.S_IROTH
            if path.stat().st_mode & required != required:
                return True
    return False


def _mount_referenced_files(plan: OverridePlan, container: Container, part: Replacement) -> None:
    """Mounts the files that init files refer to, such as a dump, at their original paths."""
    for target, source in container.mounts.items():
        notes = [note for note in part.notes if re.search(f" refers to {re.escape(target)}[, ]", note)]
        is_input = os.path.isfile(source) or not is_state_path(container, target)  # noqa: PTH113 - it never raises
        if notes and is_input and os.path.exists(source):  # noqa: PTH110 - it never raises
            plan.init_mounts[PurePosixPath(target)] = source
            part.notes = [note for note in part.notes if note not in notes]
            if any(f"{target} as " in note for note in notes):
                part.notes.append(Task(f"init files do not run in the root directory; write {target} in full in them"))


def _choose_postgres_version(plan: OverridePlan, project: ComposeProject, database: DatabaseSupport) -> None:
    """Chooses the newest major version that a server requests. Orrery's image can contain no other database."""
    requested = {}
    for name, part in plan.replaced.items():
        if database_of(part) is database:
            requested[name] = database.requested_major(project.containers[name].image)
    if not requested:
        return
    majors = [major or POSTGRES_MAJOR_LATEST for major in requested.values()]
    plan.postgres_major = max(POSTGRES_MAJOR_MIN, *majors)
    for name, major in requested.items():
        if major != plan.postgres_major:
            version = f"has PostgreSQL {major}" if major else "names no version"
            note = f"its image {version}; Orrery's image has PostgreSQL {plan.postgres_major}"
            plan.replaced[name].notes.append(note)


def _choose_password(plan: OverridePlan, database: DatabaseSupport) -> None:
    """Chooses a password that the clients can be given, if the first server has none."""
    for name, part in plan.replaced.items():
        if database_of(part) is not database:
            continue
        plan.total.settings.setdefault(database.password_setting, database.default_password)
        if part.client_password:
            password = plan.superuser_password(part, database)
            is_default = password == database.default_password
            shown = f"`{password}`" if is_default else f"the {database.password_variable} of {name} in the override"
            advice = "set it in each client for which the override does not, and give a password to each other role"
            part.notes.append(Task(f"every role needs a password, and the superuser's is {shown}; {advice}"))


def host_names(plan: OverridePlan, project: ComposeProject, name: str) -> list[str]:
    """Returns the names by which other containers reach a replaced container, including those of `links`."""
    if not plan.replaced[name].services:
        return []
    names = list(project.containers[name].host_names)
    for client in project.containers.values():
        names += [alias for alias, target in client.links.items() if target == name]
    return names


def _allow_host_names(plan: OverridePlan, project: ComposeProject) -> None:
    """Allows the aliases that look like public host names, which development mode would reject."""
    dotted = [host for name in plan.replaced for host in host_names(plan, project, name) if "." in host]
    if dotted:
        earlier = plan.total.settings.get("dev.allowed_hosts")
        allowed = [*earlier, *dotted] if isinstance(earlier, list) else dotted
        plan.total.settings["dev.allowed_hosts"] = list(dict.fromkeys(str(host).lower() for host in allowed))


def _find_password_sources(plan: OverridePlan, project: ComposeProject) -> None:
    """Chooses a compose variable for each password that comes from one or is private, so the override lacks it."""
    for name, part in plan.replaced.items():
        for password in part.passwords:
            expression = _find_expression(project, project.containers[name], password)
            if not expression and not is_committed(project, password):
                variable = password_variable(name)
                expression = f"${{{variable}:?set it to the password of {name}}}"
                advice = f"set {variable} to it in the {DOTENV} next to the compose file"
                part.notes.append(Task(f"its password is private, so it is not copied; {advice}"))
            if expression:
                plan.password_sources[name] = expression


def _find_expression(project: ComposeProject, server: Container, password: str) -> str:
    """Returns a reference that compose resolves to a server's password, or an empty string."""
    for variable in find_password_origins(project, server, password):
        is_interpolated = variable.file is None or project.variables.get(variable.name) == password
        if is_interpolated and "$" not in variable.default:
            return f"${{{variable.name}:-{variable.default}}}" if variable.default else f"${{{variable.name}}}"
    return ""


def _report_resolved_variables(plan: OverridePlan, project: ComposeProject) -> None:
    """Names the variables and environment files of the replaced containers to which the override does not refer."""
    for name, part in plan.replaced.items():
        container = project.containers[name]
        referenced = re.findall(r"^\$\{(\w++)", plan.password_sources.get(name, ""))
        sources = [each.name for each in container.variables if each.file is None and each.name not in referenced]
        sources += [os.path.relpath(file) for file in container.env_files]
        if listed := ", ".join(dict.fromkeys(sources)):
            advice = "after you change one, delete the override and repeat `orrery init`"
            part.notes.append(f"its definition reads {listed}; {advice}")
