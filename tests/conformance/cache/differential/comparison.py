"""Runs steps on a server, and reduces replies and data to what two correct servers must agree on."""

import re
from collections.abc import Sequence
from contextlib import closing
from itertools import groupby
from typing import Any

from tests.conformance.cache.differential.connection import Connection, Reply
from tests.conformance.cache.differential.workload import Step
from tests.unit.services.cache.random_commands import UNORDERED

_READ_BY_TYPE = {
    b"string": "GET k",
    b"list": "LRANGE k 0 -1",
    b"set": "SMEMBERS k",
    b"hash": "HGETALL k",
    b"zset": "ZRANGE k 0 -1 WITHSCORES",
    b"stream": "XINFO STREAM k FULL COUNT 0",
}
_STREAM_INTERNALS = set(
    b"radix-tree-keys radix-tree-nodes seen-time active-time lag nacked-count idmp-duration idmp-maxsize"
    b" pids-tracked iids-tracked iids-added iids-duplicates".split()
)
_IDLE_CONSUMER = [("$", b"pel-count"), (":", b"0"), ("$", b"pending"), ("*", [])]
_FLOAT = re.compile(rb"-?\d+(\.\d+)?(e[+-]\d+)?")


def reset(address: str) -> None:
    """Removes all data, scripts and functions, and the memory limit."""
    with closing(Connection(address)) as connection:
        connection("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        for command in ("FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH"):
            connection(*command.split())


def run(address: str, steps: Sequence[Step]) -> list[Reply]:
    """Returns the normalized reply of each step."""
    replies = []
    with closing(Connection(address)) as first, closing(Connection(address)) as second:
        for client, group in groupby(steps, lambda step: step.client):
            replies += (first, second)[client].pipeline([step.argv for step in group])
    return [normalize(step, reply) for step, reply in zip(steps, replies, strict=True)]


def normalize(step: Step, reply: Reply) -> Reply:
    """Sorts unordered replies, and removes differences in formatting between Redis versions."""
    kind, content = reply
    name = step.argv[0]
    if name == b"HELLO":
        return kind, None
    if not isinstance(content, list):
        return _normalize_element(reply)
    if step.inner and len(step.inner) == len(content):
        return kind, [normalize(inner, element) for inner, element in zip(step.inner, content, strict=True)]
    kind, content = _normalize_element(reply, digits=9 if name.startswith(b"GEO") else 17)
    if name in UNORDERED:
        elements = content[1][1] if name.endswith(b"SCAN") else content
        has_pairs = name in {b"HGETALL", b"HSCAN", b"ZSCAN"} or step.argv[-1] in {b"WITHVALUES", b"WITHSCORES"}
        if has_pairs and elements and elements[0][0] != "*":
            elements = list(zip(elements[::2], elements[1::2], strict=True))
        return kind, sorted(elements, key=repr)
    return kind, content


def _normalize_element(reply: Reply, digits: int = 17) -> Reply:
    kind, content = reply
    if isinstance(content, list):
        elements = [_normalize_element(element, digits) for element in content]
        return kind, sorted(elements, key=repr) if kind in "~%" else elements
    if (
        kind in "$,"
        and content
        and len(content) > min(digits, 15)
        and _FLOAT.fullmatch(content)
        and not content.isdigit()
    ):
        return kind, b"%.*g" % (digits, float(content))  # Redis 7.0 prints 17 digits, and later versions the fewest.
    return reply


def dump(connection: Connection, version: tuple[int, ...]) -> dict[bytes, Any]:
    """Returns the type, expiration time and value of each key in the selected database."""
    data = {}
    for _, key in connection("KEYS", "*"):
        kind = connection("TYPE", key)
        if kind != b"none":
            step = Step([key if word == "k" else word.encode() for word in _READ_BY_TYPE[kind].split()])
            value = normalize(step, connection.pipeline([step.argv])[0])
            if kind == b"stream":
                value = _normalize_stream(value, version)
            data[key] = kind, connection("PEXPIRETIME", key), value
    return data


def _normalize_stream(reply: Reply, version: tuple[int, ...]) -> Reply:
    """Removes the delivery times and the fields that depend on the implementation from XINFO STREAM."""
    kind, content = reply
    if not isinstance(content, list):
        return (kind, b"time") if kind == ":" and len(content) == 13 else reply
    names = {at for at, (_, name) in enumerate(content) if isinstance(name, bytes) and name in _STREAM_INTERNALS}
    elements = [_normalize_stream(each, version) for at, each in enumerate(content) if not {at, at - 1} & names]
    if version < (7, 2):  # Earlier versions create a consumer only when it receives an entry.
        elements = [each for each in elements if not (each[0] == "*" and each[1][2:] == _IDLE_CONSUMER)]
    return kind, elements
