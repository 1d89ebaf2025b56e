"""Tests that the explorer gets a node's request log before a test makes the node unreachable."""

import pytest

from orrery.testing import Cluster


@pytest.mark.parametrize("method", ["kill", "pause"])
def test_the_log_is_read_first(method):
    cluster = Cluster()
    calls = []
    cluster._read_log = lambda: calls.append("read-log")
    cluster._request = lambda name, **_: calls.append(name)
    getattr(cluster, method)("cache-1")
    assert calls == ["read-log", method]
