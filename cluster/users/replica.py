"""Keeps a process's copy of the user store current, and saves it so that logins work while kv is down.

The process applies a version, saves it, and only then reports it. A restart therefore never undoes a confirmed change.
The saved copy is used only if kv does not respond, because the process may have missed changes while it was down.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from cluster.clients.kv import KvError, prefix_end
from cluster.jobs import spawn_job
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from cluster.users.access import AccessControl
from cluster.users.directory import VERSION_KEY, Directory
from cluster.users.records import FORMAT
from cluster.users.store import PREFIX, UserStore
from runtime import Clock, Disk
from runtime.tasks import TaskScope, wait_for_event
from storage.atomic_file import replace_file

FILE = "users.copy"
RETRY_S = 0.25
SAVE_RETRY_S = 5.0
STALE_POLL_S = 1.0
FIRST_LOAD_S_MAX = 1.0
"""Seconds that a starting process waits for the users. It cannot wait forever, because kv may be starting too."""

_log = logging.getLogger(__name__)


class UserReplica:
    """The task that feeds an `AccessControl` from kv."""

    def __init__(
        self, store: UserStore, access: AccessControl, clock: Clock, disk: Disk | None, node: str, stale_s_max: float
    ) -> None:
        """Creates the replica. `disk` is None for a process without a data directory."""
        self._store = store
        self._access = access
        self._clock = clock
        self._disk = disk
        self._node = node
        self._stale_s_max = stale_s_max
        self._directory: Directory | None = None
        """The latest known users. Unlike `AccessControl.directory`, it is kept while the copy is stale."""
        self._last_contact_s = clock.monotonic_s()
        self._gap = asyncio.Event()
        self._unsaved = asyncio.Event()
        self._is_copy_missing = False
        """Whether the last save failed, for example because the disk was full."""

    async def try_first_load(self) -> None:
        """Reads the users before the client ports open, because clients do not retry a rejected credential."""
        with suppress(TimeoutError, KvError):
            async with asyncio.timeout(FIRST_LOAD_S_MAX):
                values, _ = await self._store.read()
            self._apply(values)

    async def is_current(self) -> bool:
        """Returns whether kv confirms that the copy has every change that was committed before the call."""
        try:
            values, _ = await self._store.read(PREFIX + VERSION_KEY)
        except KvError:
            return False
        directory = self._access.directory
        if directory is None:
            return False
        committed_version = int(values.get(b"", b"0"))  # Keys are relative to the prefix, which is the whole key.
        return directory.version >= committed_version

    async def run(self) -> None:
        """Follows kv until it is cancelled."""
        async with TaskScope("users") as scope:
            scope.spawn(self._store.kv.run(), name="kv")
            spawn_job(scope, "user store copy", self._save_and_report)
            if self._stale_s_max:
                scope.spawn(self._expire_when_stale(), name="stale")
            while True:
                await self._load_and_watch()

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        """Applies the changes that the watch delivers."""
        assert self._directory is not None, "the watch starts after the first read"
        values = dict(self._directory.values)
        for event in events:
            if event.type == Event.PUT:
                values[event.kv.key.removeprefix(PREFIX)] = event.kv.value
            else:
                values.pop(event.kv.key.removeprefix(PREFIX), None)
        self._apply(values)

    def on_gap(self) -> None:
        """Reloads all records, because the watch has missed changes."""
        self._gap.set()

    def _on_contact(self, _revision: int = 0) -> None:
        self._last_contact_s = self._clock.monotonic_s()
        if self._directory is not None and self._access.directory is not self._directory:
            self._access.install(self._directory)

    def _apply(self, values: dict[bytes, bytes]) -> None:
        self._directory = Directory(values, self._directory)
        self._on_contact()
        self._unsaved.set()

    async def _load_and_watch(self) -> None:
        self._gap.clear()
        try:
            values, revision = await self._store.read()
        except KvError as error:
            _log.debug("cannot read the users from kv", extra={"reason": error.message})
            # With a staleness limit the saved copy is unusable, because its age is unknown.
            if self._directory is None and not self._stale_s_max:
                await self._load_saved_copy()
            await asyncio.sleep(RETRY_S)
            return
        self._apply(values)
        watch = self._store.kv.watch(PREFIX, prefix_end(PREFIX), revision + 1, self, self._on_contact)
        try:
            await self._gap.wait()
        finally:
            watch.cancel()

    async def _load_saved_copy(self) -> None:
        if self._disk is None:
            return
        if not await self._disk.exists(FILE):
            return
        with suppress(OSError, ValueError, msgspec.DecodeError):
            data = await self._disk.read(FILE)
            if data[:1] == FORMAT:
                self._directory = Directory(msgspec.msgpack.decode(data[1:], type=dict[bytes, bytes]))
                self._access.install(self._directory)
                _log.info("kv does not respond; using the saved users", extra={"version": self._directory.version})

    async def _save_and_report(self) -> None:
        while True:
            has_changed = await wait_for_event(self._unsaved, SAVE_RETRY_S if self._is_copy_missing else None)
            self._unsaved.clear()
            directory = self._directory
            assert directory is not None
            try:
                await self._save(directory)
                if has_changed:
                    await self._store.report_applied(self._node, directory.version)
            except (OSError, KvError) as error:
                _log.debug("cannot confirm a change to users", extra={"reason": str(error)})
                self._unsaved.set()
                await asyncio.sleep(RETRY_S)

    async def _save(self, directory: Directory) -> None:
        if self._disk is None:
            return
        data = FORMAT + msgspec.msgpack.encode(dict(sorted(directory.values.items())))
        try:
            await replace_file(self._disk, FILE, data, private=True)
            self._is_copy_missing = False
        except OSError as error:
            if not self._is_copy_missing:
                _log.warning("cannot save the users; an outdated copy is removed", extra={"reason": str(error)})
            is_saved = await _has_contents(self._disk, FILE, data)
            self._is_copy_missing = not is_saved
            if not is_saved:
                has_outdated_copy = await self._disk.exists(FILE)
                if has_outdated_copy:
                    await self._disk.remove(FILE)
            await self._disk.sync_directory(".")

    async def _expire_when_stale(self) -> None:
        while True:
            await asyncio.sleep(STALE_POLL_S)
            is_stale = self._clock.monotonic_s() - self._last_contact_s > self._stale_s_max
            if is_stale and self._access.directory is not None:
                _log.warning("rejecting all stored users until kv responds")
                self._access.install(None)


async def _has_contents(disk: Disk, path: str, data: bytes) -> bool:
    try:
        return await disk.read(path) == data
    except OSError:
        return False
