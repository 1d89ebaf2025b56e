"""The other servers, which all tests share. Each fixture yields a checkout whose addresses name its server."""

import pytest

from tests.conformance.isolation.checkouts import Checkout, redis_server
from tests.unit.free_ports import free_port


@pytest.fixture(scope="package")
def development(tmp_path_factory):
    """A checkout whose cluster is running, in a shell that has its variables."""
    checkout = Checkout(tmp_path_factory.mktemp("development"), free_port())
    with checkout.up() as variables:
        checkout.shell |= variables
        yield checkout


@pytest.fixture
def second_checkout(development, tmp_path):
    """A copy of that checkout, in the same shell."""
    checkout = Checkout(tmp_path, development.port)
    checkout.shell = dict(development.shell)
    return checkout


@pytest.fixture(scope="package")
def foreign(tmp_path_factory):
    """A checkout whose port belongs to the Redis that Orrery replaces."""
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield Checkout(tmp_path_factory.mktemp("foreign"), port)
