"""Applies `[create]` to a running cluster: resources at every start, and then the seed steps once.

The seed steps are the init scripts and the commands. Each one that succeeds is recorded, so a start after a failure
repeats only the others: scripts are rarely idempotent.
"""

import asyncio
import fcntl
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import groupby
from pathlib import Path

from cluster.deployment.catalog import import_service_module
from orrery.project.binding import Applied, load_record, save_record
from orrery.project.environment import Environment, command_environment
from orrery.project.file import Project
from orrery.project.init_scripts import (
    InitScript,
    copy_init_scripts,
    correct_scripts,
    find_localstack_port,
    localstack_environment,
    script_command,
)
from orrery.project.leftovers import STOP_S_MAX, end_leftovers
from orrery.project.missing_apis import describe_missing_calls, find_missing_calls
from orrery.project.port_guard import describe_other_server
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.nodes import AWS_PORT, aws_endpoint
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.resources import Database, Resource, Step
from runtime.terminal import print_error
from runtime.toml_lines import KeyPath

POLL_S = 0.05
ERROR_LINES_MAX = 8
PROGRESS_S = 30.0
"""Seconds between the messages about a step that is still running."""
_STDERR_DESCRIPTOR = 2
_MARKER = "_ORRERY_SEED"
"""A variable that identifies the descendants of the steps. Nodes would read `ORRERY_*` as a setting."""


def apply_create(
    directory: ClusterDirectory, state: ClusterState, project: Project, on_wait: Callable[[], None] = lambda: None
) -> None:
    """Creates the resources, and runs the seed steps that are left. Raises OperatorError.

    The caller must not hold the cluster's lock, because a step may run `orrery`. `on_wait` is called periodically
    while a step runs; an exception from it stops the step.
    """
    _revert_removed_options(directory, state, project)
    create_resources(directory, state, project, on_wait)
    run_seed_steps(directory, state, project, on_wait)


def _revert_removed_options(directory: ClusterDirectory, state: ClusterState, project: Project) -> None:
    """Ends the resources' options that the file no longer has, and records those that it has."""
    record = load_record(directory)
    applied = record.applied or Applied()
    keys = {(type(resource), resource.name): key for key, resource in project.resources.items()}
    for old in applied.resources():
        key = keys.get((type(old), old.name), ("create",))
        new = project.resources.get(key)
        if old == new or old.service not in state.services:
            continue
        module = import_service_module(old.service, "operations.resources")
        try:
            asyncio.run(module.revert(directory, _resource_variables(directory, state, project), old, new))
        except OperatorError as error:
            problem = f"cannot end a removed option of the {old.noun()} {old.name}: {error}"
            raise OperatorError(project.describe(key, problem)) from error
    current = applied.with_resources(project.resources.values())
    if current != record.applied:
        record.applied = current
        save_record(directory, record)


def create_resources(
    directory: ClusterDirectory, state: ClusterState, project: Project, on_wait: Callable[[], None]
) -> None:
    """Creates the resources and runs their init files."""
    resources = project.resources
    if resources:
        asyncio.run(_create_resources(directory, state, project, resources))
    for key, resource in resources.items():
        if isinstance(resource, Database) and resource.init and resource.service in state.services:
            with _seeder(directory, state, project, on_wait) as seeder:
                seeder.initialize(key, resource)


def run_seed_steps(
    directory: ClusterDirectory, state: ClusterState, project: Project, on_wait: Callable[[], None]
) -> None:
    """Runs the init scripts and commands that are left. The resources must exist."""
    has_pending_steps = load_record(directory).seeded is not None
    if has_pending_steps:
        with _seeder(directory, state, project, on_wait) as seeder:
            seeder.run()
    directory.init_marker.unlink(missing_ok=True)


@contextmanager
def _seeder(
    directory: ClusterDirectory, state: ClusterState, project: Project, on_wait: Callable[[], None]
) -> Iterator["_Seeder"]:
    if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:  # Every step would appear to exit with code 0.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with _seed_lock(directory), _scratch_directory() as scratch:
        try:
            yield _Seeder(directory, state, project, on_wait, scratch)
        except (KeyboardInterrupt, SystemExit):
            # A shell does not pass a signal on to its children.
            end_leftovers(f"{_MARKER}={scratch}", [os.getsid(0)], ())
            raise


