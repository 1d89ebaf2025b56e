"""Fault rules and their log entries, for the tests of a cluster that `orrery up` started."""

import json
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, TypeVar

from msgspec.structs import replace

from cluster.pipeline.faults.messages import NewRule
from cluster.pipeline.faults.rule import BASE_KINDS
from cluster.pipeline.log_entry import LogEntry
from orrery.faults.client import FaultClient
from orrery.requests.cluster_log import local_nodes
from orrery.requests.node_log import Lease
from tests.conformance.clusters import wait_for

T = TypeVar("T")


class AddedRule:
    """A rule in a cluster, and the requests since it was added."""

    def __init__(self, data_dir: str, rule: str | None, **options: Any) -> None:
        self._nodes = local_nodes(data_dir)
        self._client = FaultClient(self._nodes)
        self._entries: list[LogEntry] = []
        for node in self._nodes:
            node.skip(Lease("test", 400.0, "hints"))
        self._id = None if rule is None else self._client.add(NewRule(rule, **options)).rules[0].id

    @property
    def hits(self) -> int:
        """The number of requests that have got the fault. It is available until `close`."""
        (status,) = (each for each in self._client.read().rules if each.id == self._id)
        return status.hits

    def entries(self, *, with_derived_kinds: bool = False) -> list[LogEntry]:
        """Returns the finished requests in the order of their arrival. By default, their hints list only the faults
        that the protocol itself declares.
        """
        self._entries += [entry for node in self._nodes for entry in node.read()]
        entries = sorted(self._entries, key=lambda entry: entry.time)
        return entries if with_derived_kinds else [_without_derived_kinds(entry) for entry in entries]

    def close(self) -> None:
        """Removes all rules, and ends their delays."""
        self._client.clear()
        for node in self._nodes:
            node.renew(Lease("test", 0.0))


def _without_derived_kinds(entry: LogEntry) -> LogEntry:
    if not entry.hints:
        return entry
    kinds = [kind for kind in entry.hints.kinds if kind not in BASE_KINDS]
    worthwhile_kinds = [kind for kind in entry.hints.worthwhile_kinds if kind not in BASE_KINDS]
    return replace(entry, hints=replace(entry.hints, kinds=kinds, worthwhile_kinds=worthwhile_kinds))


@contextmanager
def fault_rule(data_dir: object, rule: str | None, **options: Any) -> Iterator[AddedRule]:
    """Adds a rule with the options of `NewRule` for a block. With None, it only records the requests."""
    added = AddedRule(str(data_dir), rule, **options)
    try:
        yield added
    finally:
        added.close()


def result_after_change(data_dir: object, target: str, send: Callable[[], T], change: Callable[[], object]) -> T:
    """Delays the request of `send`, calls `change` while it is held back, and returns the result of `send`."""
    with ThreadPoolExecutor(1) as pool:
        with fault_rule(data_dir, f"{target}#1 delay=100s") as rule:
            result = pool.submit(send)
            wait_for("the request is delayed", lambda: rule.hits or result.done(), 30, 0.02)
            assert rule.hits == 1, result.result()
            change()
        return result.result()


def add_writer(command: Callable[..., str]) -> tuple[str, dict[str, str]]:
    """Adds a user with the role `writer` through a cluster's `command`. Returns its name, access key and token."""
    name = f"u{uuid.uuid4().hex[:8]}"
    credentials = json.loads(command("users", "add", name, "--role", "writer", "--json"))
    return name, credentials | json.loads(command("users", "tokens", "add", name, "--json"))


REVOCATIONS = [("remove",), ("roles", "revoke", "writer")]
"""The arguments of `orrery users`, without the user's name, that revoke its credentials or its grants."""
