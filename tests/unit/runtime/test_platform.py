"""The fallbacks for system calls that a platform or a Python build lacks."""

import asyncio
import errno
import fcntl
import mmap
import os
import re
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from runtime import platform
from runtime.real import EventLoopNet, RealDisk, bytes_transferred

ROOT = Path(__file__).parents[3]
OPTIONAL = {
    os: ("fdatasync", "pidfd_open", "O_DIRECT", "RWF_NOWAIT", "preadv", "pwritev"),
    mmap: ("MADV_HUGEPAGE",),
    signal: ("pidfd_send_signal",),
    socket: ("TCP_NOTSENT_LOWAT", "TCP_INFO"),
    fcntl: ("F_SETLEASE",),
}


@pytest.fixture
def bare(monkeypatch):
    for module, names in OPTIONAL.items():
        for name in names:
            monkeypatch.delattr(module, name, raising=False)


@pytest.mark.slow
def test_only_the_platform_module_uses_optional_calls():
    names = [f"{module.__name__}.{name}" for module, names in OPTIONAL.items() for name in names]
    changes_limit = r"setrlimit\((?!resource\.RLIMIT_CORE, \(0, 0\))"  # Every platform can turn off core dumps.
    pattern = re.compile("|".join([*(rf"{re.escape(name)}\b" for name in names), changes_limit]))
    layers = ("runtime", "storage", "net", "cluster", "lab", "plugin", "services", "orrery")
    users = [path for layer in layers for path in (ROOT / layer).rglob("*.py") if pattern.search(path.read_text())]
    assert users == [Path(platform.__file__)]


@pytest.mark.usefixtures("bare")
async def test_disk_without_optional_calls(tmp_path, monkeypatch):
    synced = []
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, "fsync", synced.append)
    disk = RealDisk(str(tmp_path))
    file = await disk.open("file", create=True)
    await file.pwrite([b"one ", b"two", bytes(2 << 20)], 0, sync=True, cache=False)
    assert len(synced) == 1
    assert await file.pread(7, 0) == b"one two"
    await file.close()
    await disk.remove("file")
    assert await disk.list("") == []
    disk.close()


@pytest.mark.usefixtures("bare")
async def test_network_without_optional_calls():
    net = EventLoopNet()
    accepted = asyncio.get_running_loop().create_future()

    class Server(asyncio.Protocol):
        def connection_made(self, transport):
            accepted.set_result(transport)

    server = await net.listen(Server, "127.0.0.1", 0)
    transport, _ = await net.connect(asyncio.Protocol, *server.sockets[0].getsockname())
    assert bytes_transferred(transport) == (0, 0)
    (await accepted).abort()
    transport.abort()
    server.close()
    await asyncio.sleep(0)


@pytest.mark.parametrize("pidfd", ["present", "missing", "rejected"])
def test_signals_reach_only_the_intended_process(pidfd, monkeypatch):
    def rejected(pid):
        raise OSError(errno.ENOSYS, "not implemented")

    if pidfd == "missing":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    elif pidfd == "rejected":
        monkeypatch.setattr(os, "pidfd_open", rejected, raising=False)
    with subprocess.Popen([sys.executable, "-Sc", "input()"], stdin=subprocess.PIPE) as child:
        assert not platform.signal_process(child.pid, signal.SIGKILL, lambda: False)
        assert platform.signal_process(child.pid, signal.SIGTERM, lambda: True)
        assert child.wait() == -signal.SIGTERM


@pytest.mark.parametrize(("error", "calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, None)])
def test_full_sync_is_preferred_and_its_io_errors_are_not_hidden(monkeypatch, error, calls):
    made = []

    def control(descriptor, command):
        assert command == 51
        made.append("full")
        if error:
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda descriptor: made.append("fsync"))
    if calls is None:
        with pytest.raises(OSError, match=os.strerror(error)):
            platform.sync_data(-1)
    else:
        platform.sync_data(-1)
        assert made == calls


def test_an_unlimited_hard_limit_of_open_files_is_not_required(monkeypatch):
    limits = []

    def set_limit(kind, limit):
        if limit[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(limit[0])

    monkeypatch.setattr(resource, "getrlimit", lambda kind: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    platform.raise_open_file_limit()
    assert limits == [10_240]
