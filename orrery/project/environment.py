"""Decides the environment of a command, or of a shell, that must reach only one cluster. See docs/variables.md.

The sources are read in one pass, and a later one takes precedence: the files that the application loads itself,
`env_file`, the shell, the cluster, and `[env]`.
"""

import os
import zlib
from collections import ChainMap
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.variables import variable_names
from cluster.spec import AWS_ROOT_SERVICE
from orrery.project.aws_cli import write_wrappers
from orrery.project.aws_files import aws_isolation
from orrery.project.env_file import read_env_file
from orrery.project.file import Project
from orrery.project.other_servers import MissingServiceError, OtherServers, with_closed_port
from orrery.project.overridden_tests import find_harmful_variables
from orrery.project.templates import expand, find_references, refers_to
from orrery.supervision.layout import services_with_dependencies
from plugin.client_variables import client_patterns, equivalent_template, select_names, without_redirections
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_FILE
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

MARKER = "_ORRERY_EXPORTED"
"""Lists a checksum of each variable that Orrery has set, so that the next decision does not take it for the user's.
An entry of `[env]` that refers to itself is followed by `=` and the value that it replaced.
"""
SHELL = "the shell"
CLUSTER = "the cluster"
_DOTENV_FILES = (".env", ".env.development", ".env.local", ".env.development.local")
_TEST_DOTENV_FILES = (".env", ".env.local", ".env.test", ".env.testing", ".env.test.local")
"""The files that dotenv libraries load for tests, in ascending order of precedence."""
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy")


class Variable(NamedTuple):
    """The decision about one variable."""

    value: str | None
    """None if the variable is removed."""
    source: str
    reason: str = ""
    """Why the source's value is changed or removed, or empty if it is used as it is."""


