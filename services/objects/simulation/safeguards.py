"""Safety mechanisms that `--without` disables, one at a time. The checkers must detect each omission."""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import cast
from unittest.mock import patch

from msgspec.structs import replace

from cluster.replica.commands import ResultT
from lab.sim.scenario_config import Patch
from services.objects import main
from services.objects.api.s3 import writing
from services.objects.api.s3.content import UncommittedContent, commit_content
from services.objects.api.s3.operation import ObjectStore
from services.objects.data import blobs, layout, write_quorum
from services.objects.data.interface import Throttle
from services.objects.drives.interface import FragmentName
from services.objects.drives.local import LocalDrive
from services.objects.metadata import uploads, versions
from services.objects.metadata.blob_index import CountBlobs, FindBlobs, ListBlobs
from services.objects.metadata.events import Backlog, Event
from services.objects.metadata.interface import ALWAYS, Command, Query
from services.objects.metadata.objects import GetObject, PutObject
from services.objects.metadata.placed import PlacedMetadata
from services.objects.notifications.notifier import Notifier
from services.objects.protection import collector, comparison
from services.objects.records import Blob
from storage.volume import needle_reader

STRIPE_BYTES = 64 << 10
PART_BYTES_MIN = 1 << 10
"""The stripe size and minimum part size in the simulation. They are small to make large-object paths cheap."""
GARBAGE_S = 5.0
WRITTEN_AFTER_S = 2.0

_put = LocalDrive.put
_ask = PlacedMetadata.query
_rebuild = blobs.BlobStore.rebuild


async def _put_without_sync(
    drive: LocalDrive, name: FragmentName, index: int, data: Sequence[bytes | memoryview]
) -> None:
    """Acknowledges a fragment before writing it, to simulate a write that stays in the page cache."""
    chunks = [bytes(chunk) for chunk in data]

    async def put() -> None:
        await asyncio.sleep(WRITTEN_AFTER_S)
        with contextlib.suppress(OSError):
            await _put(drive, name, index, chunks)

    asyncio.get_running_loop().create_task(put())


async def _query_local_replica(metadata: PlacedMetadata, query: Query[ResultT], *, fresh: bool = True) -> ResultT:
    return await _ask(metadata, query, fresh=False)


async def _query_local_shards(metadata: PlacedMetadata, query: Query[ResultT], *, fresh: bool = True) -> ResultT:
    """Injects a bug: looks for blobs only in the shards that have a replica on this node."""
    if type(query) not in (CountBlobs, FindBlobs, ListBlobs):
        return await _ask(metadata, query, fresh=fresh)
    local = [number for number in range(metadata.shard_count) if metadata.shards.local(number) is not None]
    return query.merge([await metadata.query_number(number, query) for number in local])


async def _commit_with_racy_condition(
    store: ObjectStore, stored: UncommittedContent, command: Command[ResultT]
) -> ResultT:
    """Commits a write after checking its condition in a separate read, instead of atomically."""
    if isinstance(command, PutObject) and command.condition != ALWAYS:
        found = await store.metadata.query(GetObject(bucket=command.bucket, key=command.key, with_data=False))
        versions.check_condition(command.condition, found.version)
        command = cast("Command[ResultT]", replace(command, condition=ALWAYS))
    return await commit_content(store, stored, command)


async def _clear_and_rebuild(data: blobs.BlobStore, blob: Blob, moves: Mapping[int, int], pace: Throttle) -> Blob:
    """Injects a bug: deletes the blob's fragments on the target drives without a metadata check, then rebuilds."""
    await asyncio.gather(
        *(data._drives.get_drive(drive).delete(layout.fragment_names(blob)) for drive in moves.values())
    )
    return await _rebuild(data, blob, moves, pace)


async def _skip_drain(*_: object) -> str:
    return ""


async def _remove_before_delivery(
    notifier: Notifier, backlog: Backlog, events: Sequence[Event], region: str, *, is_oldest: bool
) -> list[str]:
    await notifier._remove(backlog, events, (), is_oldest=is_oldest)
    await asyncio.gather(*(notifier._send(backlog, event, region) for event in events))
    return []


SAFEGUARDS: Mapping[str, Patch] = {
    "data_first": lambda: patch.object(LocalDrive, "put", _put_without_sync),
    "block_checksums": lambda: patch.object(needle_reader, "find_corrupt_block", return_value=None),
    "atomic_conditions": lambda: patch.object(writing, "commit_content", _commit_with_racy_condition),
    "read_barrier": lambda: patch.object(PlacedMetadata, "query", _query_local_replica),
    "all_shards": lambda: patch.object(PlacedMetadata, "query", _query_local_shards),
    "emptied_first": lambda: patch.object(main, "drain_node", _skip_drain),
    "node_margin": lambda: patch.object(write_quorum, "_survives_node_and_zone_loss", return_value=(True, True)),
    "orphan_age": lambda: patch.object(comparison, "ORPHAN_AGE_MS", 0),
    "fenced_moves": lambda: patch.object(blobs.BlobStore, "rebuild", _clear_and_rebuild),
    "delivery_first": lambda: patch.object(Notifier, "_deliver_batch", _remove_before_delivery),
}
"""`data_first`: data is durable before the metadata refers to it. `block_checksums`: reads from drives are verified.
`atomic_conditions`: a write checks its condition atomically. `read_barrier`: queries are linearizable. `emptied_first`:
a node is drained before it is removed. `node_margin`: a degraded upload still survives the loss of a node.
`orphan_age`: recently written unreferenced fragments are kept. `fenced_moves`: a move deletes no fragment.
`delivery_first`: a bucket event is removed only after its target has accepted it. `all_shards`: a blob is
unreferenced only if no shard on any node refers to it.
"""


@contextlib.contextmanager
def use_small_stripes_and_parts() -> Iterator[None]:
    """Makes nodes that boot within the block use small stripes and parts, and collect garbage frequently."""
    with (
        patch.object(blobs, "STRIPE_BYTES", STRIPE_BYTES),
        patch.object(uploads, "PART_BYTES_MIN", PART_BYTES_MIN),
        patch.object(collector, "COLLECT_INTERVAL_S", GARBAGE_S),
    ):
        yield
