"""Chained traversals with Gremlin's step names.

Each step turns a stream of batches of paths into another, so it reads many nodes in one request, and `limit` ends the
reads of the steps before it.
"""

import asyncio
import operator
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from types import CoroutineType
from typing import Any, Generic, Self, TypeAlias, TypeVar

from orrery_client.graph.elements import Direction, Node, NodeId
from orrery_client.graph.layout import decode, indexed_value, last_part, require_text
from orrery_client.graph.patterns import Join, PatternEdge, plan_pattern
from orrery_client.graph.reader import Reader, batches

ResultT_co = TypeVar("ResultT_co", covariant=True)
Paths: TypeAlias = list[tuple[NodeId, ...]]
Stream: TypeAlias = AsyncIterator[Paths]
Step: TypeAlias = Callable[["_Query", Stream], Stream]
Predicate: TypeAlias = Callable[[Node], object]

BATCH_PATHS = 1024
PATH_NODES = 32
"""A path counts as one more item for each multiple of this length."""
_ANY: Any = object()
"""The default value of `has`, which every value of the property matches."""


@dataclass
class _Query:
    reader: Reader
    seen: defaultdict[Step, set[NodeId]] = field(default_factory=lambda: defaultdict(set))
    """The nodes that each `dedup` has passed, in all iterations of a `repeat`."""


@dataclass(frozen=True)
class _Output:
    """Converts a path to a result. It receives the IDs at `nodes`, or their nodes."""

    convert: Callable[[list[Any]], Any]
    nodes: slice = field(default_factory=lambda: slice(-1, None))
    reads_nodes: bool = True


def _holds(properties: dict[str, Any], name: str, wanted: Any) -> bool:
    """Returns whether the property `name` exists and matches `wanted`, which is a value, a predicate or `_ANY`."""
    if name not in properties:
        return False
    if callable(wanted):
        return _test(wanted, properties[name])
    if wanted is _ANY:
        return True
    if isinstance(wanted, tuple):  # JSON stores a tuple as a list.
        wanted = list(wanted)
    return bool(properties[name] == wanted)


def _test(predicate: Callable[[Any], object], value: object) -> bool:
    result = predicate(value)
    if isinstance(result, CoroutineType):
        result.close()
        raise TypeError("a condition must not be an async function")
    return bool(result)


async def _stream(paths: Paths) -> Stream:
    for batch in batches(paths, BATCH_PATHS):
        yield [*batch]
        await asyncio.sleep(0)


def _apply(steps: Iterable[Step], query: _Query, stream: Stream) -> Stream:
    for step in steps:
        stream = step(query, stream)
    return stream


def _follow(
    direction: Direction, types: Sequence[str], wanted: dict[str, Any], at: int = -1, *, is_distinct: bool = False
) -> Step:
    """Returns a step that extends each path by the neighbors of its node at the position `at`."""

    async def step(query: _Query, stream: Stream) -> Stream:
        async for paths in stream:
            by_node = defaultdict[NodeId, Paths](list)
            followed = set[tuple[NodeId, NodeId]]()
            for path in paths:
                by_node[path[at]].append(path)
            path_length_max = max(map(len, paths), default=0)
            items_per_path = 1 + path_length_max // PATH_NODES
            async for links in query.reader.links(by_node, direction, types, keys_only=not wanted):
                extended: Paths = []
                for link in links:
                    if wanted and not all(_holds(decode(link.record), name, value) for name, value in wanted.items()):
                        continue
                    if is_distinct:
                        if (link.node, link.neighbor) in followed:
                            continue
                        followed.add((link.node, link.neighbor))
                    items = items_per_path * len(by_node[link.node])
                    query.reader.count(items - 1)  # The edge itself has been counted.
                    extended += [(*path, link.neighbor) for path in by_node[link.node]]
                async for batch in _stream(extended):
                    yield batch

    return step


def _require_edge(join: Join) -> Step:
    """Returns a step that looks up the edge between two bound variables, instead of reading all edges of one."""

    async def step(query: _Query, stream: Stream) -> Stream:
        async for rows in stream:
            keys = []
            for row in rows:
                out_key, _ = query.reader.keys.edge(row[join.start], join.types[0], row[join.end])
                keys.append(out_key)
            existing = await query.reader.get(keys, keys_only=True)
            yield [row for row, key in zip(rows, keys, strict=True) if key in existing]

    return step


def _select(convert: Callable[[Paths], Paths]) -> Step:
    return lambda _, stream: (convert(paths) async for paths in stream)