class Environment:
    """The changes to the caller's variables. The constructor raises OperatorError."""

    def __init__(
        self,
        directory: ClusterDirectory,
        state: ClusterState,
        project: Project | None,
        cluster: Mapping[str, str],
        *,
        is_for_shell: bool = False,
    ) -> None:
        """`cluster` has the cluster's variables. A shell loses a variable that would keep a command from starting."""
        self.changes: dict[str, Variable] = {}
        self.withheld: list[str] = []
        """The variables that a shell does not get, because they would override the database of the tests."""
        self._project = project or Project(Path(PROJECT_FILE), "")
        self._cluster = cluster
        self._is_for_shell = is_for_shell
        self._servers = OtherServers(directory, state, project)
        services = {*state.services, *(self._project.services or ())}
        if "AWS_CONFIG_FILE" in cluster:  # The command must not reach a real account, even without an AWS API.
            services.add(AWS_ROOT_SERVICE)
        self.patterns = client_patterns(services)
        """The variables with which the clients of these services select a server."""

        shell = self._read_shell()
        files = _read_dotenv_files(self._project, _TEST_DOTENV_FILES if state.is_temporary else _DOTENV_FILES)
        self._apply_inherited(files, shell)
        for name, value in cluster.items():
            if name not in self._project.unset:
                self.changes[name] = Variable(value, CLUSTER)
        originals = self._apply_entries(shell)
        if is_for_shell and not state.is_temporary:
            self._withhold_harmful(files)
        self._mark(originals)

    @property
    def values(self) -> dict[str, str]:
        """The variables that are set."""
        return {name: variable.value for name, variable in self.changes.items() if variable.value is not None}

    @property
    def removed(self) -> list[str]:
        return [name for name, variable in self.changes.items() if variable.value is None]

    def _read_shell(self) -> dict[str, str]:
        """Returns the user's own variables, and removes those of an earlier decision and those in `unset`."""
        shell = _own_shell_variables()
        for name, value in os.environ.items():
            if name in self._project.unset:
                shell.pop(name, None)
                self.changes[name] = Variable(None, SHELL, "`unset` lists it")
            elif shell.get(name) != value:
                self.changes[name] = Variable(shell.get(name), SHELL, "Orrery exported it earlier")
        return shell

    def _apply_inherited(self, files: Mapping[str, Variable], shell: Mapping[str, str]) -> None:
        """Leads the variables of the files and the shell to this cluster."""
        project = self._project
        loaded = {name: Variable(value, "`env_file`") for name, value in project.loaded.items()}
        loaded = {name: variable for name, variable in loaded.items() if name not in project.unset}
        inherited = {**files, **loaded, **{name: Variable(value, SHELL) for name, value in shell.items()}}
        values = {name: variable.value or "" for name, variable in inherited.items()}
        values |= self._preview_entries()
        well_known = select_names(inherited, self.patterns)
        for name, variable in inherited.items():
            is_from_cluster = name in self._cluster and name not in project.unset
            if is_from_cluster or name in project.env:
                continue
            decided = self._redirect(name, variable, values)
            if name in well_known and not self._servers.names_own_address(decided.value or ""):
                equivalent = _find_equivalent(name, self._cluster)
                if equivalent is not None or name in shell or name in loaded:
                    decided = Variable(equivalent, variable.source, "it selects another server or account")
                port_name = name.removesuffix("_HOST") + "_PORT"
                port = _find_equivalent(port_name, self._cluster)
                if name.endswith("_HOST") and port:
                    self.changes[port_name] = Variable(port, CLUSTER, f"it belongs to {name}")
            is_exported = name in loaded and name not in shell
            if decided.value != variable.value or is_exported:
                self.changes[name] = decided

    def _preview_entries(self) -> dict[str, str]:
        """Returns `[env]`, expanded where the cluster's variables suffice. A port's host may be one of the entries."""
        previews = dict(self._project.env)
        for name, template in self._project.env.items():
            with suppress(KeyError, ValueError):
                previews[name] = expand(template, self._cluster)
        return previews

    def _apply_entries(self, shell: Mapping[str, str]) -> dict[str, str]:
        """Expands `[env]`. Returns the shell's value of each entry that refers to itself."""
        project = self._project
        readable = _readable_variables(project, shell)
        previews = self._preview_entries()
        expanded: dict[str, str] = {}
        for name, template in project.env.items():
            try:
                value = expand(template, ChainMap(expanded, dict(self._cluster), readable, project.variables))
                os.fsencode(value)  # The locale's encoding may lack a character.
            except KeyError as error:
                reason = f"{error.args[0]} is not set"
                warn_once(project.describe(("env", name), f"{name} is omitted, because {reason}"))
                self.changes[name] = Variable(None, "[env]", reason)
                readable.pop(name, None)
                continue
            except ValueError as error:
                raise project.error(("env", name), f"{name}: {error}") from error
            self.changes[name] = self._redirect(name, Variable(value, "[env]"), previews | expanded)
            expanded[name] = self.changes[name].value or ""
        if region := expanded.get("AWS_REGION") or expanded.get("AWS_DEFAULT_REGION"):
            for name in {"AWS_REGION", "AWS_DEFAULT_REGION"} - expanded.keys():  # Some SDKs read only one of the two.
                self.changes[name] = Variable(region, "[env]")
        return {name: readable[name] for name in expanded if name in readable}

    def _redirect(self, name: str, variable: Variable, variables: Mapping[str, str]) -> Variable:
        """Returns a variable with this cluster's addresses in place of those of other servers."""
        try:
            value = self._servers.rewrite(name, variable.value or "", variables)
        except MissingServiceError as error:
            problem = f"{name} from {variable.source} {error}"
            if not self._is_for_shell:
                raise OperatorError(problem, code=2) from error
            warn_once(problem)
            return Variable(None, variable.source, "it names another server")
        if value == variable.value:
            return variable
        return Variable(value, variable.source, "it named another server")

    def _withhold_harmful(self, files: Mapping[str, Variable]) -> None:
        """Removes the variables with which tests that are started from the shell would use the development data."""
        for name, file in find_harmful_variables(self._project.path.parent, self.values).items():
            exported = self.changes[name]
            self.changes[name] = Variable(None, exported.source, f"it would override {file}")
            self.withheld.append(name)
            if name in files and self._redirect(name, files[name], {}) != files[name]:
                # No value suits both the application and its tests, and without one they would reach the other server.
                problem = f"{name} in {files[name].source} names another server, and this cluster's overrides {file}"
                warn_once(f"{problem}, so it gets a closed port; write this cluster's port into both files")
                self.changes[name] = Variable(with_closed_port(exported.value or ""), exported.source, problem)

    def _mark(self, originals: Mapping[str, str]) -> None:
        entries = []
        for name, variable in self.changes.items():
            if variable.value is None or variable.source == SHELL:
                continue
            entry = _checksum(name, variable.value)
            if name in originals:
                entry += "=" + quote(os.fsencode(originals[name]), safe="")
            entries.append(entry)
        self.changes[MARKER] = Variable(",".join(entries), "Orrery")


def _own_shell_variables() -> dict[str, str]:
    """Returns the caller's variables as they were before Orrery set any."""
    originals = {}
    for entry in os.environ.get(MARKER, "").split(","):
        checksum, equals, original = entry.partition("=")
        originals[checksum] = unquote(original, errors="surrogateescape") if equals else None
    variables = {}
    for name, value in os.environ.items():
        own = originals.get(_checksum(name, value), value)
        if own is not None:
            variables[name] = own
    return variables


