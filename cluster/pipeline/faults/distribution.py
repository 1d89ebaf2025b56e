"""Adds, lists and removes rules on all nodes of a cluster. The admin ports and the `orrery` command both use it."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import NamedTuple, TypeAlias, TypeVar

import msgspec

from cluster.pipeline.faults.messages import (
    NODE_PATH,
    Coverage,
    NewRule,
    NodeOperationFaults,
    NodeRule,
    OperationFaults,
    RuleStatus,
)
from cluster.pipeline.faults.rule import KILL_KINDS, KINDS, FaultKind, Rule

CALL_S_MAX = 3.0

T = TypeVar("T")

_decode_new_rule = msgspec.json.Decoder(NewRule).decode
_decode_coverage = msgspec.json.Decoder(Coverage).decode
_decode_statuses = msgspec.json.Decoder(list[RuleStatus]).decode
_decode_operations = msgspec.json.Decoder(list[NodeOperationFaults]).decode


class NodeFailed(Exception):
    """A node did not respond, or rejected a call. The message gives the cause."""


class InvalidRule(Exception):
    """A rule is malformed, or can never match."""


AdminCall: TypeAlias = Callable[[str, str, str, bytes], Awaitable[tuple[int, bytes]]]
"""Sends (address, method, path, body) to an admin port, and returns the status and the body. Raises NodeFailed."""


class RuleList(NamedTuple):
    """The result of an operation on all nodes."""

    rules: list[RuleStatus]
    """The rules, with the sums of the nodes' counts, oldest first."""
    failures: dict[str, str]
    """The reason for each node that took no part, by its name."""


class ClusterFaults:
    """The rules of a cluster."""

    def __init__(self, nodes: Mapping[str, str], call: AdminCall) -> None:
        """Creates a client. `nodes` has the address of each node's admin port, by the node's name."""
        self._nodes = nodes
        self._call = call

    async def add(self, rule_id: str, new: NewRule) -> RuleList:
        """Adds a rule to the nodes that serve or forward matching requests. Raises InvalidRule or NodeFailed."""
        try:
            rule = Rule.parse(new.rule)
            body = msgspec.json.encode(new)
            _decode_new_rule(body)  # Only decoding checks the constraints of the fields.
        except ValueError as error:
            raise InvalidRule(str(error)) from error
        failures: dict[str, str] = {}
        coverages = await self._on_nodes(self._nodes, "POST", "/coverage", body, _decode_coverage, failures)
        if not coverages:
            raise NodeFailed(f"no node accepts fault rules{_first_failure(failures)}")
        try:
            _validate(rule, coverages.values())
        except ValueError as error:
            raise InvalidRule(f"{error}{_first_failure(failures)}") from error
        covering = sorted(name for name, coverage in coverages.items() if _covers(coverage, rule))
        forwarding = sorted(name for name, coverage in coverages.items() if coverage.is_forwarded)
        counter_node, *others = covering
        others += [name for name in forwarding if name not in covering]
        # One node numbers the matching requests of all nodes. It needs the rule before the nodes that call it.
        body = msgspec.json.encode(NodeRule(new, ""))
        added = await self._on_nodes([counter_node], "PUT", f"/{rule_id}", body, _decode_statuses, failures)
        if not added:
            raise NodeFailed(f"{counter_node}: {failures[counter_node]}")
        needs_counter = rule.nth or (new.seed is not None and new.probability < 1)
        counter_address = self._nodes[counter_node] if needs_counter else ""
        body = msgspec.json.encode(NodeRule(new, counter_address))
        added |= await self._on_nodes(others, "PUT", f"/{rule_id}", body, _decode_statuses, failures)
        return RuleList(_merge(added.values()), failures)

    async def read(self) -> RuleList:
        return await self._collect("GET", "")

    async def remove(self, rule_id: str) -> RuleList:
        """Removes a rule, and returns it with its final counts. The result is empty if no node had it."""
        return await self._collect("DELETE", f"/{rule_id}")

    async def clear(self) -> RuleList:
        """Removes and returns all rules, and ends the delays that are in progress."""
        return await self._collect("DELETE", "")

    async def operations(self) -> tuple[list[OperationFaults], dict[str, str]]:
        """Returns the operations that can get faults, sorted by name, and the failures as in `RuleList`."""
        failures: dict[str, str] = {}
        results = await self._on_nodes(self._nodes, "GET", "/operations", b"", _decode_operations, failures)
        operations: dict[tuple[str, str], OperationFaults] = {}
        for node in sorted(results):
            for entry in results[node]:
                faults = entry.faults | {kind: [] for kind in entry.derived_kinds}
                operations[entry.protocol, entry.operation] = OperationFaults(entry.protocol, entry.operation, faults)
        return [operations[key] for key in sorted(operations)], failures

    async def _collect(self, method: str, path: str) -> RuleList:
        failures: dict[str, str] = {}
        results = await self._on_nodes(self._nodes, method, path, b"", _decode_statuses, failures)
        return RuleList(_merge(results.values()), failures)

    async def _on_nodes(
        self,
        names: Iterable[str],
        method: str,
        path: str,
        body: bytes,
        decode: Callable[[bytes], T],
        failures: dict[str, str],
    ) -> dict[str, T]:
        """Calls nodes in parallel. Returns their results, and adds the others to `failures`."""
        results: dict[str, T] = {}

        async def call(name: str) -> None:
            try:
                status, response = await self._call(self._nodes[name], method, NODE_PATH + path, body)
                if status != 200:
                    raise NodeFailed(response[:300].decode(errors="replace").strip())
                results[name] = decode(response)
            except (NodeFailed, ValueError) as error:
                failures[name] = str(error)

        await asyncio.gather(*map(call, names))
        return results


