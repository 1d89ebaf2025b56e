"""The gRPC and JSON API `orrery.tables.v1.Mirrors`."""

from typing import TYPE_CHECKING

import grpc.aio
from msgspec.structs import asdict, replace

from cluster.pb.orrery.tables.v1 import mirrors_pb2 as pb
from cluster.pipeline import Caller
from net.rpc.servicers import add_servicer
from runtime import Randomness
from services.tables.api.admin import make_behavior
from services.tables.catalog import Catalog
from services.tables.errors import require
from services.tables.mirror.authorization import owner_of, reject_denied_table, require_mirror_grants
from services.tables.mirror.commands import StartMirror, StopMirror
from services.tables.mirror.definition import (
    COMPACTION_SKIPPED,
    DEFAULT_INTERVAL_S,
    Mirror,
    MirrorStatus,
    default_table,
)
from services.tables.mirror.extra import missing_extra_message

if TYPE_CHECKING:
    from cluster.users.access import AccessControl


class MirrorsApi:
    """Converts between protobuf messages and the commands for mirrors."""

    def __init__(self, catalog: Catalog, access: "AccessControl | None", random: Randomness) -> None:
        self._catalog = catalog
        self._access = access
        self._random = random

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Mirrors"], self, make_behavior)

    async def start_mirror(self, request: pb.Mirror, caller: Caller) -> pb.Mirror:
        mirror = Mirror(
            request.table or default_table(request.topic),
            request.topic,
            tuple((column.name, column.type) for column in request.columns),
            request.interval_s or DEFAULT_INTERVAL_S,
            self._random.bytes(8).hex(),
        )
        mirror.validate()
        if self._access is not None and caller.principal is not None:
            require_mirror_grants(self._access, caller, mirror)
            await self._catalog.reject_denied_creation(caller, tuple(mirror.namespace.split(".")))
            mirror = replace(mirror, owner=owner_of(caller.principal))
        require(not (problem := missing_extra_message()), problem)
        self._catalog.require_free_space()
        await self._catalog.propose(StartMirror(mirror))
        return _mirror_message(mirror, MirrorStatus())

    async def list_mirrors(self, _: pb.ListMirrorsRequest, caller: Caller) -> pb.ListMirrorsResponse:
        return pb.ListMirrorsResponse(
            mirrors=[
                _mirror_message(mirror, _visible_status(status, caller))
                for _, (mirror, status) in sorted((await self._catalog.read()).mirrors.items())
                if caller.allows("read", mirror.namespace) and not caller.denies("read", mirror.table)
            ]
        )

    async def stop_mirror(self, request: pb.StopMirrorRequest, caller: Caller) -> pb.StopMirrorResponse:
        reject_denied_table(caller, request.table)
        await self._catalog.propose(StopMirror(request.table))
        return pb.StopMirrorResponse()


def _visible_status(status: MirrorStatus, caller: Caller) -> MirrorStatus:
    """Returns the status that a client may see. Orphan removal reads all tables, so its errors can name any file."""
    error = status.maintenance_error
    if not error or error.startswith(COMPACTION_SKIPPED) or caller.allows("read"):
        return status
    return replace(status, maintenance_error="maintenance is incomplete; the cause requires read on all namespaces")


def _mirror_message(mirror: Mirror, status: MirrorStatus) -> pb.Mirror:
    columns = [pb.MirrorColumn(name=name, type=column_type) for name, column_type in mirror.columns]
    return pb.Mirror(
        topic=mirror.topic, table=mirror.table, columns=columns, interval_s=mirror.interval_s, **asdict(status)
    )
