"""Restores checkpoints inside the process of a cluster with the small profile.

Each service first tries to roll back to its savepoint. The others are suspended, get the checkpoint's files, and are
resumed. Decision: docs/decisions/0241-snapshots.md.
"""

import asyncio
import gc
import logging
import sys
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from cluster.deployment.catalog import SERVICES
from cluster.membership.config import membership_keys
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import AUTHENTICATED
from cluster.pipeline.root_token import RootTokenCheck
from cluster.service.runner import ServiceRunner
from net.http import HttpError, Response, json_response
from orrery.snapshots import files
from orrery.snapshots.messages import NOT_RESTORED, RELEASE_PATH, RESTORE_PATH, SET_PATH, SavepointRequest
from plugin.errors import OperatorError
from plugin.local.locks import try_command_lock
from plugin.local.state import ClusterDirectory
from runtime.clock_offset import ClockOffset
from runtime.failpoints import failpoint

RESUME_S_MAX = 300.0
"""The time after which a service that is not ready is left to a restart of the process, which reports the cause."""
GARBAGE_GROWTH_MAX = 2
"""The growth of the number of objects at which a collection is worth its pause of about 0.1 s."""

_log = logging.getLogger(__name__)


class _NotRestored(Exception):
    """A restore has begun and failed. Only a restart of the process can finish it."""