def _checksum(name: str, value: str) -> str:
    return f"{zlib.crc32(os.fsencode(f'{name}={value}')):x}"


def _read_dotenv_files(project: Project, names: Sequence[str]) -> dict[str, Variable]:
    """Returns the variables that the application may load itself. The files may have another program's syntax."""
    variables: dict[str, Variable] = {}
    for name in names:
        path = project.path.parent / name
        if os.path.isfile(path):  # noqa: PTH113 - it never raises
            with suppress(OSError, ValueError):
                assignments = read_env_file(path, os.environ, [], [])
                variables |= {key: Variable(value, name) for key, value in assignments.items()}
    return variables


def _readable_variables(project: Project, shell: Mapping[str, str]) -> dict[str, str]:
    """Returns the shell's variables that `[env]` can read. Only an entry that refers to itself reads its own name."""
    replaced = {name for name, template in project.env.items() if not refers_to(template, name)}
    harmless = without_redirections(shell, project.services or ())
    return {name: value for name, value in harmless.items() if name not in replaced}


@cache
def warn_once(problem: str) -> None:
    """Prints a warning, unless this process has already printed it."""
    print_error(f"warning: {problem}")


def require_defined_variables(project: Project, selected_services: Sequence[str] = ()) -> None:
    """Raises OperatorError if `[env]` needs a variable that neither a service nor the caller defines."""
    services = services_with_dependencies([*(project.services or default_services()), *selected_services])
    readable = _readable_variables(project, _own_shell_variables())
    known = {*variable_names(services), *readable, *project.variables}
    for name, template in project.env.items():
        for needed in find_references(template):
            if needed not in known:
                advice = _advise_on_missing_variable(project, name, needed)
                raise project.error(("env", name), f"{name} needs {needed}, which is not set; {advice}")
        known.add(name)


def _advise_on_missing_variable(project: Project, name: str, needed: str) -> str:
    if needed != name and needed in project.env:
        return f"move {needed} before it"
    for service in SERVICES:
        if needed in variable_names([service]):
            return f"add {service} to `services`"
    return f"set it in your shell or in a file of `env_file`, or write ${{{needed}:-default}} for a default"


def command_environment(
    directory: ClusterDirectory, state: ClusterState, project: Project | None, scratch: Path, *, has_profiles: bool
) -> dict[str, str]:
    """Returns the whole environment for a command that must reach only this cluster, with files in `scratch`.

    With `has_profiles`, the command has the harmless settings of the user's AWS profiles.
    """
    cluster_variables = client_variables_with_secrets(directory, state)
    cluster_variables |= aws_isolation(scratch, cluster_variables if has_profiles else {})
    decided = Environment(directory, state, project, cluster_variables)
    removed = decided.removed
    environment = {name: value for name, value in os.environ.items() if name not in removed}
    if any(name.lower() in _PROXY_VARIABLES for name in environment):
        no_proxy = environment.get("no_proxy") or environment.get("NO_PROXY")
        if no_proxy != "*":
            names = project.hosts if project and state.container_ports else ()
            hosts = filter(None, (no_proxy, "localhost", "127.0.0.1", state.host, *names))
            no_proxy = ",".join(dict.fromkeys(hosts))
        environment["no_proxy"] = no_proxy
        environment["NO_PROXY"] = no_proxy
    environment |= decided.values | {"ORRERY_DATA_DIR": str(directory.root)}
    _disable_daemons(environment)
    if "AWS_ENDPOINT_URL" in cluster_variables:
        environment["PATH"] = write_wrappers(
            scratch / "bin", cluster_variables["AWS_ENDPOINT_URL"], environment, overrides=False
        )
    return environment


def _disable_daemons(environment: dict[str, str]) -> None:
    """Keeps Gradle and Rails from passing the command to a daemon, which has an earlier network and environment."""
    environment["DISABLE_SPRING"] = "1"
    gradle_options = environment.get("GRADLE_OPTS", "")
    environment["GRADLE_OPTS"] = f"{gradle_options} -Dorg.gradle.daemon=false".lstrip()


def _find_equivalent(name: str, cluster: Mapping[str, str]) -> str | None:
    """Returns the cluster's value for a related variable, or None if it has none."""
    template = equivalent_template(name)
    if template is None:
        return None
    try:
        return expand(template, cluster)
    except KeyError:
        return None
