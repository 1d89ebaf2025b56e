"""The pipeline of one process, its protocols and operations, and the requests that pass it."""

import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Protocol

from cluster.pipeline.caller import Caller
from cluster.pipeline.counts import OperationCounts
from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, ERROR_AFTER, ERROR_KINDS, NETWORK_KINDS, FaultKind
from cluster.pipeline.log_entry import LoggedStatement, Role
from cluster.pipeline.names import clip_resource, format_resource
from cluster.pipeline.outcomes import DENIED, OK, PARTIAL, REJECTED, Outcome
from cluster.pipeline.permissions import PUBLIC, Permission, Resource, ResourceFinder
from cluster.users.tokens import INTERNAL, ROOT
from runtime import Clock

if TYPE_CHECKING:
    from cluster.pipeline.faults.fault import Fault
    from cluster.pipeline.request_pattern import RequestPattern
    from cluster.telemetry.series import Distribution
    from cluster.users.authenticator import Authenticator
    from net.tracing import Span

UNKNOWN = "unknown"
"""The name for requests that match no operation. Clients therefore cannot create metric series."""
HEALTH = "health"
"""The protocol of health checks, which are not counted as load, and are logged only if they fail."""
RESOURCES_MAX = 16
"""The number of resources that a request remembers, besides one for each fault rule that matches none of them."""

_REDUNDANT_FOR_READS = (DROP_REQUEST, ERROR_AFTER, DELAY)

_log = logging.getLogger(__name__)


class Operation:
    """One kind of request. `ClientProtocol.operation` creates it."""

    def __init__(
        self,
        protocol: "ClientProtocol",
        name: str,
        permission: Permission | None,
        *,
        is_write: bool,
        span_name: str,
        route: str,
    ) -> None:
        self.protocol = protocol
        self.pipeline = protocol.pipeline
        self.name = name
        self.permission = permission
        """The permission that `ClientRequest.admit` checks. None admits only the cluster key."""
        self.is_public = permission is not None and permission.is_public
        self.is_write = is_write
        self.span_name = span_name
        self.route = route
        """The path template of a REST operation, or empty."""
        self.has_own_counts = False
        """Whether `ClientProtocol.own_counts` reports this operation, so that the pipeline does not count it again."""
        self.durations: dict[tuple[Outcome, int, str, bool], Distribution] = {}
        """The durations of the finished requests, by the fields of `Result`."""


class ClientProtocol:
    """A protocol that this process serves to clients. `Pipeline.protocol` creates it."""

    def __init__(self, pipeline: "Pipeline", name: str, span_prefix: str) -> None:
        self.pipeline = pipeline
        self.name = name
        self._span_prefix = span_prefix or name
        self.operations: list[Operation] = []
        self.own_counts: Callable[[], Iterable[OperationCounts]] = lambda: ()
        """The counters of a fast path, which count all requests of the operations that have `has_own_counts`."""
        self.fault_support: FaultSupport | None = None
        """The faults that the protocol can inject, or None if rules cannot select it."""

    def operation(
        self,
        name: str,
        permission: Permission | None = PUBLIC,
        *,
        is_write: bool | None = None,
        span_name: str = "",
        route: str = "",
        has_own_counts: bool = False,
    ) -> Operation:
        """Declares an operation, with its name in the protocol's specification. Several may share a name.

        By default, it is a write if its permission says so, and its spans are named `PREFIX.NAME`.
        """
        if is_write is None:
            is_write = permission is None or permission.is_write
        span_name = span_name or f"{self._span_prefix}.{name}"
        operation = Operation(self, name, permission, is_write=is_write, span_name=span_name, route=route)
        operation.has_own_counts = has_own_counts
        self.operations.append(operation)
        return operation


