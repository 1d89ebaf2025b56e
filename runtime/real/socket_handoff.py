"""Passes a bound socket from one process to others on the same machine, over Unix domain sockets.

Each process that holds the socket offers it at `DIRECTORY/PORT.KIND.PID`. The directory's permissions decide who may
receive it.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager, suppress

RECEIVE_S_MAX = 0.5
"""Seconds to wait for the process that holds a socket to hand it over. A paused process is then skipped."""
_PATH_BYTES_MAX = 100
"""Maximum length of a Unix socket path. `sun_path` has 104 bytes on macOS and 108 on Linux."""


def socket_name(host: str, port: int, protocol: str) -> str:
    """Returns the name under which processes offer a socket. `host` is that of a `SharedAddress`."""
    if ":" in host:
        return f"{port}.{protocol}6"
    if host.startswith("127.") and host != "127.0.0.1":  # Each further loopback address can have the same port.
        return f"{host}-{port}.{protocol}"
    return f"{port}.{protocol}"


async def wait_readable(sock: socket.socket) -> None:
    """Waits until the socket has data, or a connection to accept."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    descriptor = sock.fileno()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)


def _call_with_short_path(path: str, call: Callable[[str], None]) -> None:
    """Binds or connects to a path, which may be longer than a socket address."""
    if len(os.fsencode(path)) <= _PATH_BYTES_MAX:
        call(path)
        return
    with chdir(os.path.dirname(path)):
        call(os.path.basename(path))


@contextmanager
def offer_socket(shared: socket.socket, directory: str, name: str) -> Iterator[None]:
    """Sends `shared` to every process that calls `receive_socket` while the block runs. Raises OSError."""
    loop = asyncio.get_running_loop()
    path = os.path.join(directory, f"{name}.{os.getpid()}")
    os.makedirs(directory, 0o700, exist_ok=True)
    with socket.socket(socket.AF_UNIX) as server:

        def send_descriptor() -> None:
            with suppress(OSError), server.accept()[0] as client:
                socket.send_fds(client, [b"\0"], [shared.fileno()])

        with suppress(FileNotFoundError):
            os.unlink(path)
        _call_with_short_path(path, server.bind)
        server.listen()
        server.setblocking(False)
        loop.add_reader(server.fileno(), send_descriptor)
        try:
            yield
        finally:
            loop.remove_reader(server.fileno())
            with suppress(OSError):
                os.unlink(path)


async def receive_socket(directory: str, name: str) -> socket.socket | None:
    """Returns the socket that another process offers under `name`, or None if no holder responds."""
    try:
        offers = sorted(each for each in os.listdir(directory) if each.startswith(f"{name}."))
    except OSError:
        return None
    for offer in offers:
        path = os.path.join(directory, offer)
        with suppress(OSError), socket.socket(socket.AF_UNIX) as client:
            client.setblocking(False)
            try:
                _call_with_short_path(path, client.connect)
            except ConnectionRefusedError:
                _remove_if_abandoned(path)
                continue
            async with asyncio.timeout(RECEIVE_S_MAX):
                await wait_readable(client)
            for descriptor in socket.recv_fds(client, 1, 1)[1]:
                os.set_inheritable(descriptor, False)
                return socket.socket(fileno=descriptor)
    return None


def _remove_if_abandoned(path: str) -> None:
    """Removes the socket file of a process that was killed."""
    with suppress(ValueError):
        try:
            os.kill(int(path.rpartition(".")[2]), 0)
        except ProcessLookupError:
            os.unlink(path)
