"""The snapshot API of the admin port, in a local cluster. Every node imports this module, so it imports no backup code.

Only the restore that precedes each test runs in this process. All other changes run `orrery snapshot`.
"""

import asyncio
from contextlib import nullcontext
from functools import cached_property, partial
from typing import TYPE_CHECKING

import msgspec

from cluster.membership.config import membership_keys
from cluster.pipeline.faults.messages import FAULTS_PATH
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.rest import RestDispatcher
from cluster.pipeline.root_token import RootTokenCheck
from cluster.service import ServiceConfig
from cluster.users.tokens import FAULTS
from net.http import HttpError, Request, Response, json_response
from net.http.body import ConnectionDropped
from orrery.snapshots.files import checkpoint_path
from orrery.snapshots.store import describe_snapshot, find_snapshot, list_snapshots
from orrery.snapshots.subcommand import Action, check_name, run_action, start_responder
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.decode_errors import DECODE_ERRORS

if TYPE_CHECKING:
    from orrery.snapshots.live import LiveCluster

SNAPSHOTS_PATH = f"{FAULTS_PATH}/snapshots"
POLL_S = 0.01
_CHANGES: dict[str, Action] = {
    f"POST {SNAPSHOTS_PATH}/{{name}}": "save",
    f"POST {SNAPSHOTS_PATH}/{{name}}/restore": "restore",
    f"DELETE {SNAPSHOTS_PATH}/{{name}}": "delete",
}


class _Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The optional body of a change."""

    yes: bool = False


class SnapshotPages:
    """Lists, saves, restores and deletes snapshots. All nodes of a process share one instance."""

    def __init__(self, directory: ClusterDirectory, live: "LiveCluster | None") -> None:
        """Creates the API. `live` is None unless this process runs the whole cluster."""
        self._directory = directory
        self._live = live
        self._turn = asyncio.Lock()

    @cached_property
    def _is_temporary(self) -> bool:
        return self._directory.require_state().is_temporary

    def add_routes(self, pages: RestDispatcher, config: ServiceConfig) -> None:
        keys = membership_keys(config.membership)
        if config.users.kv_peers:
            # A restore replaces all users' data, and brings back credentials that were revoked.
            require_token = RootTokenCheck(keys, "in a cluster with users, the snapshot API")
        else:
            require_token = RootTokenCheck(keys, "the snapshot API", FAULTS)

        async def serve_list(request: HttpRequest) -> Response:
            require_token(request.http)
            return json_response(list_snapshots(self._directory))

        async def serve_change(action: Action, request: HttpRequest, name: str) -> Response:
            require_token(request.http)
            if not config.faults.enabled:
                raise HttpError(403, f"this node does not {action} snapshots: set [faults] enabled")
            is_confirmed = _parse_options(request.http.body).yes
            if action == "restore" and not is_confirmed and not self._is_temporary:
                raise HttpError(428, 'this replaces all data of a persistent cluster; send {"yes": true} to confirm')
            # A client that disconnects must not interrupt a change.
            response = await asyncio.shield(self._change(request.http, action, name))
            if response is None:
                raise ConnectionDropped
            return response

        # The pipeline would reject the fault API's token, which belongs to no user.
        pages.add(f"GET {SNAPSHOTS_PATH}", f"GET {SNAPSHOTS_PATH}", serve_list, PUBLIC)
        for route, action in _CHANGES.items():
            pages.add(route, route, partial(serve_change, action), PUBLIC)

    async def _change(self, request: Request, action: Action, name: str) -> Response | None:
        """Returns the response, or None if another process has sent it. Raises HttpError."""
        # Without `live`, a restore stops this node with its waiting requests, so only the directory's lock orders them.
        turn = nullcontext() if self._live is None else self._turn
        try:
            async with turn:
                check_name(self._directory, action, name)
                if action == "restore" and await self._restore_in_process(name):
                    return json_response(describe_snapshot(self._directory, name))
                return await self._run_command(request, action, name)
        except (OperatorError, OSError) as error:
            raise HttpError(500, str(error)) from error

    async def _restore_in_process(self, name: str) -> bool:
        """Returns False if the restore needs the command, which unpacks the snapshot and saves `before-restore`."""
        if self._live is None or not self._is_temporary:
            return False
        checkpoint_id = find_snapshot(self._directory, name).checkpoint_id
        is_unpacked = checkpoint_path(self._directory, checkpoint_id).is_dir()
        return is_unpacked and await self._live.restore(checkpoint_id)

    async def _run_command(self, request: Request, action: Action, name: str) -> Response | None:
        transport = request.transport
        assert transport is not None
        can_pass_socket = not transport.is_closing() and transport.get_extra_info("sslcontext") is None
        if can_pass_socket:
            responder = start_responder(self._directory, action, name, transport.get_extra_info("socket").fileno())
            transport.abort()  # This closes only the descriptor of this process.
            # A thread that waited for the responder would delay the exit of this node.
            while responder.poll() is None:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
            return None
        if action == "restore" and self._live is None:
            raise HttpError(
                409,
                "a restore stops this node, which would close the TLS connection before the response: "
                f"run `orrery snapshot restore {name}`, or use --profile small",
            )
        return await asyncio.to_thread(run_action, self._directory, action, name)


def _parse_options(body: bytes) -> _Options:
    try:
        return msgspec.json.decode(body or b"{}", type=_Options)
    except DECODE_ERRORS as error:
        raise HttpError(400, f'the body must be empty or {{"yes": true}}: {error}') from error
