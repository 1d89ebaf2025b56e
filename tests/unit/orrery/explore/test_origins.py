"""Tests how a request is attributed to the test or to the application."""

import asyncio
import socket
import time
from unittest import mock

import pytest

from orrery.explore.pytest_plugin import origins
from orrery.explore.pytest_process import find_senders
from tests.unit.orrery.explore import observations


@pytest.fixture
def send(monkeypatch):
    """Returns a function that sends a datagram to its own socket."""
    monkeypatch.setattr(origins, "_TRANSPORT_PACKAGES", origins._TRANSPORT_PACKAGES | {"orrery"})
    monkeypatch.setattr(origins, "CLIENT_PACKAGES", origins.CLIENT_PACKAGES | {"orrery"})
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 0))
        sender.connect(sender.getsockname())
        yield define("urllib3", "def call(): inner.send(b'x')", sender)


def define(package, source, inner):
    """Returns the function `call` of a package with the given source."""
    namespace = {"__name__": package, "inner": inner, "asyncio": asyncio}
    exec(source, namespace)
    return namespace["call"]


@pytest.mark.parametrize(
    ("packages", "senders"),
    [
        (["botocore"], [(True, True)]),
        (["smtplib"], [(True, True)]),
        (["unknown_client"], [(False, True)]),
        (["botocore", "application"], []),
        (["unknown_client", "application"], []),
    ],
)
def test_the_client_is_the_package_above_the_transport(request, send, packages, senders):
    for package in packages:
        send = define(package, "def call(): inner()", send)
    with origins.record_origins(request.node) as changes:
        [send() for _ in range(2)]
    assert [(each.is_own, each.is_direct) for each in changes] == senders


async def test_a_task_is_attributed_to_its_creator(request, send):
    source = "async def work(): inner()\nasync def call(): await asyncio.create_task(work())"
    client = define("unknown_client", source, send)
    with origins.record_origins(request.node) as changes:
        await client()
        await define("application", "async def call(): await inner()", client)()
    assert [each.is_direct for each in changes] == [True, False]


def test_an_unknown_client_counts_only_for_a_protocol_that_needs_one():
    names = "dynamodb:Query", "opensearch:search"
    requests = [observations.request(name, connection="127.0.0.1:7", time=2.0) for name in names]
    assert find_senders(requests, [(7, 1.0, False, True)]) == (set(), {0})
    assert find_senders(requests, [(7, 1.0, True, True), (7, 3.0, False, False)]) == ({0, 1}, {0, 1})


def test_an_origin_has_the_real_time_under_a_fake_clock(request, send):
    start_s = time.clock_gettime(time.CLOCK_MONOTONIC)
    clocks = dict.fromkeys(("time", "monotonic", "perf_counter", "clock_gettime"), lambda *_: 0.0)
    with mock.patch.multiple(time, **clocks), origins.record_origins(request.node) as changes:
        send()
    assert start_s <= changes[0].time <= time.clock_gettime(time.CLOCK_MONOTONIC)


@pytest.mark.parametrize(
    ("modules", "senders"),
    [
        (["django.db.models"], [(True, True)]),
        (["django.db.models", "django.views.generic", "django.core.handlers.base", "django.test.client"], []),
    ],
)
def test_a_generic_view_belongs_to_the_application(request, send, modules, senders):
    for module in modules:
        send = define(module, "def call(): inner()", send)
    with origins.record_origins(request.node) as changes:
        send()
    assert [(each.is_own, each.is_direct) for each in changes] == senders
