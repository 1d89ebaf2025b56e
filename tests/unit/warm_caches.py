"""Fills the on-disk caches that pytest's workers read during collection. `make test` runs this module first.

Every worker collects all tests, and all workers do so at the same time. With empty caches, each of them would compile
every module, rewrite its assertions and extract its constants for Hypothesis. This module does that work once, on all
cores. The tests do not depend on it: a worker computes any entry that is missing.
"""

import compileall
import gc
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import ModuleType, SimpleNamespace

from _pytest.assertion import rewrite
from hypothesis.internal.constants_ast import constants_from_module

ROOT = Path(__file__).parents[2]
SOURCE_DIRECTORIES = (
    "structures",
    "runtime",
    "storage",
    "net",
    "cluster",
    "lab",
    "plugin",
    "services",
    "orrery",
    "clients",
)
TEST_DIRECTORIES = ("tests/unit",)


def cache_source(path: Path) -> None:
    """Caches a product module's bytecode, and the constants that Hypothesis uses in examples."""
    compileall.compile_file(path, quiet=2)
    module = ModuleType(path.stem)
    module.__file__ = str(path)
    constants_from_module(module)


def cache_test(path: Path) -> None:
    """Caches a test module's bytecode with rewritten assertions. pytest has no public interface for this."""
    cached = rewrite.get_cache_dir(path) / (path.stem + rewrite.PYC_TAIL)
    if rewrite._read_pyc(path, cached) is None and rewrite.try_makedirs(cached.parent):
        with suppress(SyntaxError):  # pytest reports it during collection.
            source_hash, code = rewrite._rewrite_test(path, None)
            rewrite._write_pyc(SimpleNamespace(trace=print), code, source_hash, cached)


def cache_file(path: Path) -> None:
    if not path.is_relative_to(ROOT / "tests"):
        cache_source(path)
    elif path.name.startswith("test_") or path.name == "conftest.py":
        cache_test(path)
    else:
        compileall.compile_file(path, quiet=2)


def main() -> None:
    paths = [path for name in (*TEST_DIRECTORIES, *SOURCE_DIRECTORIES) for path in (ROOT / name).rglob("*.py")]
    # Syntax trees have many objects and no cycles, so garbage collections would find nothing.
    with ProcessPoolExecutor(initializer=gc.disable) as pool:
        list(pool.map(cache_file, paths, chunksize=20))


if __name__ == "__main__":
    main()
