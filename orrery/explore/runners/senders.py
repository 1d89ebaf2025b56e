"""Distinguishes the requests that a Node or Go test sends itself, to arrange or check a state, from the application's.

If `_ORRERY_EXPLORE_SENDERS` names a file, `preload/senders.cjs` and `preload/senders.go` append a `Write` to it, as a
line of JSON, before each write to a socket.
"""

import json
import os
import re
import subprocess
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

import msgspec

from orrery.explore.pytest_process import Origin, Sender

VARIABLE = "_ORRERY_EXPLORE_SENDERS"

_GO_SOURCE = Path(__file__).resolve().with_name("preload") / "senders.go"
_GO_WRITE = "func (c *conn) Write(b []byte) (int, error) {"
_GO_TESTING_IMPORT = re.compile(rb'^(?:import |\t)"testing"$', re.MULTILINE)
_NODE_TEST_PATH = re.compile(r"(?:^|/)(?:tests?|specs?|__tests__)/|[._-](?:test|spec)\.\w+$")


class Write(msgspec.Struct):
    """A write to a socket."""

    port: int
    """The socket's local port."""
    time: float
    files: list[str]
    """The absolute paths in the sender's stack, without those of dependencies. It is empty for an unknown sender."""


def origins_of(writes: Iterable[Write], test: str) -> list[Origin]:
    """Returns the sender of each write. It is the test if the stack has the code of tests, and no other."""
    test_file, _, _ = test.partition("::")
    origins = []
    for write in writes:
        is_own = bool(write.files) and all(_is_test_code(file, test_file) for file in write.files)
        origins.append(Origin(write.port, write.time, Sender(is_own=is_own, is_direct=False)))
    return origins


@cache
def _is_test_code(file: str, test_file: str) -> bool:
    if not file.endswith(".go"):
        path = os.path.relpath(file)
        return path == test_file or _NODE_TEST_PATH.search(path) is not None
    if file.endswith("_test.go"):
        return True
    with suppress(OSError):
        return _GO_TESTING_IMPORT.search(Path(file).read_bytes()) is not None
    return False


def prepare_go_overlay(program: str, environment: Mapping[str, str]) -> Path | None:
    """Returns the file for Go's `-overlay` that makes the package `net` record senders, or None if Go rejects it."""
    overlay = Path(environment["ORRERY_DATA_DIR"], "go-overlay.json")
    if overlay.exists():
        return overlay
    command = (program, "env", "GOROOT", "GOMODCACHE")
    try:
        output = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout
        root, module_cache = output.splitlines()
        original = Path(root, "src", "net", "net.go")
        source = original.read_text(encoding="utf-8")
    except (OSError, ValueError, subprocess.CalledProcessError):
        return None
    if original.is_relative_to(module_cache):  # Go rejects an overlay for a toolchain that it has downloaded.
        return None
    changed = overlay.with_name("go-overlay-net.go")
    changed.write_text(source.replace(_GO_WRITE, f"{_GO_WRITE} orreryRecordSender(c)"), encoding="utf-8")
    replacements = {str(original): str(changed), str(original.with_name("orrery_senders.go")): str(_GO_SOURCE)}
    overlay.write_text(json.dumps({"Replace": replacements}))
    return overlay
