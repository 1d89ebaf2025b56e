"""The nodes of the tests of `orrery requests`."""

from contextlib import closing

import pytest

from tests.unit.orrery.requests.fake_admin_port import FakeAdminPort


@pytest.fixture
def kv():
    with closing(FakeAdminPort("kv-1", "etcd")) as node:
        yield node


@pytest.fixture
def cache():
    with closing(FakeAdminPort("cache-1", "redis")) as node:
        yield node
