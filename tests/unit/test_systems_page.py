"""docs/systems.md has a row for each system, and its paths and symbols exist."""

import ast
import re
from pathlib import Path

import pytest

from tests.systems_page import PAGE, Row, read_rows

ROWS = read_rows()
IMPLEMENTATION = re.compile(r"`([\w.]+)` in \[([\w/.]+)\]\(\.\./\2\)")
SYSTEMS = (
    "LRU cache, LFU cache, hash table, Bloom filter, skip list, heap, trie, consistent hashing, rate limiter",
    "circuit breaker, retry, ID generator, Merkle tree, HyperLogLog",
    "worker pool, promise, semaphore, read-write lock, channel pool, fan-out/fan-in, producer-consumer",
    "connection pool, task scheduler",
    "B-tree, LSM tree with merge operators, WAL, Haystack volumes, erasure coding, key-value store, graph store",
    "geospatial index, time series, document store, column store",
    "leader election, distributed lock, gossip, vector clocks, CRDT, saga, single-leader replication",
    "multi-leader replication, leaderless replication, sharding, Raft, service discovery, load balancer",
    "linearizability checking, tracing, two-phase commit, inverted index, search engine",
    "URL shortener, message queue, WebSocket server, chat, API gateway, event store, notifications, object store",
)


def defines(path: Path, symbol: str) -> bool:
    """Returns whether a module defines a class, a function or a `Class.method`."""
    body = ast.parse(path.read_text()).body
    for name in symbol.split("."):
        definitions = [node for node in body if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)]
        bodies = {node.name: node.body for node in definitions}
        if name not in bodies:
            return False
        body = bodies[name]
    return True


def test_each_system_has_one_row() -> None:
    assert sorted(row.system for row in ROWS) == sorted(", ".join(SYSTEMS).split(", "))


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.system)
def test_row_is_complete_and_its_symbols_exist(row: Row) -> None:
    assert all(row)
    for implementation in row.implementation.split("<br>"):
        match = IMPLEMENTATION.fullmatch(implementation)
        assert match, f"expected `Symbol` in [path](../path), found {implementation}"
        assert defines(PAGE.parents[1] / match[2], match[1]), implementation


def test_linked_symbols_exist() -> None:
    links = re.findall(r"\[`([\w.]+)`\]\((.+?)\)", PAGE.read_text())
    assert links
    assert [(symbol, path) for symbol, path in links if not defines(PAGE.parent / path, symbol)] == []


def test_links_resolve() -> None:
    for path, anchor in re.findall(r"\]\(([^)#]+)#?([^)]*)\)", PAGE.read_text()):
        target = PAGE.parent / path
        assert target.exists(), path
        if anchor:
            headings = re.findall(r"^#+ (.+)$", target.read_text(), re.MULTILINE)
            assert anchor in [heading.lower().replace(" ", "-") for heading in headings]


def test_imported_and_missing_names_are_not_definitions(tmp_path: Path) -> None:
    module = tmp_path / "module.py"
    module.write_text("from os import PathLike\nclass Cache:\n    def get(self): ...\n")
    assert [name for name in ("Cache.get", "Cache.put", "get", "PathLike") if defines(module, name)] == ["Cache.get"]
