"""The operations of the catalog on tables and views. Any member serves them, and reads are linearizable.

A commit reads the pointers, derives the new metadata, writes it to new files, and proposes the swap of the pointers.
Only that proposal has an effect, so every earlier failure is definite. If its outcome is unknown, the error has status
500 and never 4xx, because clients delete their data files after a 4xx.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from hashlib import sha256
from http import HTTPStatus
from typing import NamedTuple, TypeVar
from weakref import WeakValueDictionary

from cluster.pipeline import Caller
from cluster.replica import Command, ReplicaError, ReplicatedState
from runtime import Clock, Randomness
from services.tables import errors
from services.tables.errors import CatalogError, require
from services.tables.files import FileStore, decompress_file
from services.tables.grants import require_namespace
from services.tables.location_grants import (
    reject_denied_locations,
    reject_denied_uuid,
    reject_protected_locations,
    require_namespace_location,
)
from services.tables.metadata.commits import Builder, Commit, TableCommit, apply_commit, parse_file
from services.tables.metadata.documents import FILE_VALUES_MAX, check_limits, decode
from services.tables.metadata.table import PATH_PROPERTIES, Snapshot, TableBuilder
from services.tables.metadata.updates import AddSnapshot
from services.tables.names import SEPARATOR, Identifier, Kind, Levels
from services.tables.state import CatalogState, DropEntry, Entry, PointerSwap, ReadState, SwapPointers
from services.tables.warehouse import Warehouse, contains, find_assigned_directory, is_assigned_directory
from structures.lru_cache import LruCache

T = TypeVar("T")

COMMIT_ATTEMPTS_MAX = 5
QUEUE_TIMEOUT_S = 20.0
"""Maximum seconds for which a commit waits for this process's earlier commits to the same tables."""
TRANSACTION_BYTES_MAX = 64 << 20
"""Maximum total size of the metadata files that one transaction writes."""
CACHE_BYTES = 48 << 20
LARGE_FILE_BYTES = 1 << 20
SHARED_DIRECTORIES_MAX = 16


class MetadataFile(NamedTuple):
    """A metadata file and its JSON content."""

    location: str
    content: bytes
    digest: str


