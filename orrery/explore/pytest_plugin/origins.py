"""Distinguishes the requests that a test sends itself, to arrange or check a state, from those of the application."""

from __future__ import annotations

import _socket
import inspect
import sys
import weakref
from asyncio import BaseEventLoop, current_task  # A test may replace these names in their modules.
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import islice
from operator import attrgetter
from socket import socket
from ssl import SSLSocket
from types import CodeType, FrameType
from typing import Any, NamedTuple

import pytest

from .connection import read_clock
from .patches import find_class, observe_calls, observe_lookups

CHANGES_MAX = 10_000
FRAMES_MAX = 100
"""The maximum number of frames that are kept from the stack that created an asyncio task."""
_SENT_BY_APPLICATION = (False, False)
"""The `is_own` and `is_direct` values of a socket for which no change is recorded."""
_TRANSPORT_PACKAGES = frozenset(
    {
        *("asyncio", "contextlib", "functools", "http", "socket", "ssl", "urllib", "unittest", __package__),
        *("aiohttp", "anyio", "eventlet", "gevent", "httpcore", "httpx", "requests", "urllib3"),
    }
)
CLIENT_PACKAGES = _TRANSPORT_PACKAGES | {
    *("aioboto3", "aiobotocore", "boto3", "botocore", "minio", "s3transfer"),
    *("aiokafka", "aiosmtplib", "consul", "etcd3gw", "kafka", "opensearchpy", "redis", "smtplib", "valkey"),
    *("asyncpg", "pg8000", "psycopg", "psycopg2", "psycopg_pool", "django", "sqlalchemy", "sqlmodel"),
    *("factory", "model_bakery"),
}
"""The packages through which a test can send a request without involving the application."""
_APPLICATION_MODULES = ("django.core.handlers.", "django.core.management")
"""The parts of a client package that run the application, even if its views or commands have no code of their own."""
_NATIVE_SENDERS = (
    ("psycopg", "Connection", "wait", "pgconn.socket"),
    ("psycopg", "AsyncConnection", "wait", "pgconn.socket"),
    # The classes of psycopg2 are immutable, so its callers are observed.
    ("django.db.backends.utils", "CursorWrapper", "_execute_with_wrappers", "db.connection"),
    ("django.db.backends.base.base", "BaseDatabaseWrapper", "_commit", "connection"),
    ("sqlalchemy.engine", "Connection", "_execute_context", "_dbapi_connection"),
    ("sqlalchemy.engine", "Connection", "_commit_impl", "_dbapi_connection"),
)
"""The methods that send through libpq: module, class, name, and the attribute with the descriptor or connection."""


class Origin(NamedTuple):
    """A change of a socket's sender."""

    port: int
    time: float
    """The value of `read_clock`."""
    is_own: bool
    """Whether the test's file or `conftest.py` sends through a known client library."""
    is_direct: bool
    """Whether the test function calls the client: a known one, or else the package that calls the HTTP library."""


class _Call(NamedTuple):
    package: str
    code: CodeType


def files_of_test(item: pytest.Item) -> set[str]:
    """Returns the test's module, and the file that defines its function, which a base class may have elsewhere."""
    return {str(item.path), str(item.reportinfo()[0])}


