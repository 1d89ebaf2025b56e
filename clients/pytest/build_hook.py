"""Assembles the package from its `__init__.py` and the modules of `orrery.testing` that run in the test process."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGE = "pytest_orrery"
SHARED_FILES = (
    "cluster.py",
    "command.py",
    "connections.py",
    "django_classes.py",
    "fault.py",
    "mail.py",
    "namespaces.py",
    "plugin.py",
    "private_network.py",
    "project_sockets.py",
    "session_fixtures.py",
)


class Hook(BuildHookInterface):  # type: ignore[type-arg]  # The number of type parameters depends on the version.
    """The hatchling build hook that assembles the package for each wheel and source distribution."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Adds the assembled package to the build."""
        if version == "editable":
            raise RuntimeError("editable installs are not supported: install this package without --editable")
        package = Path(self.root) / PACKAGE
        if not (package / SHARED_FILES[0]).exists():  # A source distribution is already assembled.
            shared = Path(self.root).parents[1] / "orrery/testing"
            sources = [package / "__init__.py", *(shared / name for name in SHARED_FILES)]
            self._folder = TemporaryDirectory()
            package = Path(self._folder.name)
            for source in sources:
                text = source.read_text("utf-8").replace("from orrery.testing.", f"from {PACKAGE}.")
                (package / source.name).write_text(text, "utf-8")
            (package / "py.typed").touch()
        build_data["force_include"][str(package)] = PACKAGE