class Catalog:
    """Loads and changes tables and views. Callers check the grant on the namespace.

    All methods raise CatalogError, and those with a `caller` also AccessDenied. `request_key` is the digest of the
    request's idempotency key, or empty.
    """

    def __init__(
        self,
        state: ReplicatedState[CatalogState],
        files: FileStore,
        warehouse: Warehouse,
        clock: Clock,
        random: Randomness,
        *,
        purge_delay_s: float = 0.0,
        reject_reason: Callable[[], str] = lambda: "",
    ) -> None:
        """Creates the catalog. `reject_reason` returns a message while the members' disks are full."""
        self.files = files
        self.warehouse = warehouse
        self._state = state
        self._clock = clock
        self._random = random
        self._purge_delay_s = purge_delay_s
        self._reject_reason = reject_reason
        self._cache: LruCache[str, bytes] = LruCache(CACHE_BYTES)
        self._queues: WeakValueDictionary[Identifier, asyncio.Lock] = WeakValueDictionary()
        """The lock that serializes this process's commits to each table or view."""

    async def read(self) -> CatalogState:
        """Returns the state with all acknowledged changes. It is valid until the caller's next `await`."""
        try:
            return await self._state.query(ReadState())
        except ReplicaError as error:
            raise CatalogError(errors.UNAVAILABLE, f"The catalog is unavailable: {error}") from error

    async def propose(self, command: Command[CatalogState, T]) -> T:
        try:
            return await self._state.propose(command)
        except ReplicaError as error:
            if error.definite:
                raise CatalogError(errors.UNAVAILABLE, f"The catalog is unavailable: {error}") from error
            raise CatalogError(errors.STATE_UNKNOWN, f"The change may or may not be applied: {error}") from error

    async def reject_denied_creation(self, caller: Caller, namespace: Levels) -> None:
        """Raises AccessDenied if `admin` is denied on a namespace, or on one of its ancestors, that does not exist."""
        if caller.principal is None:
            return
        existing = (await self.read()).namespaces
        for depth in range(1, len(namespace) + 1):
            levels = namespace[:depth]
            if SEPARATOR.join(levels) not in existing and caller.denies("admin", ".".join(levels)):
                require_namespace(caller, "admin", levels, " to create it")

    def require_free_space(self) -> None:
        reason = self._reject_reason()
        require(not reason, reason, errors.UNAVAILABLE)

    async def read_metadata(self, entry: Entry) -> bytes:
        """Returns the JSON of an entry's metadata file."""
        location = entry.metadata_location
        key = entry.digest or entry.metadata_location
        if (content := self._cache.get(key)) is None:
            content = decompress_file(await self.files.read(location))
            # The catalog has checked the locations in the original content, and accesses them with its own credentials.
            message = f"The metadata file {location} was overwritten; restore it, or register it again"
            require(entry.digest in ("", _digest(content)), message)
            self._cache.put(key, content, len(content))
        return content

    async def stage(self, caller: Caller, identifier: Identifier, commit: TableCommit) -> bytes:
        """Returns the metadata that a new table would have. The client creates it with a later commit."""
        state = await self.read()
        state.require_vacant("table", identifier)
        _, content = await self._prepare(caller, identifier, commit, None)
        return content

    async def commit(
        self, caller: Caller, commits: Mapping[Identifier, Commit], request_key: bytes
    ) -> list[MetadataFile]:
        """Applies all commits atomically, and returns the resulting metadata files in the same order."""
        self.require_free_space()
        async with AsyncExitStack() as stack:
            # Without the queue, concurrent commits to a table would write files only to lose the swap.
            try:
                async with asyncio.timeout(QUEUE_TIMEOUT_S):
                    for identifier in sorted(commits):
                        lock = self._queues.setdefault(identifier, asyncio.Lock())
                        await stack.enter_async_context(lock)
            except TimeoutError:
                raise CatalogError(errors.UNAVAILABLE, "Too many commits are waiting for the table") from None
            for _ in range(COMMIT_ATTEMPTS_MAX):
                try:
                    return await self._commit_once(caller, commits, request_key)
                except CatalogError as error:
                    if error.code != errors.POINTER_MOVED:
                        raise
        raise CatalogError(errors.COMMIT_FAILED, "Cannot commit: other commits keep changing the table")

    async def _commit_once(
        self, caller: Caller, commits: Mapping[Identifier, Commit], request_key: bytes
    ) -> list[MetadataFile]:
        state = await self.read()
        bases = dict[Identifier, Entry]()
        current = {identifier: state.find(identifier) for identifier in commits}
        try:
            for identifier, commit in commits.items():
                if commit.creates:
                    state.require_vacant(commit.kind, identifier)
                else:
                    bases[identifier] = state.entry(commit.kind, identifier)
            return await self._commit_on(caller, commits, request_key, bases)
        except CatalogError as error:
            if error.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT) and not request_key:
                for identifier, commit in commits.items():
                    await self._check_repetition(identifier, commit, current[identifier])
            raise

    async def _check_repetition(self, identifier: Identifier, commit: Commit, entry: Entry | None) -> None:
        """Raises status 500 if the table already has a snapshot of a failed commit.

        A proxy or an HTTP library can send a commit again after losing the response. After a 4xx, the client would
        delete the files of that snapshot, or append them a second time.
        """
        added = [update.snapshot for update in commit.updates if isinstance(update, AddSnapshot)]
        if added and entry is None:  # The first copy may have created the table while this one was running.
            entry = (await self.read()).find(identifier)
        if not added or entry is None or entry.kind != "table":
            return
        snapshot = decode(added[-1], Snapshot)
        content = await self.read_metadata(entry)
        if b"%d" % snapshot.snapshot_id not in content:  # An ordinary conflict needs no further parsing.
            return
        stored = TableBuilder.parse(content, 0).snapshots.get(snapshot.snapshot_id)
        is_repeated = stored is not None and decode(stored, Snapshot) == snapshot
        message = f"The table already has snapshot {snapshot.snapshot_id}, so this commit may have been applied earlier"
        require(not is_repeated, message, errors.STATE_UNKNOWN)

    async def _commit_on(
        self,
        caller: Caller,
        commits: Mapping[Identifier, Commit],
        request_key: bytes,
        bases: Mapping[Identifier, Entry],
    ) -> list[MetadataFile]:
        swaps = []
        files = []
        size = 0
        for identifier, commit in commits.items():
            base = bases.get(identifier)
            entry, content = await self._prepare(caller, identifier, commit, base)
            swaps.append(PointerSwap(identifier, base.metadata_location if base else "", entry))
            files.append(MetadataFile(entry.metadata_location, content, entry.digest))
            size += len(content)
            require(size <= TRANSACTION_BYTES_MAX, f"A transaction may write at most {TRANSACTION_BYTES_MAX} bytes")
            if len(commits) > 1:
                await asyncio.sleep(0)
        await self._write_and_swap(SwapPointers(request_key, swaps), files)
        for base in bases.values():
            self._cache.pop(base.digest)
        for file in files:
            self._cache.put(file.digest, file.content, len(file.content))
        return files

    async def _write_and_swap(self, command: SwapPointers, files: list[MetadataFile]) -> None:
        for swap, file in zip(command.swaps, files, strict=True):
            if file.location != swap.expected:
                await self.files.write(file.location, file.content)
        await self.propose(command)

    async def _prepare(
        self, caller: Caller, identifier: Identifier, commit: Commit, base: Entry | None
    ) -> tuple[Entry, bytes]:
        """Returns the entry and the metadata that result from a commit. `base` is None for a new table or view."""
        new_directory = ""
        if base is None:
            identifier.validate()
            await self.files.create_bucket(self.warehouse.buckets[0])
            builder = commit.new_builder(self._new_uuid(), self._now_ms())
            content = b""
            known = set[str]()
            new_directory = self.warehouse.default_location(identifier, builder.uuid)
        else:
            content = await self.read_metadata(base)
            builder = parse_file(commit.kind, content, self._now_ms())
            known = {*_directories(builder), *builder.referenced_files()}
            await _yield_if_large(content)
        apply_commit(commit, builder)
        if base is not None and not commit.updates:
            return base, content
        metadata = builder.metadata
        previous = base.metadata_location if base else ""
        if base is None and not metadata.location:
            metadata.location = self.warehouse.default_location(identifier, builder.uuid)
        await self._check_locations(caller, identifier.namespace, builder, known, new_directory)
        directory = self.warehouse.metadata_directory(identifier, builder.uuid, metadata.location, metadata.properties)
        location = f"{directory}/{_next_version(previous):05}-{self._new_uuid()}.metadata.json"
        shared = _shared_directories(builder, base)
        content = builder.build(previous)
        await _yield_if_large(content)
        entry = Entry(commit.kind, builder.uuid, metadata.location, location, _digest(content), len(content), shared)
        return entry, content

    async def _check_locations(
        self, caller: Caller, namespace: Levels, builder: Builder, known: set[str], new_directory: str = ""
    ) -> None:
        """Checks the locations in new metadata, except the `known` ones, which an earlier commit has checked.

        `new_directory` has a random name that the catalog chose for this request, so it holds no files.
        """
        directories = _directories(builder)
        added = []
        for directory in directories:
            if directory not in known:
                self.warehouse.validate_directory(directory)
                added.append(directory)
                # A table that was renamed into another namespace may still use its own directory.
                is_in_known_directory = any(contains(parent, directory) for parent in directories if parent in known)
                if not is_in_known_directory:
                    require_namespace_location(caller, self.warehouse, namespace, directory)
        for file in builder.referenced_files():
            if file not in known:
                self.warehouse.validate(file)
                if not any(contains(directory, file) for directory in directories):
                    added.append(file)
                    require_namespace_location(caller, self.warehouse, namespace, file)
        if added and caller.principal is not None:
            reject_denied_locations(caller, [location for location in added if location != new_directory])
            reject_protected_locations(caller, self.warehouse, await self.read(), namespace, added)

    async def register(
        self, caller: Caller, kind: Kind, identifier: Identifier, location: str, request_key: bytes, *, overwrite: bool
    ) -> MetadataFile:
        """Creates a table or view from an existing metadata file, or with `overwrite` replaces its pointer."""
        identifier.validate()
        self.require_free_space()
        state = await self.read()
        old = state.find(identifier)
        replaces_old = overwrite and old is not None and old.kind == kind
        if not replaces_old:
            state.require_vacant(kind, identifier)
        self.warehouse.validate(location)
        require(self.warehouse.holds(location), f"The metadata file {location!r} must be in the warehouse")
        require_namespace_location(caller, self.warehouse, identifier.namespace, location)
        reject_denied_locations(caller, [location])
        reject_protected_locations(caller, self.warehouse, state, identifier.namespace, [location])
        content = decompress_file(await self.files.read(location))
        check_limits(content, FILE_VALUES_MAX)
        await _yield_if_large(content)
        builder = parse_file(kind, content, 0)
        await _yield_if_large(content)
        reject_denied_uuid(caller, state, identifier.namespace, builder.uuid, location)  # The table may have moved.
        builder.validate_file()
        await _yield_if_large(content)
        await self._check_locations(caller, identifier.namespace, builder, set())
        await _yield_if_large(content)
        is_same_table = old is not None and old.uuid == builder.uuid
        shared = _shared_directories(builder, old if is_same_table else None)
        directory = builder.metadata.location.rstrip("/")
        entry = Entry(kind, builder.uuid, directory, location, _digest(content), len(content), shared)
        swap = PointerSwap(identifier, old.metadata_location if old else "", entry)
        try:
            await self.propose(SwapPointers(request_key, [swap]))
        except CatalogError as error:
            require(error.code != errors.POINTER_MOVED, error.message, errors.COMMIT_FAILED)
            raise
        return MetadataFile(location, content, entry.digest)

    async def drop(self, kind: Kind, identifier: Identifier, request_key: bytes, *, purge: bool = False) -> None:
        """Drops a table or view. With `purge`, its directory is deleted after the purge delay."""
        if not purge:
            return await self.propose(DropEntry(request_key, kind, identifier))
        entry = (await self.read()).entry(kind, identifier)
        # The catalog does not read manifests, so it cannot tell which files in another directory belong to the table.
        is_exclusive = self.warehouse.holds(entry.location) and is_assigned_directory(entry.location, entry.uuid)
        require(is_exclusive, f"Cannot purge {identifier}, which has a custom location; drop it and delete its files")
        require(await self._allows_deletion(entry), f"Cannot purge {identifier}, whose property gc.enabled is false")
        due_ms = self._now_ms() + int(self._purge_delay_s * 1000)
        return await self.propose(DropEntry(request_key, kind, identifier, entry.location, due_ms))

    async def _allows_deletion(self, entry: Entry) -> bool:
        """Returns whether the files of a table may be deleted. A table with lost or damaged metadata allows it."""
        try:
            content = await self.read_metadata(entry)
            properties = parse_file(entry.kind, content, 0).metadata.properties
        except CatalogError as error:
            if error.code == errors.UNAVAILABLE:
                raise
            return True
        return properties.get("gc.enabled", "true").lower() == "true"

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)

    def _new_uuid(self) -> str:
        """Returns a random UUID. The fixed digits 4 and 8 are its version and variant."""
        digits = self._random.bytes(16).hex()
        return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-8{digits[17:20]}-{digits[20:]}"