class ClientRequest(Caller):
    """A request in the pipeline. Attributes that most requests never set have class-level defaults."""

    resources: tuple[Resource, ...] = ()
    """The names that the request uses. They are collected only while the pipeline is active."""
    has_more_resources = False
    """Whether the request uses more than RESOURCES_MAX resources, so that `resources` may be incomplete."""
    sought_patterns: "Sequence[RequestPattern]" = ()
    """The fault rules' patterns that match none of `resources`. They are set with `has_more_resources`."""
    is_write: bool | None = None
    """Overrides the operation's `is_write`, for an operation that reads or writes depending on its input."""
    is_long_poll = False
    """Whether the request waits for an event, so that its duration says nothing about the server's latency."""
    ends_stream = False
    """Whether this is the end of a stream or blocking call, whose start was reported as RECEIVED."""
    span: "Span | None" = None
    code = ""
    """The protocol's name for the error. It becomes a metric label, so clients must not be able to choose it."""
    message = ""
    """The error message. It may quote the request's values, but never credentials."""
    warning = ""
    """A description of doubtful input that was accepted. It may quote names, but no values."""
    fault: "Fault | None" = None
    fault_kinds: Sequence[FaultKind] = ()
    """The faults that the request could get. They are collected only while the request log records hints."""
    _required: "list[tuple[str, Resource, str]] | None" = None
    """The grants that `require` has checked before `admit`. A fault rule can then hold the request back."""
    _is_admitted = False
    outcome: Outcome = OK
    status = 0
    duration_s = 0.0

    def __init__(self, operation: Operation, connection: str) -> None:
        """Starts a request. A protocol may replace `operation` until it calls `admit`."""
        self.operation = operation
        self.connection = connection
        self.started_s = operation.pipeline.now_s()

    @property
    def claims_internal(self) -> bool:
        """Whether the client calls itself one of Orrery's own processes (`net.bearer.INTERNAL_CLIENT`)."""
        return False

    @property
    def is_internal(self) -> bool:
        """Whether the request is Orrery's own. A user with limited grants cannot hide by claiming so."""
        return self.user == INTERNAL or (self.user in ("", ROOT) and self.claims_internal)

    def logged_statement(self) -> LoggedStatement | None:
        """Returns the normalized statement of a request in a query language, or None."""
        return None

    def add_resource(self, resource: Resource) -> None:
        """Records a name or range that the request uses. It must never be a value or a secret."""
        if not resource or not self.operation.pipeline.is_active:
            return
        resource = clip_resource(resource)  # A stream keeps its resources until it ends.
        if resource in self.resources:
            return
        if len(self.resources) < RESOURCES_MAX:
            self.resources += (resource,)
            return
        if not self.has_more_resources:
            self.has_more_resources = True
            injector = self.operation.pipeline.fault_injector
            if injector is not None:
                patterns = injector.patterns_of(self.operation.protocol.name)
                self.sought_patterns = _unmatched(patterns, self.resources)
        # Beyond the limit, a resource is kept only if it is the first to match a fault rule.
        unmatched_before = self.sought_patterns
        if unmatched_before:
            self.sought_patterns = _unmatched(unmatched_before, (resource,))
            if len(self.sought_patterns) < len(unmatched_before):
                self.resources += (resource,)

    def clear_resources(self) -> None:
        self.resources = ()
        self.has_more_resources = False

    def describe(self, subject: object) -> None:
        """Records the resources that the operation's permission finds in a request message or in path parameters."""
        permission = self.operation.permission
        if permission is None or not self.operation.pipeline.is_active:
            return
        find = permission.logged_resource or permission.resource
        if find is not None:
            self.find_resources(_listed_resources, find, subject)

    def find_resources(self, find: Callable[..., Iterable[Resource]], *arguments: object) -> None:
        """Records the resources that `find` yields, until no further one can be needed or it fails."""
        try:
            for resource in find(*arguments):
                self.add_resource(resource)
                if self.has_more_resources and not self.sought_patterns:
                    return
        except Exception:  # noqa: BLE001 - the result must not depend on the request log
            # The usual cause is invalid input, which the handler rejects.
            _log.debug("cannot find the resources of %s", self.operation.span_name, exc_info=True)

    def admit(self, subject: object = None) -> None:
        """Passes the request to the interceptors before it is executed. Raises AccessDenied.

        `subject` is the request message or the path parameters, in which the permission finds the resource.
        """
        pipeline = self.operation.pipeline
        if pipeline.is_active and subject is not None:
            self.describe(subject)
        for hook in pipeline.admission_hooks:
            hook(self, subject)
        self._is_admitted = True

    def admit_again(self, subject: object = None) -> None:
        """Repeats `admit` and `require` with the current users, after a request was held back. Raises AccessDenied."""
        self.require_valid_credentials()
        self.admit(subject)
        for action, resource, kind in self._required or ():
            super().require(action, resource, kind)

    def require(self, action: str, resource: Resource = None, kind: str = "") -> None:
        """Records a resource, and raises AccessDenied unless the client may perform an action on it."""
        if self.operation.pipeline.is_active:
            self.add_resource(resource)
        if self.principal is not None:
            super().require(action, resource, kind)
            if not self._is_admitted:
                self._required = self._required or []
                self._required.append((action, resource, kind))

    def _record_denial(self, detail: str) -> None:
        self.denial = self.denial or detail
        for hook in self.operation.pipeline.denial_hooks:
            hook(self, detail)

    def set_error(self, code: str, message: str = "") -> None:
        """Records the request's error. In a successful request, it marks a failed item, and the outcome is PARTIAL."""
        self.code = code
        self.message = message

    def finish(self, outcome: Outcome, status: int = 0) -> None:
        """Passes the finished request to the interceptors. A protocol calls it once. `status` is the HTTP status."""
        pipeline = self.operation.pipeline
        if self.code and outcome == OK:
            outcome = PARTIAL
        elif self.denial and outcome == REJECTED:
            outcome = DENIED
        self.outcome = outcome
        self.status = status
        self.duration_s = pipeline.now_s() - self.started_s
        for hook in pipeline.finish_hooks:
            hook(self)


