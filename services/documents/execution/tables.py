"""Executes the operations on tables, and completes their changes in the shards."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TypeVar

from msgspec.structs import replace

from cluster.aws.regions import UPGRADE_REQUIRED, qualify
from cluster.jobs import job_item
from cluster.replica.commands import Command, CommandRefused
from cluster.replica.interface import ReplicaError
from cluster.spec import AWS_REGION
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.documents.execution.store import RETRY_INTERVAL_S, Store, Unavailable, gather_all, routing_key
from services.documents.execution.stream_shards import last_splits
from services.documents.model.catalog import ChangePolicy, ChangeTable, CreateTable, new_table, policy_revision
from services.documents.model.descriptions import describe_backups, describe_table, describe_ttl
from services.documents.model.errors import RequestError, invalid, not_found
from services.documents.model.keys import SERIAL_BYTES, prefix_end
from services.documents.model.operations import Response
from services.documents.model.tables import Index, Table, region_of
from services.documents.requests.tables import TableRequest
from services.documents.state.catalog import (
    PAUSED,
    AddTable,
    AlterTable,
    Catalog,
    CompleteChange,
    DeleteTable,
    SetPolicy,
)
from services.documents.state.maintenance import Backfill, DropEntries, InstallTable
from services.documents.state.queries import ReadCounters
from services.documents.state.records import counter_prefix

LEADERSHIP_POLL_INTERVAL_S = 1.0
RECONCILE_INTERVAL_S = 0.25
DELIVERY_POLL_S = 0.02
BACKUP_WAITS_MAX = 100
SIZES_S_MAX = 2.0
_NOT_IN_DELETION = (
    "CreationDateTime",
    "KeySchema",
    "AttributeDefinitions",
    "GlobalSecondaryIndexes",
    "LocalSecondaryIndexes",
)
"""The members of a table's description that DeleteTable omits."""

ResultT = TypeVar("ResultT")


def _stream_label(now_ms: int) -> str:
    return datetime.fromtimestamp(now_ms / 1000, UTC).isoformat(timespec="milliseconds").removesuffix("+00:00")


