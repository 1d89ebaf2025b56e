"""The replicated state of the catalog, and its commands and queries.

The state holds one pointer to an immutable metadata file for each table and view. Invariants: the parent of every
namespace exists, and no entry lies in a directory that is waiting to be purged.
"""

from typing import TypeVar

from msgspec import Struct

from cluster.replica import Command, Query
from services.tables import errors
from services.tables.errors import CatalogError, require
from services.tables.mirror.definition import Mirror, MirrorStatus
from services.tables.names import SEPARATOR, Identifier, Kind, Levels
from services.tables.warehouse import contains, enclosing_directories

ResultT = TypeVar("ResultT")

NAMESPACES_MAX = 1000
ENTRIES_MAX = 10_000
PURGES_MAX = 10_000
NAMESPACE_PROPERTIES_BYTES_MAX = 8192
OUTCOMES_MAX = 50_000
"""The number of idempotency keys that are kept. The oldest is evicted first."""


class Entry(Struct, frozen=True):
    """The pointer of a table or view."""

    kind: Kind
    uuid: str
    location: str
    metadata_location: str
    digest: str = ""
    """The hash of the metadata file's JSON. S3 clients can overwrite the file, so its location does not identify it."""
    size: int = 0
    """The bytes of that JSON."""
    shared_directories: tuple[str, ...] = ()
    """The assigned directories other than `location` in which the table has had files. They must not be purged."""

    @property
    def directories(self) -> tuple[str, ...]:
        """All directories that are known to contain files of the table or view."""
        return self.location, self.metadata_location.rpartition("/")[0], *self.shared_directories


class Namespace(Struct):
    """A namespace with its tables and views, by name."""

    properties: dict[str, str] = {}
    entries: dict[str, Entry] = {}


class Failure(Struct, frozen=True):
    """The error with which a request ended."""

    code: str
    message: str


class CatalogState(Struct):
    """All namespaces, tables and views."""

    namespaces: dict[str, Namespace] = {}
    """The namespaces, by their levels joined with SEPARATOR."""
    outcomes: dict[bytes, Failure | None] = {}
    """The outcomes of recent requests with an idempotency key, oldest first. None is a success."""
    purges: dict[str, int] = {}
    """The directories of purged tables, with the time in Unix milliseconds from which each may be deleted."""
    mirrors: dict[str, tuple[Mirror, MirrorStatus]] = {}
    """The mirrors of topics, by table name. `mirror/commands.py` changes them."""

    def namespace(self, levels: Levels) -> Namespace:
        """Returns a namespace. Raises CatalogError if it does not exist."""
        namespace = self.namespaces.get(SEPARATOR.join(levels))
        if namespace is None:
            raise CatalogError(errors.NO_SUCH_NAMESPACE, f"Namespace does not exist: {'.'.join(levels)}")
        return namespace

    def find(self, identifier: Identifier) -> Entry | None:
        namespace = self.namespaces.get(SEPARATOR.join(identifier.namespace))
        return namespace.entries.get(identifier.name) if namespace else None

    def entry(self, kind: Kind, identifier: Identifier) -> Entry:
        """Returns a table or view. Raises CatalogError if it does not exist."""
        entry = self.find(identifier)
        if entry is None or entry.kind != kind:
            raise CatalogError(errors.NO_SUCH_ENTRY[kind], f"{kind.title()} does not exist: {identifier}")
        return entry

    def require_vacant(self, kind: Kind, identifier: Identifier) -> None:
        """Raises CatalogError unless a table or view can be created under this name."""
        if other := self.namespace(identifier.namespace).entries.get(identifier.name):
            subject = other.kind.title() + ("" if other.kind == kind else " with same name")
            raise CatalogError(errors.ALREADY_EXISTS, f"{subject} already exists: {identifier}")

    def children(self, parent: Levels) -> list[str]:
        """Returns the last level of each namespace directly below `parent`."""
        parent_key = SEPARATOR.join(parent)
        names = []
        for key in self.namespaces:
            prefix, _, name = key.rpartition(SEPARATOR)
            if prefix == parent_key:
                names.append(name)
        return names

    def entry_count(self) -> int:
        return sum(len(namespace.entries) for namespace in self.namespaces.values())

    def record_outcome(self, request_key: bytes, outcome: Failure | None) -> None:
        self.outcomes[request_key] = outcome
        if len(self.outcomes) > OUTCOMES_MAX:
            del self.outcomes[next(iter(self.outcomes))]


