"""The chain of interceptors of one process."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

from cluster.pipeline.operation import ClientProtocol
from cluster.pipeline.permissions import Permission
from cluster.pipeline.request import ClientRequest
from runtime import Clock

if TYPE_CHECKING:
    from cluster.users.authenticator import Authenticator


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


class Pipeline:
    """The protocols of a process, and the interceptors that their requests pass in the order of installation."""

    def __init__(
        self,
        clock: Clock,
        permissions: Mapping[str, Permission] | None = None,
        authenticator: "Authenticator | None" = None,
    ) -> None:
        self.now_s = clock.monotonic_s
        self.permissions = permissions or {}
        """The service's declared permissions, by gRPC method and HTTP route."""
        self.authenticator = authenticator
        """The verifier of tokens, passwords and certificates, or None in a cluster without users."""
        self.protocols: dict[str, ClientProtocol] = {}
        self.is_active = False
        """Whether an interceptor needs every request, with its resources."""
        self.activity_observers: list[Callable[[], None]] = []
        """The callbacks through which fast paths learn that `is_active` has changed."""
        self.admission_hooks: tuple[Callable[[ClientRequest, object], None], ...] = ()
        self.denial_hooks: tuple[Callable[[ClientRequest, str], None], ...] = ()
        self.finish_hooks: tuple[Callable[[ClientRequest], None], ...] = ()
        self._interceptors: dict[Interceptor, None] = {}
        if authenticator is not None:
            from cluster.pipeline.authorization import Audit, Authorization  # Most clusters have no users.

            self.install(Authorization())
            self.install(Audit(authenticator.access))

    def protocol(self, name: str, span_prefix: str = "") -> ClientProtocol:
        """Returns the protocol with this lower-case name, and creates it at the first call."""
        if name not in self.protocols:
            self.protocols[name] = ClientProtocol(self, name, span_prefix)
        return self.protocols[name]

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
        is_active = any(each.needs_every_request for each in self._interceptors)
        if is_active != self.is_active:
            self.is_active = is_active
            for observer in self.activity_observers:
                observer()

    def _overridden(self, hook: str) -> tuple[Any, ...]:
        default = getattr(Interceptor, hook)
        return tuple(getattr(each, hook) for each in self._interceptors if getattr(type(each), hook) is not default)
