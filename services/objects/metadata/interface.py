"""The interface for reading and changing metadata, whether local or remote.

    stored = await metadata.propose(PutObject(bucket=bucket, key=key, version=version))
    found = await metadata.query(GetObject(bucket=bucket, key=key))

A bucket and all its objects belong to one shard, which is a Raft group. Commands are atomic and queries are
linearizable. Cluster-wide records (users, keys, drives) are in the first shard.
"""

from collections.abc import Callable
from typing import Protocol, TypeAlias
from zlib import crc32

import msgspec
from msgspec.msgpack import Decoder, Encoder

from cluster.replica import ReplicatedState, commands
from cluster.replica.commands import ResultT, ResultT_co
from cluster.replica.interface import Leadership
from cluster.replica.record_state import RecordEngine, RecordState
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata import keys
from services.objects.records import Bucket

encode = Encoder().encode
_BUCKET = Decoder(Bucket)
BUCKETS_CACHED_MAX = 10_000
FIRST_GROUP = 1
"""The Raft group ID of the first metadata shard. The other shards have consecutive IDs."""


class ShardState(RecordState):
    """The state of one metadata shard, on which commands and queries operate."""

    def __init__(self, engine: RecordEngine) -> None:
        super().__init__(engine)
        self._buckets: dict[str, tuple[bytes, Bucket]] = {}
        self.on_event: Callable[[], None] = lambda: None
        """A callback for each recorded bucket event, which wakes the leader's delivery task."""

    def get_bucket(self, name: str) -> Bucket:
        """Returns the named bucket's record. Raises S3Error: NoSuchBucket."""
        data = self.get(keys.bucket(name))
        if data is None:
            raise S3Error(ErrorCode.NO_SUCH_BUCKET, BucketName=name)
        cached = self._buckets.get(name)
        if cached is not None and cached[0] == data:
            return cached[1]
        if len(self._buckets) >= BUCKETS_CACHED_MAX:
            self._buckets.clear()
        bucket = _BUCKET.decode(data)
        self._buckets[name] = data, bucket
        return bucket


Metadata: TypeAlias = ReplicatedState[ShardState]
"""The interface to the metadata of all buckets. Its methods raise only S3Error."""


class ShardedMetadata(ReplicatedState[ShardState], Protocol):
    """The `Metadata` of the background jobs that run on the leader of each shard."""

    shard_count: int

    async def query_number(
        self, number: int, query: commands.Query[ShardState, ResultT], *, fresh: bool = True
    ) -> ResultT:
        """Runs a query in one shard."""

    def leads(self, number: int) -> bool:
        """Returns whether this process believes that it leads a shard."""

    def on_leadership(self, number: int, callback: Callable[[Leadership], None]) -> None:
        """Calls `callback` at each change of a shard's leader while this process has a replica of the shard."""


class Command(commands.Command[ShardState, ResultT_co], kw_only=True, array_like=True):
    """A metadata command. It reads before it writes, so nothing has changed if it raises S3Error."""

    bucket: str = ""
    """The name of the bucket that the command modifies, or empty for cluster-wide records."""

    def shard(self, shards: int) -> int:
        return shard_of(self.bucket, shards)


class Query(commands.Query[ShardState, ResultT_co], kw_only=True, array_like=True):
    """A read-only metadata query."""

    bucket: str = ""

    def shard(self, shards: int) -> int | None:
        return shard_of(self.bucket, shards)


async def query_local_first(metadata: Metadata, query: Query[ResultT]) -> ResultT:
    """Runs a query that may return a stale result, and retries it as a linearizable read if that fails."""
    try:
        return await metadata.query(query, fresh=False)
    except S3Error:
        return await metadata.query(query)


def shard_of(bucket: str, shards: int) -> int:
    """Returns the number of the metadata shard that stores a bucket. The assignment never changes."""
    return crc32(bucket.encode()) % shards if bucket else 0


class WriteCondition(msgspec.Struct, frozen=True, array_like=True):
    """A write precondition on a key's current version. If it is not met, the write fails with PreconditionFailed, or
    with NoSuchKey if there is no version to match.
    """

    matches: str = ""
    """The required ETag, without quotes; `*` requires that a version exists."""
    differs: str = ""
    """An ETag that the current version must not have. `*` requires that no version exists."""
    size: int = -1
    modified_ms: int = -1
    """The required modification time in milliseconds, compared in whole seconds. -1 means no condition."""


ALWAYS = WriteCondition()