def _filter(predicate: Predicate) -> Step:
    async def step(query: _Query, stream: Stream) -> Stream:
        async for paths in stream:
            nodes = await query.reader.nodes(path[-1] for path in paths)
            yield [path for path in paths if _test(predicate, nodes[path[-1]])]

    return step


@dataclass(frozen=True)
class Traversal(Generic[ResultT_co]):
    """An immutable query. Each step returns a new traversal, and `to_list` runs it."""

    _execute: Callable[["Traversal[Any]"], ResultT_co]
    _ids: tuple[NodeId, ...] = ()
    _steps: tuple[Step, ...] = ()
    _output: _Output | None = None
    _equalities: tuple[tuple[str, NodeId], ...] = ()
    _labels: tuple[str, ...] = ()
    _has_only_filters: bool = True
    """While this is set, `_equalities` and `_labels` receive conditions with which an index can find the nodes."""

    def out(self, /, *types: str, **properties: Any) -> Self:
        """Follows the outgoing edges of these types, or of all. `properties` are conditions on them, as for `has`."""
        return self._then(_follow("out", types, properties))

    def in_(self, /, *types: str, **properties: Any) -> Self:
        """Follows incoming edges, like `out`."""
        return self._then(_follow("in", types, properties))

    def both(self, /, *types: str, **properties: Any) -> Self:
        """Follows edges in both directions, like `out`."""
        return self._then(_follow("both", types, properties))

    def filter(self, predicate: Predicate) -> Self:
        """Keeps the nodes for which a function is true."""
        return replace(self._then(_filter(predicate)), _has_only_filters=self._has_only_filters)

    def has(self, name: str, value: Any = _ANY) -> Self:
        """Keeps the nodes that have a property. It must equal `value`, or satisfy it if that is a function."""
        filtered = self.filter(lambda node: _holds(node.properties, name, value))
        if not self._has_only_filters:
            return filtered
        indexed = indexed_value(value)
        if indexed is None:
            return filtered
        return replace(filtered, _equalities=(*self._equalities, (name, indexed)))

    def has_label(self, label: str, /, *others: str) -> Self:
        """Keeps the nodes that have one of the labels."""
        labels = tuple(dict.fromkeys(map(require_text, (label, *others))))
        filtered = self.filter(lambda node: node.label in labels)
        return replace(filtered, _labels=labels) if self._has_only_filters else filtered

    def simple_path(self) -> Self:
        """Keeps the paths that repeat no node."""
        return self._then(_select(lambda paths: [path for path in paths if len({*path}) == len(path)]))

    def dedup(self) -> Self:
        """Keeps the first path to each node. In a `repeat`, it covers all iterations."""

        async def step(query: _Query, stream: Stream) -> Stream:
            seen = query.seen[step]
            async for paths in stream:
                first: dict[NodeId, tuple[NodeId, ...]] = {}
                for path in paths:
                    if path[-1] not in seen:
                        first.setdefault(path[-1], path)
                seen.update(first)
                yield [*first.values()]

        return self._then(step)

    def limit(self, count: int) -> Self:
        """Keeps the first results. In a `repeat`, it applies to each iteration."""

        async def step(_: _Query, stream: Stream) -> Stream:
            remaining = count
            while remaining > 0:
                paths = await anext(stream, None)
                if paths is None:
                    return
                yield paths[:remaining]
                remaining -= len(paths)

        if count < 0:
            raise ValueError("the limit must not be negative")
        return replace(self, _steps=(*self._steps, step), _has_only_filters=False)

    def repeat(
        self,
        body: Callable[["Traversal[Any]"], "Traversal[Any]"],
        *,
        times: int | None = None,
        until: Predicate | None = None,
        emit: bool = False,
    ) -> Self:
        """Repeats the steps that `body` adds to its argument, level by level.

        A path leaves the loop after `times` iterations, or after one in which `until` is true for its node. `emit`
        also returns the paths of all earlier iterations.
        """

        async def step(query: _Query, stream: Stream) -> Stream:
            level = [path async for paths in stream for path in paths]
            iterations = 0
            while level and iterations != times:
                next_level = Paths()
                iterations += 1
                is_last_iteration = iterations == times
                query.reader.count(len(level))
                async for paths in _apply(inner._steps, query, _stream(level)):
                    nodes = await query.reader.nodes(path[-1] for path in paths) if until else {}
                    results = Paths()
                    for path in paths:
                        has_ended = is_last_iteration or (until is not None and _test(until, nodes[path[-1]]))
                        if not has_ended:
                            next_level.append(path)
                        if has_ended or emit:
                            results.append(path)
                    yield results
                level = next_level

        inner: Any = body(Traversal(self._execute))
        if not isinstance(inner, Traversal) or inner._output is not None or inner._has_only_filters:
            raise ValueError(
                "the body of repeat must return steps that follow edges, and cannot use path, values, ids or match"
            )
        is_negative = times is not None and operator.index(times) < 0
        has_no_results = times is None and not (until or emit)
        if is_negative or has_no_results:
            raise ValueError("repeat needs `until`, `emit`, or a number of `times` that is not negative")
        return self._then() if times == 0 else self._then(step)

    def match(self, /, *edges: PatternEdge, **conditions: Predicate) -> Self:
        """Returns a dictionary of nodes for each occurrence of a pattern, in which each variable has another node.

        An edge is `(variable, type, variable)`, and the type None matches all. The current nodes are the values of the
        first variable. A condition is a function of the node of the variable with its name.
        """
        variables, joins = plan_pattern(edges, conditions)
        steps = [_select(lambda paths: [path[-1:] for path in paths])]
        if variables[0] in conditions:
            steps.append(_filter(conditions[variables[0]]))
        for join in joins:
            if join.types and not join.binds:
                steps.append(_require_edge(join))
            else:
                steps += [_follow(join.direction, join.types, {}, join.start, is_distinct=True), _select(join.select)]
            if join.binds in conditions:
                steps.append(_filter(conditions[join.binds]))
        output = _Output(lambda nodes: dict(zip(variables, nodes, strict=True)), nodes=slice(None))
        return self._finish(output, *steps)

    def path(self) -> Self:
        """Returns the list of nodes that led to each result."""
        return self._finish(_Output(lambda nodes: nodes, slice(None)))

    def values(self, name: str) -> Self:
        """Returns a property of the nodes that have it."""
        return self.has(name)._finish(_Output(lambda nodes: nodes[0].properties[name]))

    def ids(self) -> Self:
        """Returns the IDs instead of the nodes, which saves reading them."""
        return self._finish(_Output(lambda ids: ids[0], reads_nodes=False))

    def to_list(self) -> ResultT_co:
        """Runs the query at one revision. The results are nodes by default. Raises QueryTooLarge."""
        return self._execute(self)

    def _then(self, *steps: Step) -> Self:
        if self._output is not None:
            raise ValueError("only limit can follow path, values, ids or match")
        return replace(self, _steps=(*self._steps, *steps), _has_only_filters=False)

    def _finish(self, output: _Output, *steps: Step) -> Self:
        return replace(self._then(*steps), _output=output)