@contextmanager
def _scratch_directory() -> Iterator[Path]:
    """Yields a temporary directory. A step's background job may still write to it, or another user may own a part."""
    # The path is inserted into scripts, where a space would split it into two arguments.
    needs_quotes = shlex.quote(tempfile.gettempdir()) != tempfile.gettempdir()
    parent = "/tmp" if needs_quotes else None  # noqa: S108
    scratch = tempfile.TemporaryDirectory(prefix="orrery-seed-", dir=parent, ignore_cleanup_errors=True)
    try:
        yield Path(scratch.name)
    finally:
        with suppress(OSError):  # `ignore_cleanup_errors` does not cover the cleanup's own chmod.
            scratch.cleanup()


def _resource_variables(directory: ClusterDirectory, state: ClusterState, project: Project) -> dict[str, str]:
    variables = client_variables_with_secrets(directory, state)
    # A resource belongs to the region in which it is created, so it must be the application's.
    has_region = "AWS_REGION" in project.env or "AWS_DEFAULT_REGION" in project.env
    if has_region:
        region = Environment(directory, state, project, variables, is_for_shell=True).values.get("AWS_REGION")
        if region:
            variables["AWS_REGION"] = region
    return variables


async def _create_resources(
    directory: ClusterDirectory, state: ClusterState, project: Project, resources: Mapping[KeyPath, Resource]
) -> None:
    variables = _resource_variables(directory, state, project)
    for service, entries in groupby(resources.items(), lambda entry: entry[1].service):
        if service not in state.services:
            print_error(f"warning: the cluster has no {service}, so its part of [create] is skipped")
            continue
        async with import_service_module(service, "operations.resources").connect(directory, variables) as create:
            for key, resource in entries:
                try:
                    await create(resource)
                except OperatorError as error:
                    problem = f"cannot create the {resource.noun()} {resource.name}: {error}"
                    raise OperatorError(project.describe(key, problem)) from error


