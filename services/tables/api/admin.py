"""The gRPC and JSON API, `orrery.tables.v1.Tables`."""

from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from cluster.pb.orrery.tables.v1 import tables_pb2 as pb
from cluster.pipeline import AccessDenied, Caller
from cluster.pipeline.grpc_request import caller_of_call
from net.rpc.servicers import Behavior, add_servicer
from services.tables.catalog import Catalog
from services.tables.errors import CatalogError
from services.tables.names import SEPARATOR

PAGE_ENTRIES_MAX = 1000
_STATUS_CODES = {
    400: grpc.StatusCode.INVALID_ARGUMENT,
    404: grpc.StatusCode.NOT_FOUND,
    409: grpc.StatusCode.ABORTED,
}


class TablesApi:
    """Converts between protobuf messages and the operations of the catalog."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Tables"], self, make_behavior)

    async def list_tables(self, request: pb.ListTablesRequest, caller: Caller) -> pb.ListTablesResponse:
        state = await self._catalog.read()
        limit = min(request.limit or PAGE_ENTRIES_MAX, PAGE_ENTRIES_MAX)
        rows = []
        for key, stored in state.namespaces.items():
            namespace = key.replace(SEPARATOR, ".")
            if request.namespace not in ("", namespace):
                continue
            for name, entry in stored.entries.items():
                token = f"{key}\x01{name}"
                if token >= request.page_token and not caller.denies("read", f"{namespace}.{name}"):
                    rows.append((token, namespace, name, entry))
        rows.sort()
        tables = [
            pb.Table(
                namespace=namespace,
                name=name,
                kind=entry.kind,
                uuid=entry.uuid,
                location=entry.location,
                metadata_location=entry.metadata_location,
            )
            for _, namespace, name, entry in rows[:limit]
        ]
        next_page_token = ""
        if len(rows) > limit:
            next_page_token, _, _, _ = rows[limit]
        return pb.ListTablesResponse(tables=tables, next_page_token=next_page_token)

    async def list_metadata_locations(
        self, _request: pb.ListMetadataLocationsRequest, _caller: Caller
    ) -> pb.ListMetadataLocationsResponse:
        namespaces = (await self._catalog.read()).namespaces.values()
        locations = [entry.metadata_location for namespace in namespaces for entry in namespace.entries.values()]
        return pb.ListMetadataLocationsResponse(locations=locations)


def make_behavior(method: Callable[..., Awaitable[object]]) -> Behavior:
    """Returns a gRPC behavior that passes the request and the caller, and converts errors to statuses."""

    async def call(request: Any, context: Any) -> object:
        try:
            return await method(request, caller_of_call(context))
        except AccessDenied as error:
            return await context.abort(grpc.StatusCode.PERMISSION_DENIED, str(error))
        except CatalogError as error:
            return await context.abort(_STATUS_CODES.get(error.status, grpc.StatusCode.UNAVAILABLE), error.message)

    return call