class LiveCluster:
    """The nodes of this process."""

    def __init__(self, directory: ClusterDirectory, offset: ClockOffset) -> None:
        self._directory = directory
        self._offset = offset
        self._runners: dict[str, ServiceRunner[Any]] = {}
        """The node of each service."""
        self._offsets_s: dict[tuple[str, str], float] = {}
        """The clock's offset at each savepoint, by service and checkpoint."""
        self._sizes_bytes: dict[str, int] = {}
        """The size of each checkpoint that has been restored since it was saved."""
        self._lock = asyncio.Lock()
        self._has_failed = False
        self._live_blocks = sys.getallocatedblocks()

    def add_node(self, runner: ServiceRunner[Any]) -> None:
        """Adds a node that is about to start, and serves the internal API on its admin port."""
        self._runners[runner.service.name] = runner
        require_root = RootTokenCheck(membership_keys(runner.service.config.membership), "the savepoint API")
        for path, action in ((SET_PATH, self._set), (RELEASE_PATH, self._release), (RESTORE_PATH, self._restore)):
            runner.admin_routes.add(f"POST {path}", path, partial(self._serve, require_root, action), AUTHENTICATED)

    async def restore(self, checkpoint_id: str) -> bool:
        """Restores all services. Returns False if that needs `restore_checkpoint`. Raises OperatorError, OSError."""
        with try_command_lock(self._directory.lock_file) as is_held:
            if not is_held:
                return False
            try:
                async with self._lock:
                    await self._restore(SavepointRequest(dict.fromkeys(self._runners, checkpoint_id)))
            except _NotRestored:
                return False
        return True

    async def _serve(
        self, require_root: RootTokenCheck, action: Callable[[SavepointRequest], Awaitable[object]], http: HttpRequest
    ) -> Response:
        require_root(http.http)

        async def act() -> object:
            async with self._lock:
                return await action(msgspec.json.decode(http.http.body, type=SavepointRequest))

        try:
            return json_response(await asyncio.shield(act()))  # A command that is killed must not interrupt it.
        except _NotRestored as error:
            raise HttpError(NOT_RESTORED, str(error)) from error
        except (OperatorError, OSError, msgspec.DecodeError) as error:
            raise HttpError(409, str(error)) from error

    async def _set(self, request: SavepointRequest) -> None:
        for service, checkpoint_id in request.sources.items():
            self._sizes_bytes.pop(checkpoint_id, None)
            await self._runners[service].service.savepoints.set(checkpoint_id)
            self._offsets_s[service, checkpoint_id] = self._offset.offset_s

    async def _release(self, request: SavepointRequest) -> None:
        for service, checkpoint_id in request.sources.items():
            self._sizes_bytes.pop(checkpoint_id, None)
            self._offsets_s.pop((service, checkpoint_id), None)
            await self._runners[service].service.savepoints.release(checkpoint_id)

    async def _restore(self, request: SavepointRequest) -> list[str]:
        """Returns the services that were restarted. Raises _NotRestored, or another error if nothing has changed."""
        sources = request.sources
        if self._has_failed or not sources.keys() <= self._runners.keys():
            raise _NotRestored("the cluster is not running completely")
        self._require_free_space(sources)
        if request.ends_faults:
            for runner in self._runners.values():
                await runner.process.faults.injector.clear_and_wait()
        files.write_marker(self._directory, request.fallback or sources)
        for runner in self._runners.values():
            runner.process.span_exporter.discard_for(sources)
        try:
            await self._offset.rewind(self._restored_offset_s(sources))
            suspended = await self._roll_back_or_suspend(sources)
            for service in suspended:
                node = self._runners[service].process.node
                await asyncio.to_thread(files.restore_node_files, self._directory, node, sources[service])
            async with asyncio.timeout(RESUME_S_MAX):
                await asyncio.gather(*(self._runners[service].resume(sources[service]) for service in suspended))
            files.remove_marker(self._directory)
        except Exception as error:  # Each service has its own errors.
            _log.warning("a restore has failed", exc_info=error)
            self._has_failed = True
            raise _NotRestored(str(error)) from error
        for service in suspended:
            self._offsets_s[service, sources[service]] = self._offset.offset_s
        if suspended:
            self._collect_stopped_services()
        return suspended

    def _collect_stopped_services(self) -> None:
        """Collects garbage when it has grown, including the objects that a start of kv has frozen."""
        if sys.getallocatedblocks() > GARBAGE_GROWTH_MAX * self._live_blocks:
            gc.unfreeze()
            gc.collect()
            self._live_blocks = sys.getallocatedblocks()

    def _require_free_space(self, sources: Mapping[str, str]) -> None:
        checkpoint_ids = set(sources.values())
        for checkpoint_id in checkpoint_ids - self._sizes_bytes.keys():
            self._sizes_bytes[checkpoint_id] = files.measure_bytes(self._directory, checkpoint_id)
        files.require_free_space(self._directory, sum(self._sizes_bytes[each] for each in checkpoint_ids))

    def _restored_offset_s(self, sources: Mapping[str, str]) -> float:
        """Returns the largest offset that the services' data will have. One without a savepoint adds its own later."""
        offsets_s = [0.0]
        for service in self._runners:
            if service in sources:
                offsets_s.append(self._offsets_s.get((service, sources[service]), 0.0))
            elif SERVICES[service].stores_data:
                offsets_s.append(self._offset.offset_s)
        return max(offsets_s)

    async def _roll_back_or_suspend(self, sources: Mapping[str, str]) -> list[str]:
        """Returns the suspended services. Until one has stopped, it can change the others, so this repeats."""
        suspended: list[str] = []
        while True:
            stale: list[str] = []
            for service, checkpoint_id in sources.items():
                if service in suspended:
                    continue
                savepoints = self._runners[service].service.savepoints
                failpoint(files.RESTORE_STEP)
                if self._caches_data_of(service, [*suspended, *stale]) or not await savepoints.roll_back(checkpoint_id):
                    stale.append(service)
            if not stale:
                return suspended
            await asyncio.gather(*(self._runners[service].suspend() for service in stale))
            suspended += stale

    def _caches_data_of(self, service: str, others: list[str]) -> bool:
        """Returns whether a service keeps a copy of data that is stored in one of the others."""
        process = self._runners[service].process
        if process.users is not None and "kv" in others:
            return True
        spec = SERVICES[service]
        is_stateless = not spec.has_members and not spec.external
        return is_stateless and any(needed in others for needed, _ in spec.needs.values())
