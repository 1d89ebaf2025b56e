"""Tests how a request is attributed to the test or to the application."""

import asyncio
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from orrery.explore.observation import Caller, Observation
from orrery.explore.pytest_plugin import origins
from orrery.explore.pytest_process import Origin, Sender, attribute_requests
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


def define(package, source, inner, path="<string>"):
    """Returns the function `call` of a package with the given source."""
    namespace = {"__name__": package, "inner": inner, "asyncio": asyncio, "threading": threading}
    exec(compile(source, path, "exec"), namespace)
    return namespace["call"]


@pytest.mark.parametrize(
    ("packages", "senders"),
    [
        (["botocore"], [(True, True)]),
        (["smtplib"], [(True, True)]),
        (["unknown_client"], [(False, True)]),
        (["botocore", "application"], [(False, False)]),
        (["unknown_client", "application"], [(False, False)]),
    ],
)
def test_the_client_is_the_package_above_the_transport(request, send, packages, senders):
    for package in packages:
        send = define(package, "def call(): inner()", send)
    with origins.record_origins(request.node) as changes:
        [send() for _ in range(2)]
    assert [each.sender[:2] for each in changes] == senders


async def test_a_task_is_attributed_to_its_creator(request, send):
    source = "async def work(): inner()\nasync def call(): await asyncio.create_task(work())"
    client = define("unknown_client", source, send)
    with origins.record_origins(request.node) as changes:
        await client()
        await define("application", "async def call(): await inner()", client)()
    assert [each.sender.is_direct for each in changes] == [True, False]


def test_an_unknown_client_counts_only_for_a_protocol_that_needs_one():
    names = "dynamodb:Query", "opensearch:search"
    requests = [observations.request(name, connection="127.0.0.1:7", time=2.0) for name in names]
    run = Observation(requests=requests)
    attribute_requests(run, [Origin(7, 1.0, Sender(False, True, "scan", "app.py:3"))])
    assert (run.own_requests, run.direct_requests) == (set(), {0})
    assert run.callers[1] == Caller("scan", "app.py:3")
    attribute_requests(run, [Origin(7, 1.0, Sender(True, True)), Origin(7, 3.0, Sender(False, False))])
    assert (run.own_requests, run.direct_requests) == ({0, 1}, {0, 1})


@pytest.mark.parametrize(("package", "owners"), [("redis", [True, False]), ("aiokafka", [])])
async def test_a_clients_task_sends_for_its_creator_unless_it_is_shared(request, send, package, owners):
    source = "async def work(): inner()\nasync def call(): await asyncio.create_task(work())"
    client = define(package, source, send)
    with origins.record_origins(request.node) as changes:
        await client()
        await define("application", "async def call(): await inner()", client)()
    assert [each.sender.is_own for each in changes] == owners


def test_a_clients_thread_sends_for_its_creator(request, send):
    source = "def call():\n thread = threading.Thread(target=inner)\n thread.start()\n thread.join()"
    client = define("minio", source, send)
    with origins.record_origins(request.node) as changes:
        client()
        define("application", "def call(): inner()", client)()
    assert [each.sender.is_own for each in changes] == [True, False]


def test_an_executors_thread_sends_for_the_submitter_of_each_job(request, send):
    with ThreadPoolExecutor(1) as executor, origins.record_origins(request.node) as changes:
        client = define("s3transfer", "def call(): inner[0].submit(inner[1]).result()", (executor, send))
        client()
        define("application", "def call(): inner()", client)()
    assert [each.sender.is_own for each in changes] == [True, False]


def test_the_caller_is_the_innermost_frame_in_the_project_or_else_in_an_installed_package(request, send):
    root = request.config.rootpath
    library = define("jobs", "def call(): inner()", send, f"{root}/.venv/lib/site-packages/jobs/queue.py")
    source = "class Worker:\n def claim(self):\n  inner()\ndef call(): Worker().claim()"
    application = define("worker", source, library, f"{root}/worker.py")
    with origins.record_origins(request.node) as changes:
        application()
        library()
    assert [each.sender[2:4] for each in changes] == [("Worker.claim", "worker.py:3"), ("call", "jobs/queue.py:1")]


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
        (
            ["django.db.models", "django.views.generic", "django.core.handlers.base", "django.test.client"],
            [(False, False)],
        ),
    ],
)
def test_a_generic_view_belongs_to_the_application(request, send, modules, senders):
    for module in modules:
        send = define(module, "def call(): inner()", send)
    with origins.record_origins(request.node) as changes:
        send()
    assert [each.sender[:2] for each in changes] == senders
