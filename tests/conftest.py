"""The rotation of CI: `ROTATION=3` deselects the tests that do not belong to the third turn.

A test with the marker `rotating` belongs to one turn, by the hash of its ID. The tests of a marked module share a turn,
because they usually share a cluster. So do the tests whose markers have the same argument, as in
`rotating("systems page")`.

The other slow unit tests and tests of ALTERNATING_SUITES belong to every second turn, by the hash of their file.
"""

import hashlib
import os
import signal

import pytest

TURNS = 8
ALTERNATING_SUITES = ("tests/chaos/", "tests/conformance/", "tests/programs/", "tests/sim/")


def pytest_configure() -> None:
    # A shell's background job ignores SIGINT, and so would the commands that the tests interrupt.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def group_of(item: pytest.Item) -> tuple[str, int]:
    """Returns the name of the tests that rotate with a test, and the number of turns in which they run once."""
    for node, marker in item.iter_markers_with_node("rotating"):
        return marker.args[0] if marker.args else node.nodeid, TURNS
    file = item.nodeid.partition("::")[0]
    alternates = file.startswith(ALTERNATING_SUITES) or item.get_closest_marker("slow")
    return file, 2 if alternates else 1


def runs_in_turn(item: pytest.Item, turn: int) -> bool:
    name, turns = group_of(item)
    name_hash = int.from_bytes(hashlib.sha256(name.encode()).digest())
    return name_hash % turns == (turn - 1) % turns


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    rotation = os.environ.get("ROTATION") or "all"
    if rotation == "all":
        return
    if rotation not in map(str, range(1, TURNS + 1)):
        raise pytest.UsageError(f"ROTATION is {rotation!r}, but must be `all` or a number from 1 to {TURNS}")
    turn = int(rotation)
    config.hook.pytest_deselected(items=[item for item in items if not runs_in_turn(item, turn)])
    items[:] = [item for item in items if runs_in_turn(item, turn)]