class TableExecutor:
    """Creates, describes, changes and deletes tables. Methods raise RequestError or ReplicaError."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def sizes(self, table: Table) -> dict[str | None, tuple[int, int]]:
        """Returns the approximate entries and bytes of a table, under None, and of each index.

        They omit a shard that does not respond in time, because a description must not depend on all shards.
        """
        shards = self._store.shards
        parts = (None, *table.indexes)
        # Each part has two counters: its entry count and its bytes.
        read = ReadCounters([counter_prefix(table, index) + unit for index in parts for unit in (b"c", b"b")])

        async def read_shard(group: int, low: bytes) -> list[int]:
            if (shard := shards.serving(group)) is not None:
                return read.answer(shard.state)
            with suppress(ReplicaError, TimeoutError):
                async with asyncio.timeout(SIZES_S_MAX):
                    return await self._store.query(low, read, fresh=False)
            return [0] * len(read.keys)

        if shards.is_sparse:
            by_shard = await gather_all([read_shard(group, low) for group, low in shards.low_key_by_group.items()])
        else:
            by_shard = [read.answer(shard.state) for shard in shards.shards]
        totals = [max(0, sum(column)) for column in zip(*by_shard, strict=True)]
        sizes = {}
        for number, index in enumerate(parts):
            name = index.name if index else None
            count = totals[2 * number]
            size_bytes = totals[2 * number + 1]
            sizes[name] = count, size_bytes
        return sizes

    async def _describe(self, table: Table) -> Response:
        return describe_table(table, await self.sizes(table))

    async def create(self, operation: CreateTable, region: str) -> Response:
        """Creates a table under the stored name for its region, and tries again if another region takes that first."""
        store = self._store
        store.require_space()
        reference = qualify(region, operation.table.name)
        name = await self._place(reference)
        while True:
            if name != operation.table.name and not await store.regions.are_supported():
                raise invalid(f"Table {operation.table.name}: {UPGRADE_REQUIRED}")
            placed = replace(operation, table=replace(operation.table, name=name))
            try:
                return await self._add(placed, region or AWS_REGION)
            except RequestError as error:
                if error.code != "ResourceInUseException":
                    raise
                taken = name
                name = await self._place(reference)
                if name == taken:
                    raise

    async def _place(self, reference: str) -> str:
        await self._store.refresh_catalog()
        return self._store.regions.place(reference, partial(region_of, self._store.catalog.tables))

    async def _add(self, operation: CreateTable, region: str) -> Response:
        now_ms = self._store.now_ms()
        table = new_table(operation, self._store.new_id(), now_ms, _stream_label(now_ms))
        table = replace(table, region=region)
        splits: dict[int, int] = {}
        if table.stream_view:
            # The catalog replaces the end of the ID with a serial number.
            splits = await last_splits(self._store, table.id[:-SERIAL_BYTES])
        table = await self._propose(AddTable(table, now_ms, splits, operation.policy, has_unique_numbers=True))
        return {"TableDescription": await self._describe(table)}

    async def change(self, operation: ChangeTable) -> Response:
        store = self._store
        if operation.create_index is not None:
            store.require_space()
        if (table := store.catalog.tables.get(operation.name)) is None:
            raise not_found()
        splits: dict[int, int] = {}
        if operation.stream_enabled:
            splits = await last_splits(self._store, table.id)
        now_ms = store.now_ms()
        is_on_demand = table.throughput is None
        other_mode = "PROVISIONED" if is_on_demand else "PAY_PER_REQUEST"
        if operation.billing_mode == other_mode:
            since_ms = now_ms
            if is_on_demand:
                since_ms = table.settings.on_demand_since_ms or table.created_ms
            settings = replace(operation.settings, on_demand_since_ms=since_ms)
            operation = replace(operation, settings=settings)
        command = AlterTable(
            table.id, operation, store.new_id(), _stream_label(now_ms), now_ms, splits, has_unique_numbers=True
        )
        table = await self._propose(command)
        # A member with a stale catalog must not accept a later write that bypasses a new stream or index.
        try:
            await store.propose_to_table(table.id, InstallTable(table))
        except ReplicaError as error:
            raise ReplicaError(f"the table was changed, but some shards do not have the change yet: {error}") from error
        if operation.ttl is not None:
            attribute, is_enabled = operation.ttl
            return {"TimeToLiveSpecification": {"AttributeName": attribute, "Enabled": is_enabled}}
        if operation.action == "UpdateContinuousBackups":
            return {"ContinuousBackupsDescription": describe_backups(table)}
        if operation.action == "UpdateTable":
            return {"TableDescription": await self._describe(table)}
        return {}

    async def change_policy(self, operation: ChangePolicy) -> Response:
        table = operation.table
        policy = operation.policy
        old_policy = await self._propose(SetPolicy(table.name, table.id, policy, operation.expected_revision))
        reported = policy or old_policy  # A deletion reports the revision that it has deleted.
        return {"RevisionId": policy_revision(reported)} if reported else {}

    async def execute(self, request: TableRequest) -> Response:
        table = request.table
        match request.action:
            case "DeleteTable":
                table = await self._propose(DeleteTable(table.name, table.id, self._store.now_ms()))
                complete = await self._describe(table)
                description = {name: value for name, value in complete.items() if name not in _NOT_IN_DELETION}
                await self._try_complete(table)
                return {"TableDescription": description}
            case "DescribeTimeToLive":
                return {"TimeToLiveDescription": describe_ttl(table)}
            case "ListTagsOfResource":
                return {"Tags": [{"Key": key, "Value": value} for key, value in table.tags.items()]}
            case "GetResourcePolicy":
                if not (policy := self._store.catalog.policies.get(table.name)):
                    raise RequestError("PolicyNotFoundException", f"Table {table.plain_name} has no resource policy")
                return {"Policy": policy, "RevisionId": policy_revision(policy)}
            case "DescribeContinuousBackups":
                return {"ContinuousBackupsDescription": describe_backups(table)}
        return {"Table": await self._describe(table)}

    async def _propose(self, command: Command[Catalog, ResultT]) -> ResultT:
        """Changes the catalog, and waits for a running backup to end first."""
        for _ in range(BACKUP_WAITS_MAX):
            try:
                return await self._store.catalog_group.propose(command)
            except CommandRefused as refused:
                if refused.code != PAUSED:
                    raise RequestError(refused.code, refused.message) from None
            await asyncio.sleep(RETRY_INTERVAL_S)
            command = replace(command, time_ms=self._store.now_ms())
        raise Unavailable("tables cannot be changed while a backup is running")

    async def run(self) -> None:
        """Completes the pending changes of tables while this member leads the catalog. Never returns."""
        replica = self._store.catalog_group.shards[0].replica
        tasks: dict[str, asyncio.Task[None]] = {}
        async with TaskScope("table changes") as scope:
            while True:
                is_leader = replica.leadership.is_self
                await asyncio.sleep(aligned_delay_s(RECONCILE_INTERVAL_S if is_leader else LEADERSHIP_POLL_INTERVAL_S))
                tasks = {name: task for name, task in tasks.items() if not task.done()}
                catalog = self._store.catalog
                if not replica.leadership.is_self:
                    continue
                for name in catalog.pending:
                    if name not in tasks:
                        tasks[name] = scope.spawn(self._try_complete(catalog.tables[name]), name=name)

    async def _try_complete(self, table: Table) -> None:
        """Applies a version of a table in all shards. After a failure the catalog's leader repeats every step."""
        store = self._store
        with job_item("table changes", table.name), suppress(ReplicaError):
            is_deleted = table.status == "DELETING"
            await store.propose_to_table(table.id, DropEntries(table.id) if is_deleted else InstallTable(table))
            for index in table.indexes:
                if not index.is_local and (is_deleted or index.status == "DELETING"):
                    await store.propose_to_table(index.id, DropEntries(index.id))
                elif index.status == "CREATING":
                    is_filled = await self._backfill(table, index)
                    if not is_filled:
                        return
            await self._propose(CompleteChange(table, store.now_ms()))

    async def _backfill(self, table: Table, index: Index) -> bool:
        """Fills a new index with the existing items. Returns False if the table or index was deleted meanwhile."""
        store = self._store
        key: bytes | None = table.id
        while key is not None and key < prefix_end(table.id):
            current = store.catalog.tables.get(table.name)
            if current is None or current.status == "DELETING":
                return False
            statuses = {current_index.id: current_index.status for current_index in current.indexes}
            if statuses.get(index.id) != "CREATING":
                return False
            if store.disk_full_reason():
                await asyncio.sleep(RETRY_INTERVAL_S)
                continue
            key = await store.shards.propose(routing_key(key), Backfill(table, index.id, key))
            # Waiting for each page bounds the outboxes, and keeps the index from becoming ACTIVE too early.
            shards = await store.all_shards(fresh=store.shards.is_sparse)
            await store.wait_for_delivery(shards, DELIVERY_POLL_S)
        return True
