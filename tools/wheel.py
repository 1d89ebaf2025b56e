"""Assembles the wheel, which contains one top-level package.

The layers move to `orrery._layers`, and all import statements are rewritten to match: see `wheel_layers.py`.
"""

import runpy
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_IMAGE_FILES = (
    *("deploy/Dockerfile", "deploy/awslocal", "deploy/healthy", "deploy/install-postgres", "pyproject.toml", "LICENSE"),
    *(f"requirements/{name}.lock" for name in ("aws-cli", "extras/postgres", "proto", "runtime")),
)
"""The files that `orrery container --build` needs besides the package."""


class Hook(BuildHookInterface[Any]):
    """The hatchling build hook that assembles the wheel's package."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Includes the package, the layers and their stubs. An editable install finds them in the checkout."""
        if version == "editable":
            return
        root = Path(self.root)
        names = runpy.run_path(str(root / "tools/wheel_layers.py"))
        self._folder = TemporaryDirectory()
        package = Path(self._folder.name) / "orrery"
        layers = package / "_layers"
        ignored = shutil.ignore_patterns("pb", "__pycache__")
        shutil.copytree(root / "orrery", package, ignore=ignored)
        for layer in names["LAYERS"]:
            shutil.copytree(root / layer, layers / layer, ignore=ignored)
        if runpy.run_path(str(root / "tools/proto.py"))["generate"](layers / "cluster/pb", typed=False):
            raise RuntimeError("protoc failed")
        rewrite_imports = runpy.run_path(str(root / "tools/import_rewriting.py"))["rewrite_imports"]
        for path in package.rglob("*.py"):
            path.write_text(rewrite_imports(path.read_text("utf-8"), names["LAYERS"], "orrery._layers"), "utf-8")
        shutil.copy(root / "tools/wheel_layers.py", layers / "__init__.py")
        with (package / "__init__.py").open("a", encoding="utf-8") as file:
            file.write("\nfrom orrery import _layers\n")
        for name in _IMAGE_FILES:
            target = package / "_image" / name
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / name, target)
        build_data["force_include"][str(package)] = "orrery"
