"""The gRPC and JSON API, `orrery.search.v1.Search`."""

from functools import partial

import grpc
import grpc.aio

from cluster.pb.orrery.search.v1 import search_pb2 as pb
from cluster.replica import NoLeader, ReplicaError
from net.rpc.servicers import add_servicer, with_status_codes
from services.search.api.descriptions import shard_keys_of
from services.search.catalog.model import index_not_found
from services.search.catalog.store import CatalogStore
from services.search.errors import SearchError
from services.search.indexing.feeder import Feeder
from services.search.store.record_reads import RecordReads

_CODES = {SearchError: grpc.StatusCode.NOT_FOUND, ReplicaError: grpc.StatusCode.UNAVAILABLE}


class AdminApi:
    """Lists indexes and starts rebuilds."""

    def __init__(self, catalog: CatalogStore, reads: RecordReads, feeder: Feeder) -> None:
        self._reads = reads
        self._catalog = catalog
        self._feeder = feeder

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Search"], self, partial(with_status_codes, _CODES))

    async def list_indexes(self, request: pb.ListIndexesRequest) -> pb.ListIndexesResponse:
        response = pb.ListIndexesResponse()
        catalog = await self._catalog.read()
        headers = await self._reads.available_headers(shard_keys_of(catalog.indexes.values()))
        for name, index in sorted(catalog.indexes.items()):
            message = response.indexes.add(name=name, shards=len(index.shard_keys))
            for number, key in enumerate(index.shard_keys):
                if (header := headers.get(key)) is None:
                    raise NoLeader(f"no node with a replica of shard {number} of the index [{name}] has a quorum")
                message.documents += header.documents
                message.source_bytes += header.size_bytes
                message.lag += self._feeder.lag(key)
        return response

    async def rebuild_index(self, request: pb.RebuildIndexRequest) -> pb.RebuildIndexResponse:
        catalog = await self._catalog.read()
        index = catalog.indexes.get(request.name)
        if index is None:
            raise index_not_found(request.name)
        for key in filter(self._feeder.is_local, index.shard_keys):
            self._feeder.local(key).must_rebuild = True
        return pb.RebuildIndexResponse()