async def _start(traversal: Traversal[Any], reader: Reader) -> Stream:
    """Yields the starting paths: the given nodes, or else the candidates in an index, with a label, or in the graph."""
    if traversal._ids:
        for ids in batches(traversal._ids, BATCH_PATHS):
            existing = await reader.nodes(ids)
            yield [(node,) for node in ids if node in existing]
        return
    prefixes = _candidate_prefixes(traversal, reader)
    async for records in reader.scan(prefixes or [reader.keys.prefix("node")]):
        if not prefixes:
            reader.decode_nodes(records)  # Caches the nodes, so that later steps do not read them again.
        yield [(last_part(record),) for record in records]


def _candidate_prefixes(traversal: Traversal[Any], reader: Reader) -> list[str]:
    """Returns the key prefix in the first usable index, or else those of the traversal's labels, if it has any."""
    for name, value in traversal._equalities:
        index = reader.indexes.get(name, {})
        if index.get("is_ready"):
            return [reader.keys.prefix("index", name, value)]
    return [reader.keys.prefix("label", label) for label in traversal._labels]


async def run_traversal(traversal: Traversal[Any], reader: Reader) -> list[Any]:
    """Returns the results of a traversal."""
    output = traversal._output or _Output(lambda nodes: nodes[0])
    results = list[Any]()
    async for paths in _apply(traversal._steps, _Query(reader), _start(traversal, reader)):
        rows: list[list[Any]] = [[*path[output.nodes]] for path in paths]
        if output.reads_nodes:
            nodes = await reader.nodes(node_id for row in rows for node_id in row)
            rows = [[nodes[node_id] for node_id in row] for row in rows]
        results += map(output.convert, rows)
    return results
