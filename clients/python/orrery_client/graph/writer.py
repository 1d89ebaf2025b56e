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
        found = await self.reader.get([*keys, *existing])
        for key in keys:
            self.require(key, target=Compare.MOD, mod_revision=found[key].mod_revision if key in found else 0)
        for key in found.keys() & existing:
            self.require(key, target=Compare.CREATE, create_revision=found[key].create_revision)
        return found

    def require(self, key: str, **comparison: Any) -> None:
        self.compares[key] = Compare(key=key.encode(), **comparison)

    def require_not_removed(self, key: str) -> None:
        guard = self.reader.keys.guard(key)
        self.require(guard, target=Compare.MOD, result=Compare.LESS, mod_revision=self.reader.revision + 1)


def _merged(old: dict[str, Any], new: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in (old | new).items() if value is not None}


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
        await self._change(partial(self._draft_additions, await self._validated(elements)), when)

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
        for phase in ([each for each in valid if isinstance(each, own)] for own in (Node, Edge)):
            for group in batches([*batches(phase, IMPORT_ELEMENTS)], IMPORT_TRANSACTIONS):
                for result in await asyncio.gather(*map(add_in_parts, group), return_exceptions=True):
                    if result is not None:
                        raise result

    async def _validated(self, elements: Sequence[Node | Edge]) -> list[Node | Edge]:
        """Returns the elements, of which the updates of one are merged in order."""
        merged: dict[str, Node | Edge] = {}
        size = 0
        for each in elements:
            if isinstance(each, Node):
                self._keys.key("label", require_text(each.label))
                key = self._keys.key("node", each.id)
            elif isinstance(each, Edge):
                key = self._keys.edge(each.source, each.type, each.target)[0]
            else:
                raise TypeError(f"an element must be a Node or an Edge, not {each!r:.80}")
            check_properties(each.properties)
            merged[key] = replace(each, properties=merged[key].properties | each.properties) if key in merged else each
            if (size := size + len(key) + len(encode(each.properties))) > VALIDATED_BYTES:
                size = 0
                await asyncio.sleep(0)
        return [*merged.values()]

    async def _draft_additions(self, elements: Sequence[Node | Edge], draft: _Draft) -> None:
        keys = self._keys
        nodes = [each for each in elements if isinstance(each, Node)]
        edges = [each for each in elements if isinstance(each, Edge)]
        own = {each.id: keys.key("node", each.id) for each in nodes}
        ends = {end: keys.key("node", end) for each in edges for end in (each.source, each.target) if end not in own}
        pairs = [keys.edge(each.source, each.type, each.target) for each in edges]
        guarded = [keys.indexes, *own.values(), *map(keys.marker, own)] if own else []
        found = await draft.read([*guarded, *(out for out, _ in pairs)], [*ends.values()])
        for end, key in ends.items():
            if key not in found:
                raise NodeNotFound(f"the node {end!r} does not exist; add it before its edges")
        for key in {*own.values(), *(out for out, _ in pairs)} - found.keys():
            draft.require_not_removed(key)
        indexes = decode(found.get(keys.indexes))
        for node, key in zip(nodes, own.values(), strict=True):
            if keys.marker(node.id) in found:
                await self.delete_edges(node.id)  # The commit fails, and the next attempt finds no marker.
            old = decode_node(found[key]) if key in found else None
            new = replace(node, properties=_merged(old.properties if old else {}, node.properties))
            value = encode({"label": new.label, "properties": new.properties})
            if old is None or value != found[key].value:
                # An index that is being built may lack the old entry, and its builder skips newer nodes.
                present = keys.entries(old, (name for name, index in indexes.items() if index["is_ready"]))
                wanted = keys.entries(new, indexes)
                draft.writes += [Put(key, value), *(Put(each, "") for each in wanted - present)]
                draft.writes += map(Delete, keys.entries(old, indexes) - wanted)
        for pair, edge in zip(pairs, edges, strict=True):
            stored = found.get(pair[0])
            properties = _merged(decode_properties(stored), edge.properties)
            if isinstance(edge, ReverseEdge) and (stored is None or is_reverse(stored)):
                properties[REVERSE] = True
            value = encode(properties)
            if pair[0] not in found or value != found[pair[0]].value:
                draft.writes += (Put(each, value) for each in pair)

    async def remove_edge(self, source: NodeId, edge_type: str, target: NodeId) -> None:
        async def draft_removal(draft: _Draft) -> None:
            found = await draft.read([pair[0], reverse[0]])
            if pair[0] not in found:
                return
            is_undirected = any(map(is_reverse, found.values()))
            removed = [pair, reverse] if is_undirected else [pair]
            for keys in removed:
                draft.writes += map(Delete, keys)
            guards = {self._keys.guard(out) for out, _ in removed}
            draft.writes += (Put(guard, "") for guard in sorted(guards))

        pair = self._keys.edge(source, edge_type, target)
        reverse = self._keys.edge(target, edge_type, source)
        await self._change(draft_removal)

    async def remove_node(self, node: NodeId) -> None:
        async def draft_removal(draft: _Draft) -> None:
            if key in (found := await draft.read([key, keys.indexes])):
                entries = keys.entries(decode_node(found[key]), decode(found.get(keys.indexes)))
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
            if not await draft.read([keys.marker(node)]):
                return False
            for side in ("out", "in"):
                # A reader at the latest revision need not skip the edges that are already deleted.
                if edges := await Reader(self._client, keys).first(keys.prefix(side, node), BATCH_RECORDS):
                    own = [each.key.decode() for each in edges]
                    draft.writes += map(Delete, [*own, *map(keys.mirror, own)])
                    return True
            draft.writes.append(Delete(keys.marker(node)))
            return False

        keys = self._keys
        while await self._change(draft_batch, is_repeatable=True):
            pass

    async def create_index(self, name: str) -> None:
        async def draft_start(draft: _Draft) -> int:
            indexes = decode((await draft.read([keys.indexes])).get(keys.indexes))
            if name not in indexes:
                if len(indexes) >= INDEXES_MAX:
                    raise ValueError(f"a graph is limited to {INDEXES_MAX} indexes")
                indexes[name] = {"since": draft.reader.revision, "is_ready": False}
                draft.writes.append(Put(keys.indexes, encode(indexes)))
            return int(indexes[name]["since"])

        async def draft_batch(draft: _Draft) -> bytes:
            stored = (await draft.read([keys.indexes])).get(keys.indexes)
            indexes = decode(stored)
            if stored is None or indexes.get(name) != {"since": since, "is_ready": False}:
                return b""  # Another client has finished or dropped it.
            records = await Reader(self._client, keys).first(keys.prefix("node"), BATCH_RECORDS, after)
            for record in records:
                if record.mod_revision < stored.mod_revision:  # The writer of a newer node has added its entry.
                    for entry in keys.index_entries(decode_node(record), [name]):
                        draft.writes.append(Put(entry, ""))
                        draft.require(record.key.decode(), target=Compare.MOD, mod_revision=record.mod_revision)
            if not records:
                draft.writes.append(Put(keys.indexes, encode(indexes | {name: {"since": since, "is_ready": True}})))
            return records[-1].key if records else b""

        keys = self._keys
        after = b""
        keys.prefix("index", require_text(name))
        since = await self._change(draft_start, is_repeatable=True)
        while after := await self._change(draft_batch, is_repeatable=True):
            pass

    async def drop_index(self, name: str) -> None:
        async def draft_drop(draft: _Draft) -> None:
            indexes = decode((await draft.read([keys.indexes])).get(keys.indexes))
            if indexes.pop(require_text(name), None):
                draft.writes += [Put(keys.indexes, encode(indexes)), Delete(keys.prefix("index", name), prefix=True)]

        keys = self._keys
        await self._change(draft_drop)

    async def clear(self) -> None:
        async def draft_clear(draft: _Draft) -> None:
            indexes = decode((await draft.read([keys.indexes])).get(keys.indexes))
            if indexes or any([await draft.reader.first(each, 1) for each in prefixes]):
                # The list of indexes stays, as the guard against delayed additions of nodes.
                draft.writes += [*(Delete(each, prefix=True) for each in prefixes), Put(keys.indexes, "")]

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
            size = sum(len(to_bytes(each.key)) + len(getattr(each, "value", "")) for each in draft.writes)
            size += sum(len(each.key) for each in condition.compares)
            if max(len(draft.writes), len(condition.compares)) > OPERATIONS_MAX or size > CHANGE_BYTES_MAX:
                limit = f"{OPERATIONS_MAX} keys and {CHANGE_BYTES_MAX} bytes"
                raise _ChangeTooLarge(f"a change is limited to {limit}; use load() for many elements")
            try:
                await self._transact(draft.writes, when=condition, repeat=True)
            except Conflict:
                if (attempts_max := attempts_max - 1) <= 0:
                    raise
                if when.compares:
                    await self._transact([], when=when, repeat=True)  # Raises Conflict if the caller's has failed.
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