class Change(Command[CatalogState, ResultT]):
    """A command that takes effect at most once for each idempotency key."""

    request_key: bytes
    """The digest of the request's idempotency key, or empty if it has none."""

    def apply(self, state: CatalogState) -> ResultT:
        require(self.request_key not in state.outcomes, "The request was already processed", errors.DUPLICATE_REQUEST)
        result = self.change(state)
        if self.request_key:
            state.record_outcome(self.request_key, None)
        return result

    def change(self, state: CatalogState) -> ResultT:
        raise NotImplementedError


class RecordFailure(Command[CatalogState, Failure | None], tag="RecordFailure"):
    """Stores the failure of a request unless its key already has an outcome, and returns the stored outcome."""

    request_key: bytes
    failure: Failure

    def apply(self, state: CatalogState) -> Failure | None:
        if self.request_key not in state.outcomes:
            state.record_outcome(self.request_key, self.failure)
        return state.outcomes[self.request_key]


def _validate_properties(properties: dict[str, str]) -> None:
    size = sum(len(name.encode()) + len(value.encode()) for name, value in properties.items())
    limit = NAMESPACE_PROPERTIES_BYTES_MAX
    require(size <= limit, f"The properties of a namespace may have at most {limit} bytes")


class CreateNamespace(Change[None], tag="CreateNamespace"):
    """Creates a namespace and its missing ancestors."""

    namespace: Levels
    properties: dict[str, str]

    def change(self, state: CatalogState) -> None:
        keys = [SEPARATOR.join(self.namespace[: depth + 1]) for depth in range(len(self.namespace))]
        missing = [key for key in keys if key not in state.namespaces]
        require(missing, f"Namespace already exists: {'.'.join(self.namespace)}", errors.ALREADY_EXISTS)
        require(len(state.namespaces) + len(missing) <= NAMESPACES_MAX, f"The limit is {NAMESPACES_MAX} namespaces")
        _validate_properties(self.properties)
        state.namespaces.update((key, Namespace()) for key in missing)
        state.namespaces[keys[-1]].properties = self.properties


class UpdateNamespace(Change[list[str]], tag="UpdateNamespace"):
    """Sets and removes properties of a namespace, and returns the removals that did not exist."""

    namespace: Levels
    updates: dict[str, str]
    removals: list[str]

    def change(self, state: CatalogState) -> list[str]:
        namespace = state.namespace(self.namespace)
        removals = set(self.removals)
        old = namespace.properties
        new = {name: value for name, value in old.items() if name not in removals} | self.updates
        _validate_properties(new)
        namespace.properties = new
        return [name for name in self.removals if name not in old]


class DropNamespace(Change[None], tag="DropNamespace"):
    """Drops an empty namespace."""

    namespace: Levels

    def change(self, state: CatalogState) -> None:
        is_empty = not state.namespace(self.namespace).entries and not state.children(self.namespace)
        require(is_empty, f"Namespace {'.'.join(self.namespace)} is not empty", errors.NOT_EMPTY)
        del state.namespaces[SEPARATOR.join(self.namespace)]


