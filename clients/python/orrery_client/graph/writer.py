"""Changes a graph with optimistic transactions.

- A node, its label and its index entries change in one transaction, and so do both keys of an edge.
- A node's transaction requires that the list of indexes is unchanged, and an edge's that both nodes still exist.
- A key that is missing again looks unchanged. Each removal therefore writes a guard, which an addition compares, so
  that a delayed or repeated request cannot undo it.
- A removal replaces the node by a marker. Readers ignore the edges of marked nodes. Any client can delete these edges
  and then the marker, and the node cannot be added again before that.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, Protocol, TypeVar

from cluster.clients.kv import KvClient
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import Compare
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from orrery_client.errors import Conflict, Unavailable
from orrery_client.graph.elements import Edge, Node, NodeId, NodeNotFound, ReverseEdge
from orrery_client.graph.layout import (
    REVERSE,
    Indexes,
    Keys,
    check_properties,
    decode,
    decode_node,
    decode_properties,
    encode,
    is_reverse,
    require_text,
)
from orrery_client.graph.reader import OPERATIONS_MAX, Reader, batches
from orrery_client.records import ALWAYS, Condition, Delete, Put, to_bytes
from orrery_client.transaction import retry_delays
from runtime import Randomness

T = TypeVar("T")

INDEXES_MAX = 32
VALIDATED_BYTES = 32 << 10
"""The size of the validated elements after which the event loop runs other tasks, such as the keep-alives of locks."""
CHANGE_BYTES_MAX = 1400 << 10
"""The size of a change's keys and values. The default limit of kv and etcd on a request is 1,536 KiB."""
BATCH_RECORDS = 56
"""The edges that a transaction deletes, or the nodes that it indexes. They fit even with the longest names."""
IMPORT_ATTEMPTS = 2
IMPORT_ELEMENTS = 30
IMPORT_TRANSACTIONS = 8
"""The nodes or edges in one transaction of an import, and the number of its concurrent transactions."""


class Transact(Protocol):
    """The signature of `AsyncKv.transact`."""

    async def __call__(self, writes: Sequence[Put | Delete], *, when: Condition, repeat: bool) -> int: ...


class _ChangeTooLarge(ValueError):
    """A change does not fit in one transaction."""


class _Draft:
    """One attempt of a change."""

    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.writes: list[Put | Delete] = []
        self.compares: dict[str, Compare] = {}

    async def read(self, keys: Sequence[str], existing: Sequence[str] = ()) -> dict[str, KeyValue]:
        """Returns records. The commit requires that `keys` are unchanged, and that `existing` are not deleted."""
        records = await self.reader.get([*keys, *existing])
        for key in keys:
            mod_revision = records[key].mod_revision if key in records else 0
            self.require(key, target=Compare.MOD, mod_revision=mod_revision)
        for key in records.keys() & existing:
            self.require(key, target=Compare.CREATE, create_revision=records[key].create_revision)
        return records

    async def read_indexes(self) -> Indexes:
        """Returns the graph's indexes. The commit requires that they are unchanged."""
        key = self.reader.keys.indexes
        records = await self.read([key])
        return decode(records.get(key))

    def require(self, key: str, **comparison: Any) -> None:
        self.compares[key] = Compare(key=key.encode(), **comparison)

    def require_not_removed(self, key: str) -> None:
        """Requires that `key` has not been removed since the revision that the draft read."""
        guard = self.reader.keys.guard(key)
        self.require(guard, target=Compare.MOD, result=Compare.LESS, mod_revision=self.reader.revision + 1)


def _merged(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in (old | new).items() if value is not None}


def _check_size(writes: Sequence[Put | Delete], condition: Condition) -> None:
    """Raises _ChangeTooLarge unless the writes and the condition fit in one transaction."""
    size = sum(len(to_bytes(write.key)) + len(getattr(write, "value", "")) for write in writes)
    size += sum(len(compare.key) for compare in condition.compares)
    operations = max(len(writes), len(condition.compares))
    if operations > OPERATIONS_MAX or size > CHANGE_BYTES_MAX:
        limit = f"{OPERATIONS_MAX} keys and {CHANGE_BYTES_MAX} bytes"
        raise _ChangeTooLarge(f"a change is limited to {limit}; use load() for many elements")


