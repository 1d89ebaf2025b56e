"""Fixture for the old releases that the tests upgrade from."""

import os

import pytest

from tests.upgrade.release import DEFAULT_RELEASES, Release, make_release, release_skip_reason

SELECTED = os.environ.get("UPGRADE_FROM")
"""The number or commit in `make upgrade FROM=...`, which replaces the default releases."""


def pytest_configure(config: pytest.Config) -> None:
    # A client of the traffic can abandon the socket of a node that restarts. As an error, the warning would fail
    # whichever test collects the garbage.
    config.addinivalue_line("filterwarnings", "default:unclosed <socket.socket:ResourceWarning")


@pytest.fixture(scope="module", params=[SELECTED] if SELECTED else DEFAULT_RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    if reason := release_skip_reason(request.param):
        # A mistyped name must not pass as a run without failures.
        (pytest.fail if SELECTED else pytest.skip)(reason)
    return make_release(request.param)
