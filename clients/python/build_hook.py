"""Assembles the package from its own files and the modules of Orrery's layers that they import.

The layers are not an installable package, and `cluster` would be a bad name for one. The modules are therefore copied
under `orrery_client._layers`, and imports are rewritten to match. Each `__init__.py` is emptied and its exports are
imported from the modules that define them, so unused modules are not copied.
"""

import ast
import runpy
import shutil
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import grpc_tools
from google.api import http_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorSet, MethodOptions
from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGE = "orrery_client"
LAYERS = ("cluster", "net", "runtime", "structures")
TARGET = f"{PACKAGE}._layers"
GENERATED = "cluster.pb."
"""The package of the modules that protoc generates. `protos.py` replaces them."""


class Hook(BuildHookInterface[Any]):
    """The hatchling build hook that assembles the package for each wheel and source distribution."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Adds the assembled package to the build."""
        package = Path(self.root) / PACKAGE
        if version == "editable":
            raise RuntimeError("editable installs are not supported: run `make setup` in the repository")
        if not (package / "_layers").is_dir():  # A source distribution is already assembled.
            self._folder = TemporaryDirectory()
            package = assemble(Path(self.root).parents[1], package, Path(self._folder.name) / PACKAGE)
        build_data["force_include"][str(package)] = PACKAGE


def assemble(repository: Path, own: Path, target: Path) -> Path:
    """Writes the package to `target` and returns `target`."""
    shutil.copytree(own, target, ignore=shutil.ignore_patterns("__pycache__"))
    layers = target / "_layers"
    layers.mkdir()
    (target / "protos.py").rename(layers / "protos.py")
    modules = Modules(repository)
    for path in {*target.rglob("*.py")} - {layers / "protos.py"}:
        path.write_text(modules.rewritten(path.read_text()))
    protos: set[str] = set()
    written: set[str] = set()
    while missing := modules.wanted - written:
        for module in missing:
            path = layers / f"{module.replace('.', '/')}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            if module.startswith(GENERATED):
                stem = module.removeprefix(GENERATED).removesuffix("_grpc").removesuffix("_pb2")
                kind = "stubs" if module.endswith("_grpc") else "messages"
                proto = f"{stem.replace('.', '/')}.proto"
                protos.add(proto)
                path.write_text(f"from {TARGET}.protos import {kind}\n\nglobals().update({kind}({proto!r}))\n")
            else:
                path.write_text(modules.rewritten(modules.path(module).read_text()))
        written |= missing
    for folder in (layers, *(path for path in layers.rglob("*") if path.is_dir())):
        (folder / "__init__.py").touch()
    (layers / "descriptors.binpb").write_bytes(descriptors(repository / "proto", sorted(protos)))
    return target


class Modules:
    """Locates the layers' modules and rewrites their imports."""

    def __init__(self, repository: Path) -> None:
        self._repository = repository
        self._rewrite_imports = runpy.run_path(str(repository / "tools/import_rewriting.py"))["rewrite_imports"]
        self.wanted: set[str] = set()
        """Modules that the rewritten ones import."""

    def path(self, module: str) -> Path:
        """Returns the file of a module or package."""
        path = self._repository / module.replace(".", "/")
        return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")

    def rewritten(self, source: str) -> str:
        """Returns `source` with imports of the layers rewritten to refer to the copied modules."""
        return str(self._rewrite_imports(source, LAYERS, TARGET, self._find_definition))

    def _find_definition(self, module: str, name: str) -> tuple[str, str]:
        """Returns the module or package that defines `name`, and its name there."""
        submodule = f"{module}.{name}"
        is_generated = module.startswith(GENERATED)
        imports_generated_module = name.endswith(("_pb2", "_pb2_grpc"))
        if imports_generated_module or (not is_generated and self.path(submodule).exists()):
            self.wanted.add(submodule)
            return module, name
        if not is_generated and self.path(module).name == "__init__.py":
            body = ast.parse(self.path(module).read_text()).body
            exports = [statement for statement in body if isinstance(statement, ast.ImportFrom)]
            for statement in exports:
                for alias in statement.names:
                    if (alias.asname or alias.name) == name:
                        return self._find_definition(str(statement.module), alias.name)
            raise ImportError(f"{module} has no {name}")
        self.wanted.add(module)
        return module, name


def descriptors(folder: Path, files: list[str]) -> bytes:
    """Returns a serialized FileDescriptorSet of `files` and their imports, without the HTTP options of methods."""
    well_known = Path(grpc_tools.__file__).parent / "_proto"
    google_api = Path(http_pb2.__file__).parents[2]
    with TemporaryDirectory() as scratch:
        output = Path(scratch) / "set"
        options = [f"-I{directory}" for directory in (folder, well_known, google_api)]
        if protoc.main(["protoc", *options, "--include_imports", f"--descriptor_set_out={output}", *files]):
            raise RuntimeError("protoc failed")
        descriptor_set = FileDescriptorSet.FromString(output.read_bytes())
    needed_files = [file for file in descriptor_set.file if not file.name.startswith("google/api/")]
    for file in needed_files:
        for index, name in reversed(list(enumerate(file.dependency))):
            if name.startswith("google/api/"):
                del file.dependency[index]
        for service in file.service:
            for method in service.method:
                method.options.CopyFrom(MethodOptions())
    return FileDescriptorSet(file=needed_files).SerializeToString()