def _unmatched(patterns: "Iterable[RequestPattern]", resources: Iterable[Resource]) -> "list[RequestPattern]":
    names = [*map(format_resource, resources)]
    return [pattern for pattern in patterns if not pattern.matches_resources(names)]


def _listed_resources(find: ResourceFinder, subject: object) -> Iterable[Resource]:
    resources = find(subject)
    return resources if isinstance(resources, list) else (resources,)


class Interceptor:
    """A step that all protocols share. The pipeline calls only the methods that a subclass overrides."""

    needs_every_request: ClassVar[bool] = False
    """Whether fast paths must send their requests through the pipeline while this interceptor is installed."""

    def on_admission(self, request: ClientRequest, subject: object) -> None:
        """Called before a request is executed. It may raise AccessDenied."""

    def on_denial(self, request: ClientRequest, detail: str) -> None:
        """Called for each denial. A batch can have several, and a stream can be denied long before it ends."""

    def on_finish(self, request: ClientRequest) -> None:
        """Called when a request's outcome is known. It must not raise."""


class FaultSupport:
    """The faults of one protocol. It may offer only behavior that the original system can show.

    The methods must be cheap and must not raise. Those that take a request may use what the protocol has stored in it.
    """

    operations_without_resources: frozenset[str] = frozenset()
    """The names of the operations for which `has_resources` returns False by default."""
    roles: ClassVar[Mapping[str, Role]] = {}
    """The role of each operation that has one, by its name."""

    def kinds(self, operation: Operation) -> frozenset[FaultKind]:
        """Returns the faults that some requests of an operation can get. A rule for any other fault is rejected."""
        return NETWORK_KINDS | {kind for kind in ERROR_KINDS if self.error_codes(operation, kind)}

    def error_codes(self, operation: Operation, kind: FaultKind) -> Sequence[str]:
        """Returns the names of the errors of `error` or `error-after`. The first is the default."""
        return ()

    def has_resources(self, operation: Operation, kind: FaultKind) -> bool:
        """Returns False if no request of an operation has a resource at the time when it can get a fault."""
        return operation.name not in self.operations_without_resources

    def resource_error(self, operation: Operation, kind: FaultKind, resource: str) -> str:
        """Returns the reason that no request can match a resource pattern other than `*`, or an empty string."""
        if self.has_resources(operation, kind):
            return ""
        return f"{operation.name} has no resource when it gets the fault {kind}; remove the resource from the rule"

    def selects(self, request: ClientRequest, pattern: "RequestPattern") -> bool:
        """Returns whether a rule's pattern matches a request."""
        operation = request.operation
        return pattern.matches(operation.protocol.name, operation.name, map(format_resource, request.resources))

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Returns whether an admitted request can get one of its operation's faults. Only then does `#NTH` count it."""
        return True

    def error_applies(self, request: ClientRequest, code: str) -> bool:
        """Returns whether a request can get one of its operation's errors. Its default is the first that it can get."""
        return True

    def applies_unnumbered(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Takes the place of `applies` for a rule without `#NTH` or a seed.

        The number of empty polls depends on timing, so they are not numbered, but can get the fault of such a rule.
        """
        return self.applies(request, kind)

    def is_worth_exploring(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Returns whether `orrery explore` should try a fault on a request that has finished without one.

        Handshakes and heartbeats are not worth it, nor is a fault that the client cannot distinguish from another one.
        """
        return self.has_effects(request) or kind not in _REDUNDANT_FOR_READS

    def is_poll(self, request: ClientRequest) -> bool:
        """Returns whether a finished request has asked for new messages or events, whether or not it got any."""
        return request.is_long_poll

    def has_effects(self, request: ClientRequest) -> bool:
        """Returns whether a finished request is a write."""
        return request.operation.is_write if request.is_write is None else request.is_write

    def is_idempotent(self, request: ClientRequest) -> bool:
        """Returns False if applying a request twice stores something else than applying it once, as INCR does."""
        return True

    def is_in_transaction(self, request: ClientRequest) -> bool:
        """Returns whether a request leaves a transaction open, which the loss of its connection rolls back."""
        return False

    def expiry_s(self, request: ClientRequest) -> float:
        """Returns the TTL, lease or visibility timeout that a finished request has started, or 0."""
        return 0.0

    def identity(self, request: ClientRequest) -> str:
        """Returns a digest of a request's statement or script, or an empty string. It must not depend on values."""
        return ""

    def block_s(self, request: ClientRequest) -> float | None:
        """Returns the timeout of a blocking read, 0 if it has none, or None for another request."""
        return None


class OpenConnection(NamedTuple):
    """A client's connection, which an outage of its protocol closes. It is never one of Orrery's own."""

    protocol: str
    close: Callable[[], object]
    resources: Sequence[Resource] = ()
    """The resources of the request in progress, if an outage of one of them should close the connection."""


class FaultChooser(Protocol):
    """The part of `FaultInjector` that protocols use."""

    @property
    def longest_delay_s(self) -> float: ...

    @property
    def has_forwarded_rules(self) -> bool: ...

    def has_rule_for(self, kind: FaultKind) -> bool: ...

    def refuses_connection(self, handshake: ClientRequest) -> bool: ...

    def patterns_of(self, protocol: str) -> "list[RequestPattern]": ...

    async def choose(self, request: ClientRequest) -> "Fault | None": ...

    def choose_or_defer(self, request: ClientRequest) -> "Fault | Coroutine[Any, Any, Fault | None] | None": ...


class Pipeline:
    """The protocols of a process, and the interceptors that their requests pass in the order of installation."""

    def __init__(self, clock: Clock, permissions: Mapping[str, Permission] | None = None) -> None:
        self.now_s = clock.monotonic_s
        self.clock = clock
        self.permissions = permissions or {}
        """The service's declared permissions, by gRPC method and HTTP route."""
        self.authenticator: Authenticator | None = None
        """The verifier of tokens, passwords and certificates, or None in a cluster without users."""
        self.protocols: dict[str, ClientProtocol] = {}
        self.forwarded_protocols: frozenset[str] = frozenset()
        """The protocols whose requests this process passes on to other nodes. It gets their fault rules too."""
        self.is_active = False
        """Whether an interceptor needs every request, with its resources."""
        self.fault_injector: FaultChooser | None = None
        """The injector, while protocols must ask it for each request's fault. The pipeline is then active."""
        self.connection_listers: list[Callable[[], Iterable[OpenConnection]]] = []
        """For each client port, the function that lists its connections when an outage begins."""
        self.activity_observers: list[Callable[[], None]] = []
        """The callbacks through which fast paths learn that `is_active` has changed."""
        self.admission_hooks: tuple[Callable[[ClientRequest, object], None], ...] = ()
        self.denial_hooks: tuple[Callable[[ClientRequest, str], None], ...] = ()
        self.finish_hooks: tuple[Callable[[ClientRequest], None], ...] = ()
        self._interceptors: dict[Interceptor, None] = {}

    def protocol(self, name: str, span_prefix: str = "") -> ClientProtocol:
        """Returns the protocol with this lower-case name, and creates it at the first call."""
        if name not in self.protocols:
            self.protocols[name] = ClientProtocol(self, name, span_prefix)
        return self.protocols[name]

    def remove_protocols(self) -> None:
        """Forgets the protocols and ports of a service that has stopped. The interceptors stay."""
        self.protocols.clear()
        self.connection_listers.clear()
        self.activity_observers.clear()

    def install(self, interceptor: Interceptor) -> None:
        """Appends an interceptor, unless it is installed."""
        self._interceptors[interceptor] = None
        self._rebuild()

    def remove(self, interceptor: Interceptor) -> None:
        """Removes an interceptor, if it is installed."""
        self._interceptors.pop(interceptor, None)
        self._rebuild()

    def _rebuild(self) -> None:
        self.admission_hooks = self._overridden("on_admission")
        self.denial_hooks = self._overridden("on_denial")
        self.finish_hooks = self._overridden("on_finish")
        is_active = any(interceptor.needs_every_request for interceptor in self._interceptors)
        if is_active != self.is_active:
            self.is_active = is_active
            for observer in self.activity_observers:
                observer()

    def _overridden(self, hook: str) -> tuple[Any, ...]:
        """Returns the method `hook` of each interceptor whose class overrides it."""
        default = getattr(Interceptor, hook)
        overriding = [step for step in self._interceptors if getattr(type(step), hook) is not default]
        return tuple(getattr(interceptor, hook) for interceptor in overriding)
