"""The fault rules of one process, and the choice of a request's fault."""

import asyncio
import logging
import weakref
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Any, TypeAlias

from cluster.pipeline.core import UNKNOWN, ClientRequest, FaultSupport, Interceptor, Pipeline
from cluster.pipeline.faults.derived import is_counted
from cluster.pipeline.faults.fault import Delays, Fault
from cluster.pipeline.faults.messages import RULES_NOTICE, Claim, Coverage, NodeOperationFaults, NodeRule, RuleStatus
from cluster.pipeline.faults.rule import (
    BASE_KINDS,
    DELAY,
    ERROR_KINDS,
    KILL_CLIENT,
    KILL_KINDS,
    KINDS,
    OUTAGE,
    FaultKind,
    Rule,
)
from cluster.pipeline.names import format_resource
from cluster.pipeline.permissions import Resource
from cluster.pipeline.request_pattern import RequestPattern
from runtime import Randomness
from runtime.real.command_processes import LocalProcess, find_command_process

RULES_MAX = 256
SIMILAR_REQUESTS_MAX = 5

RemoteClaim: TypeAlias = Callable[[str, str], Awaitable[Claim | None]]
"""Calls `claim` for a rule's ID at the node with an admin address. Returns None if that fails."""

_log = logging.getLogger(__name__)


class _ActiveRule:
    """An installed rule and its counts on this node."""

    def __init__(self, rule_id: str, settings: NodeRule, seed: bytes, added: float) -> None:
        self.id = rule_id
        self.new = settings.new
        self.counter = settings.counter
        """The admin address of the node that numbers the matching requests, or empty if this node does."""
        self.rule = Rule.parse(settings.new.rule)
        if self.rule.sender and not self.rule.sender.isdecimal():
            raise ValueError("a rule that names a function needs `orrery explore --only`")
        self.is_numbered = bool(self.rule.nth) or settings.new.seed is not None
        is_certain = settings.new.probability == 1 and not self.rule.sender
        self.disconnects = self.rule.kind == OUTAGE and self.rule.pattern.operation == "*" and is_certain
        """Whether the rule is an outage of all operations, which also closes and refuses connections."""
        self.has_disconnected = False
        """Whether such an outage has begun on this node. With `#NTH`, it begins at the node's first hit."""
        self.added = added
        self.timer: asyncio.TimerHandle | None = None
        self.matches = 0
        self.hits = 0
        self.uncounted = 0
        """The number of matching requests that the counter node failed to number."""
        self.is_exhausted = False
        """Whether the request with the number `#NTH` has been seen, so that the rule cannot hit again."""
        self.similar: dict[str, None] = {}
        """The names of the requests that resembled the pattern before its first match, in their order of arrival."""
        self._seed = seed
        self._claims = 0

    def applies(self, support: FaultSupport, request: ClientRequest) -> bool:
        """Returns whether a request that the pattern selects can get the rule's fault."""
        if self.rule.sender and not request.connection.endswith(f":{self.rule.sender}"):
            return False
        if _error_code(self.rule, request) is None:
            return False
        if self.is_numbered:
            return is_counted(support, request, self.rule.kind)
        return support.applies_unnumbered(request, self.rule.base_kind)

    def selects_connection(self, protocol: str, resources: Sequence[Resource] = ()) -> bool:
        return self.has_disconnected and self.rule.pattern.matches(protocol, "", map(format_resource, resources))

    def count_connection(self) -> None:
        self.matches += 1
        self.hits += 1

    def record_miss(self, request: ClientRequest) -> None:
        """Remembers a request that the pattern does not select, if it may be the one that the rule was meant for."""
        if self.matches or len(self.similar) >= SIMILAR_REQUESTS_MAX:
            return
        protocol = request.operation.protocol.name
        resources = [format_resource(resource) for resource in request.resources]
        if self.rule.pattern.resembles(protocol, request.operation.name, resources):
            name = ":".join([protocol, request.operation.name, *resources[:1]])
            self.similar[name] = None

    def claim(self) -> Claim:
        """Numbers a matching request, and decides whether it gets the fault."""
        self._claims += 1
        nth = self.rule.nth
        is_hit = self._claims == nth if self.rule.hits_once else self._claims >= nth
        if is_hit and self.new.probability < 1:
            draw = blake2b(self._claims.to_bytes(8), key=self._seed, digest_size=8).digest()
            is_hit = int.from_bytes(draw) < self.new.probability * 2**64
        is_exhausted = self.rule.hits_once and self._claims >= nth
        return Claim(is_hit, is_exhausted)

    def withdraw_hit(self, reference: weakref.ref[ClientRequest], fault: Fault) -> None:
        request = reference()
        if request is not None and request.fault is fault:
            request.fault = None
            self.hits -= 1