class Writer:
    """The changes of one graph."""

    def __init__(self, client: KvClient, transact: Transact, random: Randomness, keys: Keys) -> None:
        self._client = client
        self._transact = transact
        self._random = random
        self._keys = keys

    async def add(self, elements: Sequence[Node | Edge], when: Condition) -> None:
        if len(elements) > OPERATIONS_MAX:
            raise _ChangeTooLarge(f"a change is limited to {OPERATIONS_MAX} keys; use load() for many elements")
        validated = await self._validated(elements)
        await self._change(partial(self._draft_additions, validated), when)

    async def load(self, elements: Sequence[Node | Edge]) -> None:
        async def add_in_parts(batch: Sequence[Node | Edge]) -> None:
            try:
                # A smaller batch compares fewer guards, so concurrent removals cannot starve it.
                attempts_max = IMPORT_ATTEMPTS if len(batch) > 1 else inf
                await self._change(partial(self._draft_additions, batch), attempts_max=attempts_max)
            except (_ChangeTooLarge, Conflict):
                if len(batch) == 1:
                    raise
                for half in batches(batch, (len(batch) + 1) // 2):
                    await add_in_parts(half)

        valid = await self._validated(elements)
        for element_type in (Node, Edge):
            of_type = [element for element in valid if isinstance(element, element_type)]
            transactions = list(batches(of_type, IMPORT_ELEMENTS))
            for concurrent in batches(transactions, IMPORT_TRANSACTIONS):
                errors = await asyncio.gather(*map(add_in_parts, concurrent), return_exceptions=True)
                for error in errors:
                    if error is not None:
                        raise error

    async def _validated(self, elements: Sequence[Node | Edge]) -> list[Node | Edge]:
        """Validates the elements and returns them. Several updates of the same node or edge are merged in order."""
        merged: dict[str, Node | Edge] = {}
        size = 0
        for element in elements:
            if isinstance(element, Node):
                self._keys.key("label", require_text(element.label))  # Raises an error for an invalid label.
                key = self._keys.key("node", element.id)
            elif isinstance(element, Edge):
                key, _ = self._keys.edge(element.source, element.type, element.target)
            else:
                raise TypeError(f"an element must be a Node or an Edge, not {element!r:.80}")
            check_properties(element.properties)
            if key in merged:
                merged[key] = replace(element, properties=merged[key].properties | element.properties)
            else:
                merged[key] = element
            size += len(key) + len(encode(element.properties))
            if size > VALIDATED_BYTES:
                size = 0
                await asyncio.sleep(0)
        return [*merged.values()]

    async def _draft_additions(self, elements: Sequence[Node | Edge], draft: _Draft) -> None:
        """Adds the writes and conditions that store `elements` to `draft`. Raises NodeNotFound."""
        keys = self._keys
        nodes = [element for element in elements if isinstance(element, Node)]
        edges = [element for element in elements if isinstance(element, Edge)]
        node_keys = {node.id: keys.key("node", node.id) for node in nodes}
        required_node_keys = {}  # The ends of the edges, except the nodes that this change adds.
        for edge in edges:
            for end in (edge.source, edge.target):
                if end not in node_keys:
                    required_node_keys[end] = keys.key("node", end)
        edge_keys = [keys.edge(edge.source, edge.type, edge.target) for edge in edges]
        out_keys = [out_key for out_key, _ in edge_keys]
        compared_keys = []
        if nodes:
            compared_keys = [keys.indexes, *node_keys.values(), *map(keys.marker, node_keys)]

        records = await draft.read([*compared_keys, *out_keys], existing=[*required_node_keys.values()])
        for end, key in required_node_keys.items():
            if key not in records:
                raise NodeNotFound(f"the node {end!r} does not exist; add it before its edges")
        for key in {*node_keys.values(), *out_keys} - records.keys():
            draft.require_not_removed(key)

        indexes = decode(records.get(keys.indexes))
        for node, key in zip(nodes, node_keys.values(), strict=True):
            if keys.marker(node.id) in records:
                await self.delete_edges(node.id)  # The commit fails, and the next attempt finds no marker.
            old = decode_node(records[key]) if key in records else None
            old_properties = old.properties if old else {}
            new = replace(node, properties=_merged(old_properties, node.properties))
            value = encode({"label": new.label, "properties": new.properties})
            if old is None or value != records[key].value:
                # An index that is being built may lack the old entry, and its builder skips newer nodes.
                ready_indexes = (name for name, index in indexes.items() if index["is_ready"])
                present = keys.entries(old, ready_indexes)
                wanted = keys.entries(new, indexes)
                draft.writes.append(Put(key, value))
                draft.writes += (Put(entry, "") for entry in wanted - present)
                draft.writes += map(Delete, keys.entries(old, indexes) - wanted)

        for (out_key, in_key), edge in zip(edge_keys, edges, strict=True):
            stored = records.get(out_key)
            properties = _merged(decode_properties(stored), edge.properties)
            if isinstance(edge, ReverseEdge) and (stored is None or is_reverse(stored)):
                properties[REVERSE] = True
            value = encode(properties)
            if stored is None or value != stored.value:
                draft.writes += [Put(out_key, value), Put(in_key, value)]

    async def remove_edge(self, source: NodeId, edge_type: str, target: NodeId) -> None:
        edge_keys = self._keys.edge(source, edge_type, target)
        reverse_keys = self._keys.edge(target, edge_type, source)
        out_key, _ = edge_keys
        reverse_out_key, _ = reverse_keys

        async def draft_removal(draft: _Draft) -> None:
            records = await draft.read([out_key, reverse_out_key])
            if out_key not in records:
                return
            is_undirected = any(map(is_reverse, records.values()))
            removed = [edge_keys, reverse_keys] if is_undirected else [edge_keys]
            for keys in removed:
                draft.writes += map(Delete, keys)
            guards = {self._keys.guard(out) for out, _ in removed}
            draft.writes += (Put(guard, "") for guard in sorted(guards))

        await self._change(draft_removal)

    async def remove_node(self, node: NodeId) -> None:
        async def draft_removal(draft: _Draft) -> None:
            records = await draft.read([key, keys.indexes])
            if key in records:
                indexes = decode(records.get(keys.indexes))
                entries = keys.entries(decode_node(records[key]), indexes)
                draft.writes += [
                    Delete(key),
                    *map(Delete, entries),
                    Put(keys.marker(node), ""),
                    Put(keys.guard(key), ""),
                ]

        keys = self._keys
        key = self._keys.key("node", node)
        await self._change(draft_removal)
        with suppress(Unavailable):  # The removal has taken effect.
            await self.delete_edges(node)

    async def delete_edges(self, node: NodeId) -> None:
        """Deletes the edges of a removed node, and then its marker."""

        async def draft_batch(draft: _Draft) -> bool:
            """Drafts the next deletions, and returns whether another batch must follow."""
            if not await draft.read([keys.marker(node)]):
                return False
            for side in ("out", "in"):
                # A reader at the latest revision need not skip the edges that are already deleted.
                records = await Reader(self._client, keys).first(keys.prefix(side, node), BATCH_RECORDS)
                if records:
                    edge_keys = [record.key.decode() for record in records]
                    draft.writes += map(Delete, [*edge_keys, *map(keys.mirror, edge_keys)])
                    return True
            draft.writes.append(Delete(keys.marker(node)))
            return False

        keys = self._keys
        while await self._change(draft_batch, is_repeatable=True):
            pass

    async def create_index(self, name: str) -> None:
        async def draft_start(draft: _Draft) -> int:
            indexes = await draft.read_indexes()
            if name not in indexes:
                if len(indexes) >= INDEXES_MAX:
                    raise ValueError(f"a graph is limited to {INDEXES_MAX} indexes")
                indexes[name] = {"since": draft.reader.revision, "is_ready": False}
                draft.writes.append(Put(keys.indexes, encode(indexes)))
            return int(indexes[name]["since"])

        async def draft_batch(draft: _Draft) -> bytes:
            """Drafts the entries of the nodes after `after`. Returns the last node's key, or b"" at the end."""
            metadata = await draft.read([keys.indexes])
            stored = metadata.get(keys.indexes)
            indexes = decode(stored)
            if stored is None or indexes.get(name) != {"since": since, "is_ready": False}:
                return b""  # Another client has finished or dropped it.
            records = await Reader(self._client, keys).first(keys.prefix("node"), BATCH_RECORDS, after)
            for record in records:
                if record.mod_revision < stored.mod_revision:  # The writer of a newer node has added its entry.
                    for entry in keys.index_entries(decode_node(record), [name]):
                        draft.writes.append(Put(entry, ""))
                        draft.require(record.key.decode(), target=Compare.MOD, mod_revision=record.mod_revision)
            if records:
                return records[-1].key
            indexes[name] = {"since": since, "is_ready": True}
            draft.writes.append(Put(keys.indexes, encode(indexes)))
            return b""

        keys = self._keys
        after = b""
        keys.prefix("index", require_text(name))  # Raises an error for an invalid name.
        since = await self._change(draft_start, is_repeatable=True)
        while after := await self._change(draft_batch, is_repeatable=True):
            pass

    async def drop_index(self, name: str) -> None:
        async def draft_drop(draft: _Draft) -> None:
            indexes = await draft.read_indexes()
            if indexes.pop(require_text(name), None):
                draft.writes += [Put(keys.indexes, encode(indexes)), Delete(keys.prefix("index", name), prefix=True)]

        keys = self._keys
        await self._change(draft_drop)

    async def clear(self) -> None:
        async def draft_clear(draft: _Draft) -> None:
            indexes = await draft.read_indexes()
            if not indexes:
                first_records = [await draft.reader.first(prefix, 1) for prefix in prefixes]
                if not any(first_records):
                    return
            draft.writes += (Delete(prefix, prefix=True) for prefix in prefixes)
            # The list of indexes stays, as the guard against delayed additions of nodes.
            draft.writes.append(Put(keys.indexes, ""))

        keys = self._keys
        prefixes = [*map(keys.prefix, ("node", "out", "in", "label", "index", "guard", "meta/removed"))]
        await self._change(draft_clear)

    async def _change(
        self,
        prepare: Callable[[_Draft], Awaitable[T]],
        when: Condition = ALWAYS,
        *,
        is_repeatable: bool = False,
        attempts_max: float = inf,
    ) -> T:
        """Commits a draft, and prepares it again after a conflict.

        After an unknown outcome, it succeeds if the graph already has the change. Only a repeatable change is applied
        again, because another would overwrite what a client has written since the first attempt.
        """
        delays = retry_delays(self._random)
        while True:
            draft = _Draft(Reader(self._client, self._keys))
            result = await prepare(draft)
            if not draft.writes and not when.compares:
                return result
            condition = Condition(tuple(draft.compares.values())) & when
            _check_size(draft.writes, condition)
            try:
                await self._transact(draft.writes, when=condition, repeat=True)
            except Conflict:
                attempts_max -= 1
                if attempts_max <= 0:
                    raise
                if when.compares:
                    await self._transact([], when=when, repeat=True)  # Raises Conflict if `when` does not hold.
            except Unavailable as error:
                if error.definite:
                    raise
                if not is_repeatable:
                    with suppress(Unavailable, NodeNotFound, ValueError):
                        draft = _Draft(Reader(self._client, self._keys))
                        result = await prepare(draft)
                        if not draft.writes:
                            return result
                    raise
                is_repeatable = False  # If kv stays unavailable, the call must end.
            else:
                return result
            await asyncio.sleep(next(delays))