@contextmanager
def record_origins(item: pytest.Item) -> Iterator[list[Origin]]:
    """Yields a list that gets each change of a socket's sender. Of native clients, only libpq is seen."""
    changes: list[Origin] = []
    senders: dict[int, tuple[bool, bool]] = {}
    creators: weakref.WeakKeyDictionary[Any, list[_Call]] = weakref.WeakKeyDictionary()
    test_files = files_of_test(item)
    function: Any = getattr(item, "function", None)
    test_code = set(_with_nested_code(getattr(inspect.unwrap(function), "__code__", None)))

    def record_creator(_: object, task: object) -> None:
        creators[task] = list(islice(_list_calls(sys._getframe(), creators), FRAMES_MAX))

    def record_sender(connection: Any, *_: object, **__: object) -> None:
        if not isinstance(connection, _socket.socket):  # The sockets of gevent and eventlet wrap a native one.
            connection = getattr(connection, "fd", None) or connection._sock
        address = _socket.socket.getsockname(connection)
        if not isinstance(address, tuple):  # A Unix socket has no port.
            return
        port = int(address[1])
        is_direct = _find_caller_of_client(_list_calls(sys._getframe(), creators)) in test_code
        is_own = _is_sent_by_test(sys._getframe(), test_files)
        sender = (is_own, is_direct)
        if len(changes) >= CHANGES_MAX:
            sender = _SENT_BY_APPLICATION
        if senders.get(port, _SENT_BY_APPLICATION) != sender:
            senders[port] = sender
            changes.append(Origin(port, read_clock(), *sender))

    def record_native_sender(attribute: str, instance: object, _: FrameType) -> None:
        source = attrgetter(attribute)(instance)
        if isinstance(source, int):
            descriptor = source
        elif hasattr(source, "get_backend_pid"):  # A connection of psycopg2.
            descriptor = source.fileno()
        else:
            return
        borrowed = _socket.socket(fileno=descriptor)
        try:
            record_sender(borrowed)
        finally:
            borrowed.detach()  # The driver still owns the descriptor.

    with ExitStack() as stack:
        for module, name, method, attribute in _NATIVE_SENDERS:
            observe = partial(record_native_sender, attribute)
            stack.enter_context(observe_lookups(find_class(module, name), method, observe))
        stack.enter_context(observe_calls(BaseEventLoop, "create_task", after=record_creator))
        for owner in (socket, find_class("gevent._socket3", "socket"), find_class("eventlet.greenio", "GreenSocket")):
            for name in ("send", "sendall", "sendmsg"):
                stack.enter_context(observe_calls(owner, name, record_sender))
        for owner in (SSLSocket, find_class("gevent.ssl", "SSLSocket")):
            stack.enter_context(observe_calls(owner, "send", record_sender))
        yield changes


def _package_of(frame: FrameType) -> str:
    module = str(frame.f_globals.get("__name__"))
    return module if module.startswith(_APPLICATION_MODULES) else module.partition(".")[0]


def _is_sent_by_test(frame: FrameType | None, test_files: set[str]) -> bool:
    while frame is not None and _package_of(frame) in CLIENT_PACKAGES:
        frame = frame.f_back
    if frame is None:
        return False
    file = frame.f_code.co_filename
    return file in test_files or file.endswith("/conftest.py")


def _with_nested_code(code: object) -> Iterator[CodeType]:
    """Yields a function's code, and that of its comprehensions, which have their own frames before Python 3.12."""
    if isinstance(code, CodeType):
        yield code
        for constant in code.co_consts:
            if getattr(constant, "co_name", "").startswith("<"):
                yield from _with_nested_code(constant)


def _list_calls(frame: FrameType | None, creators: weakref.WeakKeyDictionary[Any, list[_Call]]) -> Iterator[_Call]:
    """Yields the stack from the innermost call. The stack of an asyncio task continues with that of its creator."""
    task = None
    with suppress(RuntimeError):  # This thread has no event loop.
        task = current_task()
    task_frame = None
    if task is not None and task in creators:
        task_frame = getattr(task.get_coro(), "cr_frame", None)
    while frame is not None:
        yield _Call(_package_of(frame), frame.f_code)
        if frame is task_frame:
            yield from creators[task]
            return
        frame = frame.f_back


def _find_caller_of_client(calls: Iterator[_Call]) -> CodeType | None:
    """Returns the code that calls the client library, which is the first package above the transport."""
    client = None
    for package, code in calls:
        if client is None and package not in _TRANSPORT_PACKAGES:
            client = package
        if package not in CLIENT_PACKAGES and package != client:
            return code
    return None
