"""Divides the suite between two workers, so that only one test that needs both cores runs at a time."""

from pathlib import PurePath

import pytest

from tests.scheduling import GroupScheduling, move_to_front

MOSTLY_IDLE_FILES = ("test_notes.py", "test_cache.py", "test_cart.py")
"""The files whose tests spend most of their time waiting. One worker runs these, and the other runs the rest."""
FIRST_FILES = ("test_programs.py", "test_systems.py", *MOSTLY_IDLE_FILES)
"""The busiest files run first. They have finished when the cart's tests, which depend on throughput, start."""


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> GroupScheduling:
    return GroupScheduling(config, log, lambda path: "idle" if PurePath(path).name in MOSTLY_IDLE_FILES else "busy")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    move_to_front(items, FIRST_FILES, lambda item: item.path.name)
