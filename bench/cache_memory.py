"""Memory per cache entry, including its key, compared with redis-server."""

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from runtime.real import real_runtime
from services.cache.dispatch.session import Session
from services.cache.node import Node

KEYS = 300_000
"""With far fewer keys, the fixed overhead of the 16,384 slots exceeds the size of the values."""
MEMBERS = 5
LONG_ELEMENTS = 1000
"""The number of elements in a long list or stream."""


def _key(number: int) -> bytes:
    return b"key:%012d" % number


def _string(number: int) -> list[bytes]:
    return [b"SET", _key(number), b"%0100d" % number]


def _expiring(number: int) -> list[bytes]:
    return [*_string(number), b"EX", b"3600"]


def _hash(number: int) -> list[bytes]:
    fields = (
        argument for index in range(MEMBERS) for argument in (b"field%d" % index, b"value:%06d" % (number + index))
    )
    return [b"HSET", _key(number), *fields]


def _sorted_set(number: int) -> list[bytes]:
    members = (
        argument for index in range(MEMBERS) for argument in (b"%d" % (7 * number + index), b"member:%d" % index)
    )
    return [b"ZADD", _key(number), *members]


def _long_list(number: int) -> list[bytes]:
    return [b"RPUSH", _key(number // LONG_ELEMENTS), b"element:%06d" % number]


def _long_stream(number: int) -> list[bytes]:
    return [b"XADD", _key(number // LONG_ELEMENTS), b"%d-1" % (number + 1), b"temperature", b"%d" % (number % 40)]


VALUE_TYPES: dict[str, tuple[int, Callable[[int], list[bytes]]]] = {
    "string of 100 bytes": (1, _string),
    "string of 100 bytes with a TTL": (1, _expiring),
    "hash of 5 fields": (1, _hash),
    "sorted set of 5 members": (1, _sorted_set),
    "list of 1,000 elements": (LONG_ELEMENTS, _long_list),
    "stream of 1,000 entries": (LONG_ELEMENTS, _long_stream),
}
"""For each value type, the number of commands per key and the function that builds them."""


def _resident_bytes() -> int:
    with open("/proc/self/statm", encoding="ascii") as file:
        return int(file.read().split()[1]) * 4096


def _orrery_bytes(build_command: Callable[[int], list[bytes]], keys: int) -> int:
    with tempfile.TemporaryDirectory() as folder:
        runtime = real_runtime(folder, "")
        node = Node(runtime.clock, runtime.random, databases=1)
        session = Session(node, 1)
        before = _resident_bytes()
        for number in range(keys):
            node.run(session, build_command(number))
        return _resident_bytes() - before


def _redis_bytes(port: str, build_command: Callable[[int], list[bytes]], keys: int) -> int:
    def used_memory() -> int:
        info = subprocess.run(["redis-cli", "-p", port, "info", "memory"], capture_output=True, text=True, check=True)
        return int(info.stdout.partition("used_memory:")[2].split()[0])

    subprocess.run(["redis-cli", "-p", port, "flushall"], capture_output=True, check=True)
    before = used_memory()
    commands = (build_command(number) for number in range(keys))
    data = b"".join(
        b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments)
        for arguments in commands
    )
    subprocess.run(["redis-cli", "-p", port, "--pipe"], input=data, capture_output=True, check=True)
    return used_memory() - before


def compare_memory(port: str, keys: int) -> Iterator[tuple[str, int, int]]:
    """Yields each value type with its bytes per key in Orrery and in Redis. Flushes the redis-server at `port`."""
    # Use a new process each time: reuse of freed memory would hide the growth.
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        for name, (commands, build_command) in VALUE_TYPES.items():
            orrery_bytes = pool.submit(_orrery_bytes, build_command, keys).result()
            redis_bytes = _redis_bytes(port, build_command, keys)
            yield name, orrery_bytes * commands // keys, redis_bytes * commands // keys