async def _yield_if_large(content: bytes) -> None:
    """Lets Raft and other requests run between two passes over a large metadata file."""
    if len(content) >= LARGE_FILE_BYTES:
        await asyncio.sleep(0.001)


def _directories(builder: Builder) -> list[str]:
    """Returns the directories in which engines write the files of a table or view."""
    properties = builder.metadata.properties
    paths = [builder.metadata.location]
    paths += [properties[name] for name in PATH_PROPERTIES if name in properties]
    return [path.rstrip("/") for path in paths]


def _shared_directories(builder: Builder, base: Entry | None) -> tuple[str, ...]:
    """Returns `Entry.shared_directories` for new metadata. Files stay in a directory after the table has moved."""
    location, *paths = _directories(builder)
    used = set(paths)
    for file in builder.referenced_files():
        directory, _, _ = file.rpartition("/")
        used.add(directory)
    if base is not None:
        used.update((base.location, *base.shared_directories))
    assigned = {find_assigned_directory(directory) for directory in used}
    shared = sorted(assigned - {"", location})
    limit = SHARED_DIRECTORIES_MAX
    require(len(shared) <= limit, f"A table may have files in the directories of at most {limit} other tables")
    return tuple(shared)


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:32]


def _next_version(previous_location: str) -> int:
    """Returns the number that starts the name of the next metadata file."""
    _, _, file_name = previous_location.rpartition("/")
    digits, _, _ = file_name.partition("-")
    has_version = digits.isascii() and digits.isdigit() and len(digits) < 10
    return int(digits) + 1 if has_version else 0
