"""Keeps secrets out of the project file, which is committed. It refers to their variables instead."""

import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from orrery.init.draft import REGION_VARIABLES, Plan, ProjectDraft, has_reference
from orrery.init.images import database_of
from orrery.init.origins import find_password_origins, find_variable_origins
from orrery.project.env_file import DOTENV, read_dotenv, read_env_file
from orrery.project.templates import is_variable_name
from plugin.images.applications import LOCAL_HOST, has_address
from plugin.images.container import ComposeProject, Container, Variable
from plugin.images.replacement import Replacement, Task, reference
from plugin.value_files import ValueFileError, read_value_file

SECRET_NAME = re.compile("KEY|SECRET|TOKEN|PASS|PWD|PW$|CREDENTIAL|AUTH", re.IGNORECASE)
_EMBEDDED_SECRET = re.compile(r"(?<=:)([^:/@]++)(?=@)|(?:password|pwd|secret|token|key)=([^&,;\s]++)", re.IGNORECASE)
VARIABLE_MARKER = re.compile(r"<compose variable (\w++)>")
"""Matches the text in whose place the override has a variable of compose."""
_MARKER = re.compile("<password of server |<compose variable ")
_PRIVATE_FILES = (DOTENV, "orrery.toml", "compose.orrery.yml", ".orrery/**")
"""The files that do not make a password public, even if Git does not ignore them."""
_TOKEN_CHARACTERS_MIN = 10
"""A shorter private value in an address is usually a port, a host or a database."""
_USER_WITHOUT_PASSWORD = re.compile(r"^[\w+:.-]++//([^:@]++)@")


def protect_secrets(plan: Plan, project: ComposeProject, environment: Mapping[str, str] | None) -> None:
    """Replaces the secrets in `plan.total` with references that resolve in `environment`.

    Without `environment`, a private password becomes its `password_marker`. A variable with another secret is omitted.
    """
    finder = _ReferenceFinder(project, plan.total, environment)
    texts: dict[str, str] = {}  # The text for the password of each server.
    for name, part in plan.replaced.items():
        for password in part.passwords:
            container = project.containers[name]
            text = finder.find(find_password_origins(project, container, password))
            if not text and environment is not None:
                text = _use_password_file(plan.total, container, part)
            if not text and not is_committed(project, password):
                text = password_marker(name) if environment is None else _ask_for_variable(plan.total, name, part)
            texts[name] = text or password
            plan.total.replace_password(part, texts[name])
    for name in list(plan.total.environment):
        _protect_variable(plan, project, name, finder, texts)


def is_committed(project: ComposeProject, password: str) -> bool:
    """Returns whether a password is in a compose file, or in another file here that Git does not ignore."""
    if project.is_public(password):
        return True
    if not password.isprintable():
        return False
    command = ["git", "grep", "--no-index", "--exclude-standard", "--quiet", "--word-regexp", "--fixed-strings", "-f-"]
    command += ["--", ".", *(f":(exclude,glob)**/{pattern}" for pattern in _PRIVATE_FILES)]
    try:
        return subprocess.run(command, input=password.encode(), capture_output=True, check=False).returncode == 0
    except OSError:
        return False


def password_marker(server: str) -> str:
    """Returns the text in whose place the override has a compose variable with a server's password."""
    return f"<password of server {server.encode().hex()}>"


def password_variable(server: str) -> str:
    """Returns the variable in which the user must provide a password that has no variable yet."""
    word = re.sub("[^A-Z0-9]", "_", server.upper())
    return f"PASSWORD_OF_{word}"


def _use_password_file(total: ProjectDraft, container: Container, part: Replacement) -> str:
    """Refers to the file from which a database reads its password. Returns the text for clients, or an empty string."""
    database = database_of(part)
    if database is None:
        return ""
    password = part.settings.get(database.password_setting)
    for name, target in container.environment.items():
        file = container.find_file(target) if name.endswith("_FILE") else None
        if file is None:
            continue
        with suppress(ValueFileError):
            if read_value_file(name, str(file), as_list=False) == password:
                del total.settings[database.password_setting]
                total.settings[f"{database.password_setting}_file"] = os.path.relpath(file)
                return reference(database.password_variable)
    return ""


def _ask_for_variable(total: ProjectDraft, server: str, part: Replacement) -> str:
    """Returns a reference to a new variable for a server's password, and adds the task to set it."""
    total.reads_variables = True
    variable = password_variable(server)
    part.notes.append(Task(f"its password is private, so it is not copied; set {variable} to it in {DOTENV}"))
    return reference(variable)


