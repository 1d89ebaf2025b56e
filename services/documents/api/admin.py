"""The gRPC APIs: administration for operators, and the internal pause for backups."""

# ruff: noqa: N802 - gRPC determines the method names

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import grpc.aio
import msgspec

from cluster.aws.regions import plain_name
from cluster.pb.orrery.documents.v1 import backups_pb2
from cluster.pb.orrery.documents.v1 import documents_pb2 as pb
from cluster.pb.orrery.documents.v1.backups_pb2_grpc import BackupsServicer
from cluster.pb.orrery.documents.v1.documents_pb2_grpc import DocumentsServicer
from cluster.replica.interface import ReplicaError
from cluster.replica.range_shards import ShardStatistics
from cluster.replica.split_policy import sample_sizes, weighted_median
from cluster.service.members import ClusterIdentity
from services.documents.execution.store import RETRY_INTERVAL_S, StaleCatalog, Store, routing_key
from services.documents.execution.tables import TableExecutor
from services.documents.model.errors import RequestError
from services.documents.model.keys import ROUTING_BYTES
from services.documents.model.operations import RangeRead, Response
from services.documents.model.tables import Table, key_attributes
from services.documents.requests.fields import Fields
from services.documents.requests.statements import execute_statement
from services.documents.state.catalog import PauseCatalog
from services.documents.state.maintenance import PauseShard
from services.documents.state.queries import ReadProgress, ShardProgress

PAGE_ITEMS_DEFAULT = 100
PAGE_ITEMS_MAX = 1000
SPLIT_WAIT_S_MAX = 30.0


def _select_statement(request: pb.ListItemsRequest) -> str:
    names = (request.table, request.index) if request.index else (request.table,)
    escaped_names = [name.replace('"', '""') for name in names]
    source = ".".join(f'"{name}"' for name in escaped_names)
    words = ["SELECT * FROM", source]
    if request.condition.strip():
        words += ["WHERE", request.condition]
    return " ".join(words)