class PointerSwap(Struct, frozen=True):
    """The replacement of one pointer."""

    identifier: Identifier
    expected: str
    """The current metadata location, or empty if the name must be vacant."""
    entry: Entry

    def check(self, state: CatalogState) -> None:
        """Raises CatalogError unless the pointer is as expected."""
        if not self.expected:
            state.require_vacant(self.entry.kind, self.identifier)
        elif state.entry(self.entry.kind, self.identifier).metadata_location != self.expected:
            raise CatalogError(errors.POINTER_MOVED, f"{self.identifier} was changed concurrently")


class SwapPointers(Change[None], tag="SwapPointers"):
    """Replaces the pointers of distinct names, either all or none."""

    swaps: list[PointerSwap]

    def change(self, state: CatalogState) -> None:
        for swap in self.swaps:
            swap.check(state)
            old = state.find(swap.identifier)
            new = swap.entry
            if old is None or old.directories != new.directories:
                for directory in new.directories:
                    is_purged = any(enclosing in state.purges for enclosing in enclosing_directories(directory))
                    require(not is_purged, f"Location {directory} belongs to a purged table")
        created = sum(1 for swap in self.swaps if not swap.expected)
        if created:
            require(state.entry_count() + created <= ENTRIES_MAX, f"The limit is {ENTRIES_MAX} tables and views")
        for swap in self.swaps:
            state.namespace(swap.identifier.namespace).entries[swap.identifier.name] = swap.entry


class RenameEntry(Change[None], tag="RenameEntry"):
    """Renames a table or view, also into another namespace. Its files do not move."""

    kind: Kind
    source: Identifier
    destination: Identifier

    def change(self, state: CatalogState) -> None:
        source = self.source
        destination = self.destination
        state.entry(self.kind, source)  # Raises CatalogError if the source does not exist.
        entries = state.namespace(destination.namespace).entries
        if other := entries.get(destination.name):
            message = f"Cannot rename {source} to {destination}. {other.kind.title()} already exists"
            raise CatalogError(errors.ALREADY_EXISTS, message)
        entries[destination.name] = state.namespace(source.namespace).entries.pop(source.name)


class DropEntry(Change[None], tag="DropEntry"):
    """Drops a table or view, and optionally schedules the deletion of its directory."""

    kind: Kind
    identifier: Identifier
    purge_location: str = ""
    """The directory to delete, which must be the entry's location. If it is empty, the files are kept."""
    purge_ms: int = 0
    """The time in Unix milliseconds from which the directory may be deleted."""

    def change(self, state: CatalogState) -> None:
        entry = state.entry(self.kind, self.identifier)
        if location := self.purge_location:
            require(entry.location == location, f"{self.identifier} was changed concurrently", errors.COMMIT_FAILED)
            require(len(state.purges) < PURGES_MAX, f"{PURGES_MAX} purges are already pending", errors.UNAVAILABLE)
            is_shared = _is_used_by_other_entry(state, entry)
            require(not is_shared, f"Cannot purge {self.identifier}: another table or view has files in {location}")
            state.purges[location] = self.purge_ms
        del state.namespace(self.identifier.namespace).entries[self.identifier.name]


def _is_used_by_other_entry(state: CatalogState, entry: Entry) -> bool:
    """Returns whether another table or view has files in the directory of `entry`."""
    # The substring test is a fast filter: the last segment of the directory is unique.
    _, _, segment = entry.location.rpartition("/")
    for namespace in state.namespaces.values():
        for other in namespace.entries.values():
            if other is entry:
                continue
            for directory in other.directories:
                if segment in directory and contains(entry.location, directory):
                    return True
    return False


class FinishPurge(Command[CatalogState, None], tag="FinishPurge"):
    """Records that the directory of a purged table is empty."""

    location: str

    def apply(self, state: CatalogState) -> None:
        state.purges.pop(self.location, None)


class ReadState(Query[CatalogState, CatalogState], tag="ReadState"):
    """Returns the local replica's state itself. The caller must not change it, or use it after its next `await`."""

    def answer(self, state: CatalogState) -> CatalogState:
        return state
