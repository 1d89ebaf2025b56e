"""Finds the variables that would make an application's tests use, and delete, the development data.

Most loaders of `.env` files, and PHPUnit, keep a variable that is already set.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import product
from pathlib import Path
from xml.etree import ElementTree as ET

from orrery.project.env_file import parse_env_file
from orrery.project.file import Project
from plugin.local.discovery import PROJECT_FILE
from runtime.terminal import print_error
from runtime.toml_writer import to_toml_line

DATABASE_VARIABLES = ("DATABASE_URL", "DATABASE_REPLICA_URL", "JDBC_DATABASE_URL", "PGDATABASE")
"""The cluster's variables that name a database of PostgreSQL, and not only a server."""

_DATA_NAME = re.compile(r"(?:DB|DATABASE|BUCKET)(?:_?NAME)?$", re.IGNORECASE)
_DATABASE_URL = re.compile(
    r"(?:jdbc:)?(?P<scheme>postg|redis)[\w+]*+://[^/?]*?(?::(?P<port>[0-9]++))?(?:/(?P<database>[^?]*+))?(?:\?.*+)?"
)
_PORT_NAME = re.compile(r"(?:DB|DATABASE|PG|POSTGRES|REDIS)_?PORT$")
_SCHEMA = re.compile(r"[?&](?:schema|currentSchema)=([^&]*+)")
_TEMPLATE_SUFFIXES = (".example", ".sample", ".template")
_DEFAULT_PORTS = (None, "5432", "6379")
_PREFERRED_URLS = (
    # Rails merges the URL over every environment that has no `url` of its own.
    ("DATABASE_URL", "config/database.yml", r"^test:.*+\n(?!(?:(?:[ \t#].*+)?\n)*?[ \t]++url:(?!.*\bDATABASE_URL))"),
    # Laravel prefers the URL to the DB_DATABASE of phpunit.xml.
    ("DATABASE_URL", "config/database.php", r"env\(.DATABASE_URL.\)"),
    ("DB_URL", "config/database.php", r"env\(.DB_URL.\)"),
)
"""The variables that override the tests' database although no file sets them, each with a file and its evidence."""


def warn_about_overridden_tests(project: Project | None, variables: Mapping[str, str]) -> None:
    """Prints a warning if the application's `variables` override the database of its tests.

    A temporary cluster needs no warning, because it has no development data.
    """
    if problem := describe_overrides(project or Project(Path(PROJECT_FILE), ""), variables):
        print_error(f"warning: {problem}")


def describe_overrides(project: Project, variables: Mapping[str, str]) -> str:
    """Returns the danger and its remedy, or an empty string if `variables` do not override the tests' database."""
    root = project.path.parent
    files = _find_preferred_urls(root, variables) | find_overridden_assignments(root, variables)
    if not files:
        return ""
    unset = [*project.unset, *files]
    if "DATABASE_URL" in files:
        unset += [name for name in DATABASE_VARIABLES if name not in project.env]
    unset_line = to_toml_line("unset", list(dict.fromkeys(unset)))
    remedy = f"write `{unset_line}` at the top of {project.path}"
    entries = [name for name in files if name in project.env]
    if entries:
        remedy += f", and remove {', '.join(entries)} from [env]"
    causes = " and ".join(f"{name} overrides {file}" for name, file in files.items())
    return f"{causes}, so development and tests share one database, and the tests can delete its data; {remedy}"


def find_overridden_assignments(root: Path, variables: Mapping[str, str]) -> dict[str, Path]:
    """Returns the variables with which a file of the tests selects other data, each with the file's relative path."""
    file_by_variable: dict[str, Path] = {}
    for file, assignments in _read_test_assignments(root, variables):
        for name, value in assignments.items():
            if name in variables and _selects_other_data(name, variables[name], value):
                file_by_variable.setdefault(name, file)
    return file_by_variable


def _selects_other_data(name: str, exported: str, for_tests: str) -> bool:
    """Returns whether the tests' value selects other data than the exported one.

    It ignores hosts and logins, which the cluster's values are meant to replace.
    """
    if not for_tests:
        return False
    if _PORT_NAME.search(name):
        return for_tests not in (exported, *_DEFAULT_PORTS)
    url = _DATABASE_URL.fullmatch(exported)
    if url is None:
        return bool(_DATA_NAME.search(name)) and for_tests != exported
    test_url = _DATABASE_URL.fullmatch(for_tests)
    if test_url is None:
        return True
    has_own_server = test_url["port"] not in (url["port"], *_DEFAULT_PORTS)
    return has_own_server or _database_of(test_url) != _database_of(url)


def _database_of(url: re.Match[str]) -> tuple[str, str]:
    """Returns the database and the schema that a URL selects."""
    default = "0" if url["scheme"] == "redis" else ""
    schema = _SCHEMA.search(url.string)
    return url["database"] or default, schema[1] if schema else "public"


def _read_test_assignments(root: Path, variables: Mapping[str, str]) -> Iterator[tuple[Path, dict[str, str]]]:
    for file, text in _read_files(root, ".env*test*", "*test*.env"):
        yield file, parse_env_file(text, variables)
    for file, text in _read_files(root, "phpunit*.xml*"):
        with suppress(ET.ParseError):
            elements = ET.fromstring(text).iterfind("php/env")  # noqa: S314 - the file belongs to the project
            yield file, {element.get("name", ""): element.get("value", "") for element in elements}


def _find_preferred_urls(root: Path, variables: Mapping[str, str]) -> dict[str, Path]:
    file_by_variable: dict[str, Path] = {}
    for name, pattern, evidence in _PREFERRED_URLS:
        url = _DATABASE_URL.fullmatch(variables.get(name, ""))
        if url is None or not url["database"]:
            continue
        for file, text in _read_files(root, pattern):
            if re.search(evidence, text, re.MULTILINE):
                file_by_variable.setdefault(name, file)
    return file_by_variable


def _read_files(root: Path, *patterns: str) -> Iterator[tuple[Path, str]]:
    """Yields the relative path and text of each file in `root`, or in a directory such as `backend` or `apps/web`."""
    for pattern, directory in product(patterns, ("", "*/", "apps/*/")):
        with suppress(OSError):
            for path in sorted(root.glob(directory + pattern)):
                if path.is_file() and path.suffix not in _TEMPLATE_SUFFIXES:
                    yield path.relative_to(root), path.read_text("utf-8-sig", "replace")
