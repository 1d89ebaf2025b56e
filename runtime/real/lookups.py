"""Resolves host names that clients supply, without occupying the event loop's resolver threads."""

import asyncio
import socket
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any


class TemporaryLookupFailure(OSError):
    """A lookup failed without showing that the name has no address, for example with SERVFAIL."""


async def system_lookup(host: str) -> Sequence[str]:
    """Resolves a name with the system's resolver, preferred address first. Raises OSError.

    Each call has its own thread, because two hanging lookups would block all others of uvloop, including that of kv.
    """
    loop = asyncio.get_running_loop()
    try:
        if hasattr(loop, "network"):  # Only the simulator's loop has a network.
            found = await loop.getaddrinfo(host, None)
        else:
            found = await asyncio.wrap_future(_start_lookup(host))
    except UnicodeError as error:
        raise OSError(f"{host!r} is not a valid DNS name") from error
    except (OSError, RuntimeError) as error:  # RuntimeError means that no thread could be started.
        is_definite = isinstance(error, socket.gaierror) and error.errno not in (socket.EAI_AGAIN, socket.EAI_FAIL)
        error_type = OSError if is_definite else TemporaryLookupFailure
        raise error_type(f"cannot resolve {host}: {error}") from error
    return list(dict.fromkeys(str(item[4][0]) for item in found))


def _start_lookup(host: str) -> Future[Any]:
    result = Future[Any]()
    result.set_running_or_notify_cancel()

    def look_up() -> None:
        try:
            result.set_result(socket.getaddrinfo(host, None))
        except (OSError, UnicodeError) as error:
            result.set_exception(error)

    # A daemon thread does not delay the exit of the process.
    threading.Thread(target=look_up, name="lookup", daemon=True).start()
    return result
