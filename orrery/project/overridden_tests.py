"""Finds the variables that would make an application's tests use, and delete, the development data.

Most loaders of `.env` files, and PHPUnit, keep a variable that is already set.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import product
from pathlib import Path
from xml.etree import ElementTree as ET

from cluster.deployment.variables import DATABASE_URLS, IMPLIED_PORTS, SCHEME_PATTERN
from orrery.project.env_file import parse_env_file

_DATA_NAME = re.compile(r"(?:DB|DATABASE|BUCKET)(?:_?NAME)?$", re.IGNORECASE)
_DATABASE_URL = re.compile(
    rf"(?:jdbc:)?(?P<scheme>{SCHEME_PATTERN})[\w+]*+://[^/?]*?(?::(?P<port>[0-9]++))?"
    r"(?:/(?P<database>[^?]*+))?(?:\?.*+)?"
)
_SERVER_WORDS = "|".join(word for url in DATABASE_URLS.values() for word in url.variable_words)
_PORT_NAME = re.compile(rf"(?:DB|DATABASE|{_SERVER_WORDS})_?PORT$")
_MODE_NAME = re.compile(r"(?:\w+_)?(?:ENV|ENVIRONMENT)|DJANGO_SETTINGS_MODULE|SPRING_PROFILES_ACTIVE")
"""The variables that select a configuration, such as NODE_ENV. Test runners set them only if they are not set."""
_SCHEMA = re.compile(r"[?&](?:schema|currentSchema)=([^&]*+)")
_TEMPLATE_SUFFIXES = (".example", ".sample", ".template")
_DEFAULT_PORTS = (None, *map(str, IMPLIED_PORTS.values()))
_DEFAULT_DATABASES = {url.scheme_prefix: url.default_database for url in DATABASE_URLS.values()}
_PREFERRED_URLS = (
    # Rails merges the URL over every environment that has no `url` of its own.
    ("DATABASE_URL", "config/database.yml", r"^test:.*+\n(?!(?:(?:[ \t#].*+)?\n)*?[ \t]++url:(?!.*\bDATABASE_URL))"),
    # Laravel prefers the URL to the DB_DATABASE of phpunit.xml.
    ("DATABASE_URL", "config/database.php", r"env\(.DATABASE_URL.\)"),
    ("DB_URL", "config/database.php", r"env\(.DB_URL.\)"),
)
"""The variables that override the tests' database although no file sets them, each with a file and its evidence."""


def find_harmful_variables(root: Path, variables: Mapping[str, str]) -> dict[str, Path | str]:
    """Returns the variables that would override the tests' database, each with the file or choice that it overrides."""
    files = _find_preferred_urls(root, variables) | find_overridden_assignments(root, variables)
    for url in DATABASE_URLS.values():
        if url.variables and url.variables[0] in files:
            file = files[url.variables[0]]
            files = {name: file for name in url.variables if name in variables} | files
    modes = [name for name, value in variables.items() if _MODE_NAME.fullmatch(name) and "test" not in value.lower()]
    return {**dict.fromkeys(modes, "the mode of the test runner"), **files}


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
    default = _DEFAULT_DATABASES[url["scheme"]]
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
