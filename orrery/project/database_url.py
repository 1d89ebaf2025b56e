"""Finds the projects in which DATABASE_URL would make the tests use, and delete, the development data."""

import re
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from orrery.project.file import Project
from runtime.terminal import print_error
from runtime.toml_writer import to_toml_line

DATABASE_VARIABLES = ("DATABASE_URL", "DATABASE_REPLICA_URL", "JDBC_DATABASE_URL", "PGDATABASE")
"""The cluster's variables that name a database, and not only a server."""

_OVERRIDDEN_FILES = {
    # Rails merges the URL over every environment that has no `url` of its own.
    "config/database.yml": r"^test:.*+\n(?!(?:(?:[ \t#].*+)?\n)*?[ \t]++url:(?!.*\bDATABASE_URL))",
    # Laravel prefers the URL to the DB_DATABASE of phpunit.xml.
    "config/database.php": r"env\(.DATABASE_URL.\)",
    # Most loaders keep a variable that is already set.
    **dict.fromkeys((".env*test*", "*test*.env"), r"^[ \t]*+(?:export[ \t]++)?DATABASE_URL[ \t]*+=.*+"),
}
"""The files that choose the database of the tests, and the text that shows that the variable overrides them."""
_URL_WITHOUT_DATABASE = re.compile(r"[^/]*+//[^/?]*+/?(?:\?.*+)?")


def warn_about_database_url(project: Project, services: Collection[str]) -> None:
    """Prints a warning if the application gets a DATABASE_URL that overrides the database of its tests."""
    url = project.env.get("DATABASE_URL")
    if "postgres" not in services or (url is None and "DATABASE_URL" in project.unset):
        return
    if problem := describe_override(project.path.parent, url):
        key = ("services",) if url is None else ("env", "DATABASE_URL")
        print_error(f"warning: {project.describe(key, problem)}")


def describe_override(root: Path, url: str | None) -> str:
    """Returns the danger and its remedy, or an empty string. `url` is the value in `[env]`, or None for Orrery's."""
    if url is not None and (not url or _URL_WITHOUT_DATABASE.fullmatch(url)):
        return ""
    file = _find_overridden_file(root, url)
    if file is None:
        return ""
    remedy = f"add `{to_toml_line('unset', list(DATABASE_VARIABLES))}` at the top of orrery.toml"
    if url is not None:
        remedy = "remove it from [env] and list it in `unset`"
    return (
        f"DATABASE_URL overrides {file.relative_to(root)}, so development and tests share one database, "
        f"and the tests can delete its data; {remedy}"
    )


def _find_overridden_file(root: Path, url: str | None) -> Path | None:
    """Searches the project's directory and its subdirectories, such as `backend`."""
    for pattern, evidence in _OVERRIDDEN_FILES.items():
        with suppress(OSError):
            for path in filter(Path.is_file, [*root.glob(pattern), *root.glob(f"*/{pattern}")]):
                found = re.search(evidence, path.read_text("utf-8-sig", "replace"), re.MULTILINE)
                if found and not (url and url in found[0]):  # `[env]` may repeat the URL of the tests.
                    return path
    return None