def _protect_variable(
    plan: Plan, project: ComposeProject, name: str, finder: "_ReferenceFinder", texts: Mapping[str, str]
) -> None:
    total = plan.total
    value = total.environment[name]
    container = plan.origins[name]
    is_for_scripts = container.name in plan.replaced
    if is_for_scripts:
        origins = find_variable_origins(project, container, name, value)
        if text := finder.find(origins) or finder.find_marker(origins):
            total.environment[name] = text
            return
    for start, end in reversed(list(_find_secrets(name, value))):
        secret = value[start:end]
        separator = value[:start][-1:]
        text = finder.find(find_variable_origins(project, container, name, secret, separator))
        if not text:
            text = texts.get(_find_server(plan, project, name, secret), "")
        if text:
            value = value[:start] + text + value[end:]
        elif not has_reference(secret) and not project.is_public(secret):
            _omit_variable(total, name)
            return
    if (user := _USER_WITHOUT_PASSWORD.match(value)) and not project.is_public(user[1]):  # It may be a token.
        text = finder.find(find_variable_origins(project, container, name, user[1], "//"))
        value = value[: user.start(1)] + (text or user[1]) + value[user.end(1) :]
    for variable in dict.fromkeys(container.variables):  # Any part of an address, such as its path, can be a token.
        may_be_token = len(variable.value) >= _TOKEN_CHARACTERS_MIN and name not in REGION_VARIABLES
        if not may_be_token or variable.value not in value:
            continue
        origins = find_variable_origins(project, container, name, variable.value)
        if not origins or is_committed(project, variable.value):
            continue
        text = finder.find(origins) or finder.find_marker(origins)
        if not text:
            _omit_variable(total, name)
            return
        value = value.replace(variable.value, text)
    total.environment[name] = value
    doubtful = [value] if is_for_scripts else _USER_WITHOUT_PASSWORD.findall(value)
    literal = [text for text in doubtful if not has_reference(text) and not _MARKER.search(text)]
    if name not in REGION_VARIABLES and not all(is_committed(project, text) for text in literal):
        _omit_variable(total, name)


def _omit_variable(total: ProjectDraft, name: str) -> None:
    del total.environment[name]
    problem = f"{name} is not copied, because it may contain a secret that is not in the compose file"
    total.notes.append(Task(f"{problem}; set it in [env], with ${{NAME}} for the secret"))


def _find_server(plan: Plan, project: ComposeProject, name: str, password: str) -> str:
    """Returns a server that has a password, preferably the one that the variable names, or an empty string."""
    value = plan.origins[name].environment.get(name, "")
    servers = [server for server, part in plan.replaced.items() if password in part.passwords]
    addressed = [server for server in servers if has_address(name, value, project.containers[server])]
    return next(iter(addressed or servers), "")


def _find_secrets(name: str, value: str) -> Iterator[tuple[int, int]]:
    """Yields the start and end of each possible secret in a variable's value."""
    is_address = LOCAL_HOST in value or has_reference(value)
    if SECRET_NAME.search(name) and not is_address:
        yield 0, len(value)
        return
    for match in _EMBEDDED_SECRET.finditer(value):
        yield match.span(1 if match[1] else 2)


class _ReferenceFinder:
    """Chooses a reference to a variable, and adds its file to `env_files` if the project file needs that."""

    def __init__(self, project: ComposeProject, total: ProjectDraft, environment: Mapping[str, str] | None) -> None:
        self._project = project
        self._total = total
        self._environment = environment

    def find(self, origins: list[Variable]) -> str:
        """Returns a reference to the first of the variables that the project file can read, or an empty string."""
        if self._environment is None:
            return ""
        for variable in origins:
            if not variable.value or not is_variable_name(variable.name):
                continue
            if self._make_available(variable, self._environment):
                self._total.reads_variables = True
                return reference(f"{variable.name}:-{variable.default}" if variable.default else variable.name)
        return ""

    def find_marker(self, origins: list[Variable]) -> str:
        """Returns the override's `VARIABLE_MARKER` for the first of the variables that compose can insert, if any."""
        if self._environment is not None:
            return ""
        for variable in origins:
            is_interpolated = self._project.variables.get(variable.name) == variable.value
            needs_escapes = not variable.value.isprintable() or re.search(r'["\\$]', variable.value)
            if is_interpolated and not needs_escapes and not self._project.is_public(variable.value):
                return f"<compose variable {variable.name}>"
        return ""

    def _make_available(self, variable: Variable, environment: Mapping[str, str]) -> bool:
        """Returns whether the project file's reference to a variable has the same value as in the container."""
        file = variable.file or self._project.paths[0].parent / DOTENV
        choices = [self._total.env_files]
        if file not in self._project.invalid_env_files:
            choices.append([file, *self._total.env_files])
        for files in choices:
            value = _resolve(files, environment).get(variable.name) or variable.default
            if value == variable.value:
                self._total.env_files = files
                return True
        return False


def _resolve(env_files: list[Path], environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that a project file in the working directory can read."""
    variables = read_dotenv(Path(), environment, [])
    for file in filter(os.path.isfile, env_files):
        with suppress(OSError, ValueError):
            variables |= read_env_file(file, variables | dict(environment), [], [])
    return variables | dict(environment)
