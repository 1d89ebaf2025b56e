"""Fixture for the previous release, which the tests upgrade from."""

import pytest

from tests.upgrade.release import PREVIOUS, Release, make_release, release_skip_reason


def pytest_configure(config: pytest.Config) -> None:
    # A client of the traffic can abandon the socket of a node that restarts. As an error, the warning would fail
    # whichever test collects the garbage.
    config.addinivalue_line("filterwarnings", "default:unclosed <socket.socket:ResourceWarning")


@pytest.fixture(scope="session")
def release() -> Release:
    if reason := release_skip_reason(PREVIOUS):
        pytest.skip(reason)
    return make_release(PREVIOUS)