@contextmanager
def _seed_lock(directory: ClusterDirectory) -> Iterator[None]:
    descriptor = os.open(directory.root / "config", os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OperatorError(f"another orrery command is seeding the cluster in {directory.root}") from None
        yield
    finally:
        os.close(descriptor)


class _Seeder:
    def __init__(
        self,
        directory: ClusterDirectory,
        state: ClusterState,
        project: Project,
        on_wait: Callable[[], None],
        scratch: Path,
    ) -> None:
        self._directory = directory
        self._state = state
        self._scratch = scratch
        # Scripts that were written for a container must not depend on a user's `output` or `region`.
        self._environment = command_environment(directory, state, project, scratch, has_profiles=False)
        self._environment[_MARKER] = str(scratch)
        self._project = project
        self._on_wait = on_wait
        self._record = load_record(directory)
        """The cluster's record. Its `seeded` lists the steps that have succeeded, and is None once all have."""
        self._earlier = list(self._record.seeded or ())
        """The steps that succeeded at an earlier start and have not been skipped yet. A command can appear twice."""

    def initialize(self, key: KeyPath, database: Database) -> None:
        """Runs a database's init files. Its service records their progress, together with the data."""
        module = import_service_module(database.service, "operations.resources")
        variables = client_variables_with_secrets(self._directory, self._state)
        others = self._project.resources.values()
        try:
            module.initialize(
                self._directory, database, others, self._environment, variables, self._scratch, self._run_quietly
            )
        except (OperatorError, OSError, ValueError) as error:
            problem = f"cannot initialize the database {database.name}: {error}"
            raise OperatorError(self._project.describe((*key, "init"), problem)) from error

    def run(self) -> None:
        if self._record.seeded is None:
            return
        endpoint = str(aws_endpoint(self._directory, self._state) or "")
        if scripts := copy_init_scripts(self._project, self._scratch):
            environment = localstack_environment(self._environment, endpoint, self._scratch)
            self._run_init_scripts(scripts, environment, self._state.host)
        self._run_commands(self._environment)
        self._record.seeded = None
        save_record(self._directory, self._record)

    def _run_commands(self, environment: Mapping[str, str]) -> None:
        for index, command in enumerate(self._project.commands):
            if problem := self._run_step(command, ["/bin/sh", "-c", command], environment, self._project.path.parent):
                raise OperatorError(self._project.describe(("create", "commands", index), problem))

    def _run_init_scripts(self, scripts: list[InitScript], environment: Mapping[str, str], host: str) -> None:
        """Runs all scripts even if one fails, as LocalStack does."""
        problems = []
        summaries = []
        corrected = correct_scripts(scripts, environment)
        if server := describe_other_server(self._directory, host, AWS_PORT):
            variables = {name: environment[name] for name in self._project.env if name in environment}
            if source := find_localstack_port(scripts, corrected, variables):
                problem = f"{server}, and {source} has that number, so the init scripts could reach that server"
                advice = "stop it, or use $EDGE_PORT in place of the number"
                raise OperatorError(self._project.describe(scripts[0].key, f"init: {problem}; {advice}"))
        for script in scripts:
            name = str(script.original).removeprefix(f"{self._project.path.parent}{os.sep}")
            # As in the container, a script's relative paths are not the project's files.
            command = script_command(script, environment)
            with find_missing_calls(self._directory, self._state) as missing:
                problem = self._run_step(name, command, environment, Path(environment["HOME"]))
            if problem:
                problems.append(self._project.describe(script.key, problem))
            if missing:
                summaries.append(describe_missing_calls(name, missing))
        for summary in summaries:
            print_error(summary)
        if problems:
            raise OperatorError("\n".join(problems))

    def _run_step(self, name: str, command: Sequence[str], environment: Mapping[str, str], directory: Path) -> str:
        """Runs a step unless it has succeeded before. Returns why it failed, or an empty string."""
        if name in self._earlier:
            self._earlier.remove(name)
            return ""
        step = Step(name, command, environment, directory)
        if problem := self._execute(step, _STDERR_DESCRIPTOR):
            return problem
        self._record.seeded = [*(self._record.seeded or ()), name]
        save_record(self._directory, self._record)
        return ""

    def _run_quietly(self, step: Step) -> str:
        """Implements `RunStep`. The error output is printed when the step ends, or its end is returned."""
        name = step.name.removeprefix(f"{self._project.path.parent}{os.sep}")
        with tempfile.TemporaryFile(dir=self._scratch) as errors:
            problem = self._execute(step._replace(name=name), errors.fileno())
            errors.seek(0)
            lines = errors.read().decode(errors="replace").splitlines()
        quoted = lines[-ERROR_LINES_MAX:] if problem else []
        printed = lines[: len(lines) - len(quoted)]
        sys.stderr.writelines(f"{line}\n" for line in printed)
        return "\n".join([problem, *quoted])

    def _execute(self, step: Step, errors: int) -> str:
        """Runs a step with the descriptor `errors` as its standard error. Returns why it failed, or an empty string."""
        name, command, environment, directory = step
        print(f"Running {name}", file=sys.stderr, flush=True)
        try:
            process = subprocess.Popen(
                command,
                env=environment,
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=_STDERR_DESCRIPTOR,
                stderr=errors,
            )
        except OSError as error:
            return f"cannot run {name}: {command[0]}: {error.strerror}"
        except UnicodeEncodeError as error:
            return f"cannot run {name}: it cannot be encoded as {error.encoding}"
        except ValueError:
            return f"cannot run {name}: its shebang line contains a null character"
        code = self._wait(name, process)
        if code > 0:
            return f"`{name}` exited with code {code}"
        if code < 0:
            return f"`{name}` was ended by signal {-code}"
        return ""

    def _wait(self, name: str, process: "subprocess.Popen[bytes]") -> int:
        start_s = time.monotonic()
        next_report_s = PROGRESS_S
        try:
            while True:
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(POLL_S)
                self._on_wait()
                elapsed_s = time.monotonic() - start_s
                if elapsed_s >= next_report_s:
                    print(f"Still running {name} after {elapsed_s:.0f} s", file=sys.stderr, flush=True)
                    next_report_s = elapsed_s + PROGRESS_S
        finally:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_S_MAX)
            process.kill()
            process.wait()
