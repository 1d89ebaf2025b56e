"""The gRPC and JSON API `orrery.tables.v1.Mirrors`."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import grpc.aio
from msgspec.structs import asdict, replace

from cluster.pb.orrery.tables.v1 import mirrors_pb2 as pb
from cluster.pipeline import Caller
from net.rpc.servicers import add_servicer
from runtime import Randomness
from services.tables.api.admin import make_behavior
from services.tables.catalog import Catalog
from services.tables.errors import BAD_REQUEST, CatalogError, require
from services.tables.metadata.table import TableBuilder
from services.tables.mirror.authorization import owner_of, reject_denied_table, require_mirror_grants
from services.tables.mirror.commands import StartMirror, StopMirror, check_topic
from services.tables.mirror.definition import (
    COMPACTION_SKIPPED,
    DECLARED_UNITS_DECODING,
    DECLARED_UNITS_FEATURE,
    DEFAULT_INTERVAL_S,
    EXTENDED_DECODING,
    Mirror,
    MirrorFailed,
    MirrorStatus,
    default_table,
)
from services.tables.mirror.extra import missing_extra_message
from services.tables.mirror.layout import plan_layout
from services.tables.names import Identifier

if TYPE_CHECKING:
    from cluster.users.access import AccessControl


class MirrorsApi:
    """Converts between protobuf messages and the commands for mirrors."""

    def __init__(
        self,
        catalog: Catalog,
        access: "AccessControl | None",
        random: Randomness,
        is_supported: Callable[[str], Awaitable[bool]],
    ) -> None:
        """Creates the API. `is_supported` returns whether all members have a feature."""
        self._is_supported = is_supported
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
        problem = missing_extra_message()
        require(not problem, problem)
        self._catalog.require_free_space()
        if await self._is_supported(DECLARED_UNITS_FEATURE):
            mirror = replace(mirror, decoding=DECLARED_UNITS_DECODING)
        else:
            mirror = replace(mirror, decoding=EXTENDED_DECODING)
        await self._check_table(mirror, caller)
        await self._catalog.propose(StartMirror(mirror))
        return _mirror_message(mirror, MirrorStatus())

    async def _check_table(self, mirror: Mirror, caller: Caller) -> None:
        """Raises CatalogError if the worker would fail the mirror because of the table's columns or properties."""
        state = await self._catalog.read()
        *levels, name = mirror.table.split(".")
        check_topic(state, mirror)
        entry = state.find(Identifier(tuple(levels), name))
        if entry is None:
            return
        require(entry.kind == "table", f"{mirror.table} is a view; choose another table")
        content = await self._catalog.read_metadata(entry)
        table = TableBuilder.parse(content, 0)
        metadata = table.metadata
        try:
            plan_layout(mirror, metadata.format_version, metadata.properties, table.current_schema, metadata.schemas)
        except MirrorFailed as error:
            reason = str(error) if _may_read(caller, mirror) else "the cause requires the read grant on the table"
            raise CatalogError(BAD_REQUEST, f"cannot mirror to {mirror.table}: {reason}") from error

    async def list_mirrors(self, _: pb.ListMirrorsRequest, caller: Caller) -> pb.ListMirrorsResponse:
        state = await self._catalog.read()
        messages = []
        for _table, (mirror, status) in sorted(state.mirrors.items()):
            if _may_read(caller, mirror):
                messages.append(_mirror_message(mirror, _visible_status(status, caller)))
        return pb.ListMirrorsResponse(mirrors=messages)

    async def stop_mirror(self, request: pb.StopMirrorRequest, caller: Caller) -> pb.StopMirrorResponse:
        reject_denied_table(caller, request.table)
        await self._catalog.propose(StopMirror(request.table))
        return pb.StopMirrorResponse()


def _may_read(caller: Caller, mirror: Mirror) -> bool:
    return caller.allows("read", mirror.namespace) and not caller.denies("read", mirror.table)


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