def _covers(coverage: Coverage, rule: Rule) -> bool:
    """Returns whether a node serves requests that can match the rule and get its fault."""
    return _has_fault(coverage, rule) and not coverage.resource_error


def _kinds_of(coverage: Coverage) -> list[FaultKind]:
    return coverage.kinds + coverage.derived_kinds


def _has_fault(coverage: Coverage, rule: Rule) -> bool:
    if rule.kind not in _kinds_of(coverage):
        return False
    return not rule.code or rule.code.lower() in map(str.lower, coverage.codes)


def _validate(rule: Rule, coverages: Collection[Coverage]) -> None:
    """Raises ValueError unless one of the nodes covers the rule."""
    if any(_covers(coverage, rule) for coverage in coverages):
        return
    errors = [coverage.resource_error for coverage in coverages if _has_fault(coverage, rule)]
    if errors:
        raise ValueError(f"no request can match the resource {rule.pattern.resource!r}: {min(errors)}")
    operations = defaultdict[str, set[str]](set)
    for coverage in coverages:
        for protocol, names in coverage.operations.items():
            operations[protocol].update(names)
    rule.pattern.validate(operations)
    kinds = [kind for kind in KINDS if any(kind in _kinds_of(coverage) for coverage in coverages)]
    if rule.kind in KILL_KINDS and rule.base_kind in kinds:
        raise ValueError(
            f"{rule.kind} needs the cluster of `orrery run` or `orrery explore` on Linux, because it kills only the "
            "processes of their command; start the application with `orrery run -- COMMAND`"
        )
    if rule.kind not in kinds:
        raise ValueError(f"no matching operation has the fault {rule.kind}; they have: {', '.join(kinds)}")
    codes = sorted({code for coverage in coverages for code in coverage.codes})
    nearest = get_close_matches(rule.code, codes, n=1)
    advice = f"did you mean {nearest[0]}?" if nearest else f"they have: {', '.join(codes)}"
    raise ValueError(f"no matching operation has {rule.kind}={rule.code}; {advice}")


def _first_failure(failures: Mapping[str, str]) -> str:
    if not failures:
        return ""
    node = min(failures)
    return f" ({node} did not take part: {failures[node]})"


def _merge(results: Iterable[list[RuleStatus]]) -> list[RuleStatus]:
    merged: dict[str, RuleStatus] = {}
    for statuses in results:
        for status in statuses:
            total = merged.get(status.id)
            if total is None:
                merged[status.id] = status
                continue
            total.added = min(total.added, status.added)
            total.matches += status.matches
            total.hits += status.hits
            total.uncounted += status.uncounted
            total.similar += status.similar
            total.nodes = sorted(total.nodes + status.nodes)
    return sorted(merged.values(), key=lambda status: status.added)