class AdminApi(DocumentsServicer):
    """Lists tables, items and shards, and splits shards."""

    def __init__(
        self, store: Store, identity: ClusterIdentity, read_range: Callable[[RangeRead], Awaitable[Response]]
    ) -> None:
        self._read_range = read_range
        self._store = store
        self._tables = TableExecutor(store)
        self._identity = identity

    async def ListTables(self, request: pb.ListTablesRequest, context: Any) -> pb.ListTablesResponse:
        try:
            await self._store.refresh_catalog()
        except ReplicaError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        tables = dict(self._store.catalog.tables)
        principal = context.principal
        names = [name for name in sorted(tables) if principal is None or principal.allows("read", plain_name(name))]
        return pb.ListTablesResponse(tables=[await self._describe(tables[name]) for name in names])

    async def ListItems(self, request: pb.ListItemsRequest, context: Any) -> pb.ListItemsResponse:
        fields = {
            "Statement": _select_statement(request),
            "Limit": min(request.limit or PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX),
        }
        if request.page_token:
            fields["NextToken"] = request.page_token
        try:
            await self._store.refresh_catalog()
            if (table := self._store.catalog.tables.get(request.table)) is None:
                raise StaleCatalog
            # The statement can resolve only the table for which the caller's grant was checked.
            statement = execute_statement(Fields(fields), {table.name: table}.get)
            assert isinstance(statement.operation, RangeRead), "the statement is a SELECT"
            page = statement.response(await self._read_range(statement.operation))
        except StaleCatalog:
            await context.abort(grpc.StatusCode.NOT_FOUND, "the table or index does not exist")
            raise
        except RequestError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, error.message)
            raise
        except ReplicaError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
            raise
        return pb.ListItemsResponse(
            items=[msgspec.json.encode(item).decode() for item in page["Items"]],
            key_attributes=[key.name for key in key_attributes(table)],
            next_page_token=page.get("NextToken", ""),
        )

    async def _describe(self, table: Table) -> pb.Table:
        sizes = await self._tables.sizes(table)
        count, size = sizes[None]
        message = pb.Table(
            name=table.name,
            id=table.id.hex(),
            status=table.status,
            key_attributes=[key.name for key in key_attributes(table)],
            item_count=count,
            size_bytes=size,
            stream_view=table.stream_view or "",
            ttl_attribute=table.ttl_attribute or "",
        )
        for index in table.indexes:
            count, size = sizes[index.name]
            message.indexes.add(
                name=index.name, is_local=index.is_local, status=index.status, item_count=count, size_bytes=size
            )
        return message

    async def ListShards(self, request: pb.ListShardsRequest, context: Any) -> pb.ListShardsResponse:
        response = pb.ListShardsResponse()
        try:
            shards = await self._list_shards()
        except ReplicaError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
            raise
        for group, progress, (descriptor, leader_id, size_bytes, rate) in shards:
            leader = self._identity.member_by_id(leader_id)
            response.shards.add(
                group=group,
                parent=descriptor.parent,
                low=descriptor.low.hex(),
                high=(descriptor.high or b"").hex(),
                leader=leader.name if leader is not None else "",
                size_bytes=size_bytes,
                requests_per_second=rate,
                locks=len(progress.locks),
                index_lag_entries=progress.index_lag,
            )
        return response

    async def _list_shards(self) -> list[tuple[int, ShardProgress, ShardStatistics]]:
        shards = self._store.shards
        if not shards.is_sparse:  # This needs no quorum.
            return [
                (shard.group, ReadProgress().answer(shard.state), shards.statistics(shard)) for shard in shards.shards
            ]
        all_progress = await self._store.all_shards(fresh=False)
        by_group = {progress.descriptor.group: progress for progress in all_progress}
        return [(group, progress, await shards.statistics_of(group)) for group, progress in by_group.items()]

    async def SplitShard(self, request: pb.SplitShardRequest, context: Any) -> pb.SplitShardResponse:
        store = self._store
        shards = self._store.shards
        if request.group in shards.low_key_by_group and shards.serving(request.group) is None:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "this member has no replica of the shard; ask its leader")
        try:
            key = self._split_key(request)
        except ValueError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            raise
        shard = shards.by_group[request.group]
        if len(shards.low_key_by_group) >= shards.policy.shards_max:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "the cluster has documents.shards_max shards")
        if reason := store.disk_full_reason():
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, reason)
        if shards.has_unopened_groups() or not shards.try_split(key):
            message = "this member does not lead the shard, or a split or a membership change is in progress; retry"
            await context.abort(grpc.StatusCode.UNAVAILABLE, message)
        deadline_s = store.clock.monotonic_s() + SPLIT_WAIT_S_MAX
        while True:
            for split in shard.state.descriptor.splits:
                if split.key == key:
                    return pb.SplitShardResponse(group=split.child, low=key.hex())
            if store.clock.monotonic_s() >= deadline_s:
                message = "the split was proposed but has not been applied; list the shards before you retry"
                await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, message)
            await asyncio.sleep(RETRY_INTERVAL_S)

    def _split_key(self, request: pb.SplitShardRequest) -> bytes:
        """Returns the lowest routing key of the new shard. Raises ValueError."""
        if (shard := self._store.shards.by_group.get(request.group)) is None:
            raise ValueError(f"shard {request.group} does not exist")
        if not request.key:
            key = weighted_median(sample_sizes(shard.state, shard.engine))
            if key is None:
                raise ValueError(f"shard {request.group} has too little data to choose a split key; specify one")
        else:
            try:
                key = bytes.fromhex(request.key)
            except ValueError:
                key = b""
            if not 0 < len(key) <= ROUTING_BYTES:
                raise ValueError(f"the key must be 1 to {ROUTING_BYTES} bytes in hexadecimal")
        key = routing_key(key)
        descriptor = shard.state.descriptor
        is_too_high = descriptor.high is not None and key >= descriptor.high
        if key <= routing_key(descriptor.low) or is_too_high:
            raise ValueError(f"the key must be between the bounds of shard {request.group}")
        return key


class BackupApi(BackupsServicer):
    """Pauses the changes that span Raft groups."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def Pause(self, request: backups_pb2.PauseRequest, context: Any) -> backups_pb2.PauseResponse:
        store = self._store
        until_ms = store.now_ms() + request.duration_ms if request.duration_ms else 0
        pause = request.backup, until_ms, request.is_new
        try:
            is_intact = await store.catalog_group.propose(PauseCatalog(*pause))
            key: bytes | None = b""
            while key is not None:
                # Each shard returns the key at which the next one starts, or None if it is the last.
                is_shard_intact, key = await store.shards.propose(routing_key(key), PauseShard(*pause))
                is_intact &= is_shard_intact
        except ReplicaError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
            raise
        return backups_pb2.PauseResponse(is_intact=is_intact)
