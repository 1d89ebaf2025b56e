"""Types shared by the registry's components: errors, and the catalogue's views of nodes, instances and checks.

`MemoryCatalogue` is this process's replica of the data in kv; reads never block. `CatalogueRegistrar` writes to kv.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import NamedTuple

from services.registry.domain import CheckDefinition, CheckState, Health, Instance, RegistryNode


class RegistryError(Exception):
    """A failed request. The message is meant for the user."""


class InvalidRequest(RegistryError):
    """The request is invalid. The message names the field."""


class NotFound(RegistryError):
    """The node, instance or check does not exist."""


class AlreadyExists(RegistryError):
    """The error raised when an ID is already used by another service or instance."""


class PermissionDenied(RegistryError):
    """The client lacks a grant for the service or node, or its name is reserved."""


class NotTtlCheck(RegistryError):
    """The check does not accept heartbeats, because it is not a TTL check."""


class OperationFailed(RegistryError):
    """An operation on a key or a session is not possible in the current state. The message is Consul's."""


class ResponseTooLarge(RegistryError):
    """A listing exceeds its size limit."""


class StoreUnavailable(RegistryError):
    """kv did not respond. If `definite` is set, the write has not happened and never will."""

    def __init__(self, message: str, *, definite: bool) -> None:
        super().__init__(message)
        self.definite = definite


@contextmanager
def after_partial_write(may_have_written: bool = True) -> Iterator[None]:
    """Makes a StoreUnavailable in the block indefinite if another write of the same request may have taken effect."""
    try:
        yield
    except StoreUnavailable as error:
        error.definite &= not may_have_written
        raise


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A check and its current state."""

    node: str
    definition: CheckDefinition
    state: CheckState
    service: str
    """The name of the checked service, or an empty string for a node check."""
    index: int
    """The kv revision at which the check last changed."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A service instance with its health status."""

    instance: Instance
    node: RegistryNode
    checks: Sequence[HealthCheck]
    """The checks of the instance and of its node."""
    health: Health
    """The worst health among `checks`, or passing if there are no checks."""
    index: int
    """The revision of the latest change of the instance, its node or its checks."""

    @property
    def address(self) -> str:
        """The instance's own address, or else its node's."""
        return self.instance.address or self.node.address


@dataclass(frozen=True, slots=True)
class NodeView:
    """A node, its checks and its instances."""

    node: RegistryNode
    checks: Sequence[HealthCheck]
    """Checks of the node itself, not of its instances."""
    instances: Sequence[Instance]
    index: int


class WatchTopicKind(StrEnum):
    """The parts of the catalogue whose changes a blocking query can wait for."""

    SERVICES = "services"
    """The names of all services and their tags, without their health."""
    SERVICE = "service"
    """The endpoints of one service, with their health."""
    NODES = "nodes"
    NODE = "node"
    CHECKS = "checks"
    """The checks of all nodes and services."""
    ALL = "all"
    KEY = "key"
    """One key of Consul's key-value store. `KeyValueReplica` has the indexes of this and the following kinds."""
    KEY_PREFIX = "key-prefix"
    SESSIONS = "sessions"


class WatchTopic(NamedTuple):
    """A part of the catalogue with its own index, on which a query can block. `name` is the service or node name."""

    kind: WatchTopicKind
    name: str = ""


@dataclass(frozen=True, slots=True)
class CatalogueStaleness:
    """How far this process's copy of the catalogue may lag behind kv."""

    is_stale: bool
    behind_ms: int
    """Milliseconds since the last contact with kv, or 0 if the replica is not stale."""


class CatalogueChangeKind(Enum):
    """The kind of record that a catalogue change affects."""

    INSTANCE = "instance"
    CHECK = "check"
    """The definition or the state of a health check has changed."""
    NODE = "node"
    BEAT = "beat"
    """The heartbeat of a TTL check has expired or resumed."""
    PROCESS = "process"
    """A registry process has joined or left. `node` is its name."""
    RESET = "reset"
    """The catalogue was reloaded from kv, so any record may have changed."""


class CatalogueChange(NamedTuple):
    """A notification that a node, instance or check was created, changed or removed."""

    kind: CatalogueChangeKind
    node: str
    id: str
    """The id of the instance or check; empty for a node. Instance ids are as registered; other ids are case-folded."""
    service: str
    """The case-folded name of the affected instance's service, or empty for a node or a node's check."""
    revision: int
    """The kv revision at which the change occurred."""


@dataclass(frozen=True, slots=True)
class TtlHeartbeat:
    """A heartbeat of a TTL check, with its status."""

    node: str
    check_id: str
    health: Health
    output: str = ""
