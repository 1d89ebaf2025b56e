"""The rotation of CI: `ROTATION=3` deselects the tests with the marker `rotating`, except those of the third turn.

Each such test belongs to one turn, by the hash of its ID. The tests of a marked module share a turn, because they
usually share a cluster. So do the tests whose markers have the same argument, as in `rotating("systems page")`.
"""

import hashlib
import os

import pytest

TURNS = 8


def turn_of(item: pytest.Item) -> int | None:
    """Returns the turn in which a test runs, from 1 to TURNS, or None if it runs in every turn."""
    for node, marker in item.iter_markers_with_node("rotating"):
        group = marker.args[0] if marker.args else node.nodeid
        return int.from_bytes(hashlib.sha256(group.encode()).digest()) % TURNS + 1
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    rotation = os.environ.get("ROTATION") or "all"
    if rotation == "all":
        return
    if rotation not in ("none", *map(str, range(1, TURNS + 1))):
        raise pytest.UsageError(f"ROTATION is {rotation!r}, but must be `all`, `none` or a number from 1 to {TURNS}")
    selected = {None} if rotation == "none" else {None, int(rotation)}
    config.hook.pytest_deselected(items=[item for item in items if turn_of(item) not in selected])
    items[:] = [item for item in items if turn_of(item) in selected]
