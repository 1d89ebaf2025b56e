"""Generates typed Python stubs from `proto/` into `cluster/pb/`, and the descriptors for the API documentation.

A `.proto` file imports others by their path under `proto/`, as the compilers for other languages expect. protoc turns
that path into a Python import, so `orrery/kv/v1` would resolve to the package `orrery`, which is the CLI. The generated
imports are therefore rewritten to `cluster.pb`.

The stubs also refuse to load with a protobuf or grpcio that is older than their generator. They use no newer feature
than the lowest versions in pyproject.toml have, which `make installed` verifies, so these checks are removed.
"""

import re
import shutil
import sys
from pathlib import Path

import grpc_tools
from google.api import http_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "proto"
TARGET = ROOT / "cluster" / "pb"

IMPORT = re.compile(r"^(from|import) (etcd|orrery)(\.[\w.]+)", re.MULTILINE)
"""Import statements of generated files that name a package under proto/."""
REFERENCE = re.compile(r"(?<![\w.\"'/])(etcd|orrery)((?:\.\w+)+_pb2)")
"""Dotted uses of those packages inside typed stubs."""
VERSION_CHECKS = (
    ("from google.protobuf import runtime_version ", "\n"),
    ("_runtime_version.ValidateProtobufRuntimeVersion(", "\n)\n"),
    ("GRPC_GENERATED_VERSION = ", "\n    )\n"),
)
"""The start and the end of the generated statements that compare a library's version with that of the generator."""
DESCRIPTORS = '''"""The files of `proto/` that give methods HTTP paths, with their comments and all that they import."""

FILES = {!r}
"""A serialized google.protobuf.FileDescriptorSet."""
'''


def generate(target: Path, *, typed: bool = True) -> int:
    """Regenerates all stubs, including mypy stubs if `typed` is set. Returns protoc's exit code."""
    files = sorted(str(path.relative_to(SOURCE)) for path in SOURCE.rglob("*.proto"))
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    well_known = Path(grpc_tools.__file__).parent / "_proto"
    # googleapis-common-protos installs google/api/annotations.proto next to its generated module.
    google_api = Path(http_pb2.__file__).parent.parent.parent
    folders = [f"-I{folder}" for folder in (SOURCE, well_known, google_api)]
    outputs = [f"--python_out={target}", f"--grpc_python_out={target}"]
    if typed:
        for plugin in ("mypy", "mypy_grpc"):
            program = Path(sys.executable).with_name(f"protoc-gen-{plugin}")
            outputs += [f"--plugin=protoc-gen-{plugin}={program}", f"--{plugin}_out=quiet:{target}"]
    code = protoc.main(["protoc", *folders, *outputs, *files])
    if code != 0:
        return int(code)
    for path in [*target.rglob("*.py"), *target.rglob("*.pyi")]:
        text = IMPORT.sub(r"\1 cluster.pb.\2\3", _remove_version_checks(path.read_text()))
        if path.suffix == ".pyi":
            text = REFERENCE.sub(r"cluster.pb.\1\2", text)
        path.write_text(text)
    descriptors = target / "descriptors.py"
    documented = [
        name for name in files if "(google.api.http)" in (SOURCE / name).read_text() and "rpctest" not in name
    ]
    output = f"--descriptor_set_out={descriptors}"
    code = protoc.main(["protoc", *folders, "--include_imports", "--include_source_info", output, *documented])
    if code != 0:
        return int(code)
    found = FileDescriptorSet.FromString(descriptors.read_bytes())
    for file in found.file:
        _strip_source_positions(file)
    descriptors.write_text(DESCRIPTORS.format(found.SerializeToString()))
    for folder in [target, *(path for path in target.rglob("*") if path.is_dir())]:
        (folder / "__init__.py").touch()
    return 0


def _remove_version_checks(source: str) -> str:
    for start, end in VERSION_CHECKS:
        before, _, rest = source.partition(start)
        _, found, after = rest.partition(end)
        if found:
            source = before + after
    return source


def _strip_source_positions(file: FileDescriptorProto) -> None:
    """Keeps only the leading comments of the source info. Source positions make up most of its size."""
    locations = [location for location in file.source_code_info.location if location.leading_comments]
    if not file.name.startswith(("etcd/", "orrery/")):
        locations = []
    del file.source_code_info.location[:]
    for location in locations:
        file.source_code_info.location.add(path=location.path, leading_comments=location.leading_comments)


if __name__ == "__main__":
    sys.exit(generate(TARGET))
