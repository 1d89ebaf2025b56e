"""The import graph has no cycles.

Imports inside functions and under TYPE_CHECKING count too.
"""

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[2]
LAYERS = ("structures", "runtime", "storage", "net", "cluster", "lab", "plugin", "services", "orrery")


def imported(tree: ast.AST) -> Iterator[tuple[str, str]]:
    """Yields (module, imported name) for every import in the tree."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.ImportFrom):
            yield from ((node.module or "", alias.name) for alias in node.names)
        elif isinstance(node, ast.Import):
            yield from ((alias.name, "") for alias in node.names)
        elif isinstance(node, ast.stmt | ast.excepthandler | ast.match_case):
            yield from imported(node)


def graph(files: dict[str, str]) -> dict[str, set[str]]:
    """Returns the import graph of the given module sources."""
    return {
        name: {
            module
            for source, taken in imported(ast.parse(text))
            if (module := f"{source}.{taken}" if f"{source}.{taken}" in files else source) in files
        }
        for name, text in files.items()
    }


def test_no_import_cycles() -> None:
    files = {
        ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): path.read_text()
        for layer in LAYERS
        for path in (SOURCE / layer).rglob("*.py")
        if "pb" not in path.parts
    }
    TopologicalSorter(graph(files)).prepare()  # Its exception names the cycle.


@pytest.mark.parametrize("last", ["from a import x", "if TYPE_CHECKING:\n    from a import x"])
def test_import_cycle_is_detected(last: str) -> None:
    files = {"a": "import b", "b": "def f():\n    from c import d", "c": last}
    with pytest.raises(CycleError):
        TopologicalSorter(graph(files)).prepare()