class FaultInjector(Interceptor):
    """The rules of one process. It is installed, and is `Pipeline.fault_injector`, only while it has work."""

    needs_every_request = True

    def __init__(
        self, pipeline: Pipeline, node: str, random: Randomness, claim_remotely: RemoteClaim, processes_dir: str = ""
    ) -> None:
        """Creates an injector. Without `processes_dir`, it offers no fault that kills a client."""
        self._pipeline = pipeline
        self._node = node
        self._random = random
        self._claim_remotely = claim_remotely
        self._processes_dir = processes_dir
        self._rules: dict[str, _ActiveRule] = {}
        self._delays = Delays()
        self._records_kinds = False

    # ---- the protocols' interface

    @property
    def longest_delay_s(self) -> float:
        """The longest delay of any rule. A node that forwards a request must wait that much longer for the response."""
        return max((active.rule.wait_s for active in self._rules.values()), default=0.0)

    @property
    def has_forwarded_rules(self) -> bool:
        """Whether another node may inject a fault into a request that this node forwards."""
        return any(self._is_forwarded(active.rule) for active in self._rules.values())

    def _is_forwarded(self, rule: Rule) -> bool:
        return any(map(rule.pattern.matches_protocol, self._pipeline.forwarded_protocols))

    def patterns_of(self, protocol: str) -> list[RequestPattern]:
        """Returns the patterns of a protocol's rules, for all operations: a queued Redis command names keys of EXEC."""
        patterns = (active.rule.pattern for active in self._rules.values())
        return [pattern for pattern in patterns if pattern.matches_protocol(protocol)]

    async def choose(self, request: ClientRequest) -> Fault | None:
        """Returns the fault of an admitted request whose resources are recorded.

        Call it once for each request. A poll may call it again with its result, if no rule applies both times.
        """
        choice = self.choose_or_defer(request)
        if choice is None or isinstance(choice, Fault):
            return choice
        return await choice

    def has_rule_for(self, kind: FaultKind) -> bool:
        """Returns whether any rule has a fault. A protocol can then keep the history that `stale` needs."""
        return any(active.rule.kind == kind for active in self._rules.values())

    def refuses_connection(self, handshake: ClientRequest) -> bool:
        """Returns whether an outage refuses a new connection, and marks its handshake, which gets no other faults."""
        for active in self._rules.values():
            if active.selects_connection(handshake.operation.protocol.name):
                handshake.fault = self._start_fault(active, handshake)
                active.count_connection()
                return True
        return False

    def choose_or_defer(self, request: ClientRequest) -> Fault | Coroutine[Any, Any, Fault | None] | None:
        """Like `choose`, but returns a coroutine only if another node has to number the request."""
        operation = request.operation
        support = operation.protocol.fault_support
        if support is None or operation.name == UNKNOWN or request.is_internal:
            return None
        kinds = support.kinds(operation)
        if self._records_kinds:
            offered = [*_in_order(kinds), *self._derive(kinds)]
            earlier = request.fault_kinds  # A poll is offered to the rules twice.
            request.fault_kinds = [kind for kind in offered if kind in earlier or is_counted(support, request, kind)]
        matching = []
        for active in self._rules.values():
            if active.rule.base_kind not in kinds:
                continue
            if not support.selects(request, active.rule.pattern):
                active.record_miss(request)
            elif active.applies(support, request):
                matching.append(active)
        for active in matching:
            active.matches += 1
        matching = [active for active in matching if not active.is_exhausted]
        if any(active.counter for active in matching):
            return self._claim_and_inject(request, matching)
        return self._inject(request, matching, [active.claim() for active in matching])

    async def _claim_and_inject(self, request: ClientRequest, matching: Sequence[_ActiveRule]) -> Fault | None:
        # All claims start before any is awaited, so that they can share a call.
        started: list[Claim | Awaitable[Claim | None]] = []
        for active in matching:
            if active.counter:
                started.append(self._claim_remotely(active.counter, active.id))
            else:
                started.append(active.claim())
        claims: list[Claim | None] = []
        for claim in started:
            if isinstance(claim, Claim):
                claims.append(claim)
            else:
                claims.append(await claim)
        return self._inject(request, matching, claims)

    def _inject(
        self, request: ClientRequest, matching: Sequence[_ActiveRule], claims: Sequence[Claim | None]
    ) -> Fault | None:
        """Gives a request the fault of the oldest rule that hits it. Rules that hit only once go first."""
        for active, claim in sorted(zip(matching, claims, strict=True), key=_hits_repeatedly):
            if active.id not in self._rules:  # It was removed while another node numbered the request.
                continue
            if claim is None:
                active.uncounted += 1
                continue
            active.is_exhausted |= claim.is_exhausted
            if not claim.is_hit or request.fault is not None:
                continue
            request.fault = self._start_fault(active, request)
            if request.fault is not None:
                active.hits += 1
            if active.disconnects and not active.has_disconnected:
                active.has_disconnected = True
                # The request's own connection is still executing it.
                asyncio.get_running_loop().call_soon(self._close_connections, active)
        return request.fault

    def _close_connections(self, active: _ActiveRule) -> None:
        selected: dict[Callable[[], object], None] = {}  # A connection is listed for each of its requests.
        for list_connections in self._pipeline.connection_listers:
            for connection in list_connections():
                if active.selects_connection(connection.protocol, connection.resources):
                    selected[connection.close] = None
        for close in selected:
            active.count_connection()
            close()

    def _start_fault(self, active: _ActiveRule, request: ClientRequest) -> Fault | None:
        """Returns the fault for a request that a rule has selected, or None if the request cannot get it."""
        rule = active.rule
        if rule.kind == DELAY and self._delays.is_full:
            return None
        code = _error_code(rule, request) or ""
        # A cycle would keep the request's body until the next collection.
        withdraw = partial(active.withdraw_hit, weakref.ref(request))
        operation = request.operation
        fault = Fault(rule, code, operation.protocol.name, operation.name, self._delays, withdraw)
        if rule.kind not in KILL_KINDS:
            return fault
        sender = self._find_killable_sender(request)
        if sender is None:
            return None
        if rule.kind == KILL_CLIENT:
            return fault if sender.kill() else None
        fault.kill_client = sender.kill
        return fault

    def _find_killable_sender(self, request: ClientRequest) -> LocalProcess | None:
        _, _, port = request.connection.rpartition(":")
        if not self._processes_dir or not port.isdecimal():
            return None
        return find_command_process(self._processes_dir, int(port))

    def _derive(self, kinds: Collection[FaultKind]) -> list[FaultKind]:
        """Returns the faults that this process derives from an operation's own."""
        derived = [kind for kind, base_kind in BASE_KINDS.items() if base_kind in kinds]
        if self._processes_dir:
            return derived
        return [kind for kind in derived if kind not in KILL_KINDS]

    # ---- the admin port's interface

    def coverage(self, rule: Rule) -> Coverage:
        """Returns this node's operations, and the faults and error codes of those that match a rule."""
        operations: dict[str, list[str]] = {}
        kinds: set[FaultKind] = set()
        codes: dict[str, None] = {}
        resource = rule.pattern.resource
        resource_errors = list[str]()
        for name, protocol in self._pipeline.protocols.items():
            support = protocol.fault_support
            if support is None:
                continue
            operations[name] = []
            if not rule.pattern.matches_protocol(name):
                continue
            for operation in protocol.operations:
                if operation.name == UNKNOWN:
                    continue
                supported_kinds = support.kinds(operation)
                if not supported_kinds:
                    continue
                operations[name].append(operation.name)
                if not rule.pattern._replace(resource="*").matches(name, operation.name, ()):
                    continue
                kinds |= supported_kinds
                if rule.base_kind in supported_kinds and resource != "*":
                    resource_errors.append(support.resource_error(operation, rule.base_kind, resource))
                if rule.kind in ERROR_KINDS & supported_kinds:
                    codes |= dict.fromkeys(support.error_codes(operation, rule.kind))
        # The resource is invalid only if it is invalid for every matching operation.
        resource_error = resource_errors[0] if resource_errors and all(resource_errors) else ""
        is_forwarded = self._is_forwarded(rule)
        return Coverage(operations, _in_order(kinds), list(codes), is_forwarded, resource_error, self._derive(kinds))

    def operations(self) -> list[NodeOperationFaults]:
        """Returns the operations that can get faults."""
        operations = []
        for name, protocol in self._pipeline.protocols.items():
            support = protocol.fault_support
            if support is None:
                continue
            for operation in protocol.operations:
                if operation.name == UNKNOWN:
                    continue
                kinds = support.kinds(operation)
                if not kinds:
                    continue
                codes_by_kind: dict[FaultKind, list[str]] = {kind: [] for kind in _in_order(kinds)}
                for kind, codes in codes_by_kind.items():
                    if kind in ERROR_KINDS:
                        codes.extend(support.error_codes(operation, kind))
                operations.append(NodeOperationFaults(name, operation.name, codes_by_kind, self._derive(kinds)))
        return operations

    def add(self, rule_id: str, settings: NodeRule) -> RuleStatus:
        """Adds a rule. Raises ValueError."""
        if rule_id in self._rules:
            raise ValueError(f"the rule {rule_id} exists")
        if len(self._rules) >= RULES_MAX:
            raise ValueError(f"{self._node} has {RULES_MAX} rules, which is the maximum; remove some")
        new = settings.new
        seed = self._random.bytes(8) if new.seed is None else new.seed.to_bytes(8)
        active = self._rules[rule_id] = _ActiveRule(rule_id, settings, seed, self._pipeline.clock.wall_s())
        if new.duration_s is not None:
            active.timer = asyncio.get_running_loop().call_later(new.duration_s, self.remove, rule_id)
        _log.info("a fault rule was added", extra={"id": rule_id, "fault": active.rule.kind})
        self._update_installation()
        if active.disconnects and not active.rule.nth:
            active.has_disconnected = True
            self._close_connections(active)
        return self._status_of(active)

    def claim(self, rule_id: str) -> Claim | None:
        """Numbers another node's request. Returns None without the rule, for example if this node has restarted."""
        return self._rules[rule_id].claim() if rule_id in self._rules else None

    def remove(self, rule_id: str) -> list[RuleStatus]:
        """Removes a rule, and returns it if it existed. Its delays continue."""
        with suppress(KeyError):
            active = self._rules.pop(rule_id)
            if active.timer is not None:
                active.timer.cancel()
            self._update_installation()
            return [self._status_of(active)]
        return []

    def clear(self) -> list[RuleStatus]:
        """Removes and returns all rules, and ends all delays."""
        self._delays.release()
        return [status for rule_id in tuple(self._rules) for status in self.remove(rule_id)]

    def notices(self) -> list[str]:
        """Returns the warning for `orrery status`. It is public, so it omits the rules, which can name keys."""
        return [RULES_NOTICE] if self._rules else []

    async def clear_and_wait(self) -> list[RuleStatus]:
        """Like `clear`, but returns only when the delayed requests cannot overwrite the caller's next writes."""
        removed = self.clear()
        await self._delays.wait_for_released()
        return removed

    def statuses(self) -> list[RuleStatus]:
        return [self._status_of(active) for active in self._rules.values()]

    def record_kinds(self, is_wanted: bool) -> None:
        """Sets whether requests get their `fault_kinds`, which the request log needs for its hints."""
        self._records_kinds = is_wanted
        self._update_installation()

    async def close(self) -> None:
        self.clear()
        await self._delays.close()

    def _status_of(self, active: _ActiveRule) -> RuleStatus:
        timer = active.timer
        now_s = asyncio.get_running_loop().time()
        return RuleStatus(
            id=active.id,
            rule=active.rule.text,
            probability=active.new.probability,
            seed=active.new.seed,
            remaining_s=None if timer is None else round(max(0.0, timer.when() - now_s), 3),
            added=active.added,
            matches=active.matches,
            hits=active.hits,
            uncounted=active.uncounted,
            nodes=[self._node],
            similar=list(active.similar),
        )

    def _update_installation(self) -> None:
        if self._rules or self._records_kinds:
            self._pipeline.fault_injector = self
            self._pipeline.install(self)
        else:
            self._pipeline.fault_injector = None
            self._pipeline.remove(self)


def _in_order(kinds: Collection[FaultKind]) -> list[FaultKind]:
    return [kind for kind in KINDS if kind in kinds]


def _hits_repeatedly(rule_and_claim: tuple[_ActiveRule, Claim | None]) -> bool:
    active, _ = rule_and_claim
    return not active.rule.hits_once


def _error_code(rule: Rule, request: ClientRequest) -> str | None:
    """Returns the name of a rule's error, None if the request cannot get that error, or empty for another fault."""
    support = request.operation.protocol.fault_support
    if rule.kind not in ERROR_KINDS or support is None:
        return ""
    for code in support.error_codes(request.operation, rule.kind):
        if not support.error_applies(request, code):
            continue
        if not rule.code or rule.code.lower() == code.lower():
            return code
    return None
