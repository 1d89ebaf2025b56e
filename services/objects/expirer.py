"""Applies lifecycle rules in the background. The leader of a metadata shard handles its buckets."""

import asyncio
import logging
from collections.abc import Callable, Sequence

from cluster.jobs import job_item
from cluster.replica.commands import ResultT
from runtime import Clock
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import ListBuckets
from services.objects.metadata.event_origins import attach_origin
from services.objects.metadata.events import LIFECYCLE, EventOrigin
from services.objects.metadata.interface import ALWAYS, Command, ShardedMetadata, WriteCondition
from services.objects.metadata.objects import DeleteObject, DeleteResult, ListVersions
from services.objects.metadata.uploads import AbortUpload, ListUploads
from services.objects.notifications import configuration
from services.objects.records import NULL_VERSION, Bucket
from services.objects.rules.expiry import ExpiredVersion, LifecycleEvaluator
from services.objects.rules.lifecycle import SETTING, parse_lifecycle

_log = logging.getLogger(__name__)

SCANS_PER_DAY = 24
PAGE_ROWS = 1000
CONCURRENT_DELETIONS = 50
NULL_VERSION_AGE_MS_MIN = 15_000
"""Minimum age for expiring an object version with the ID `null`. The next write reuses that ID, so only timestamps
distinguish the two. No write takes this long, so any write with the same timestamp is listed.
"""
_IGNORED_ERRORS = frozenset({
    ErrorCode.ACCESS_DENIED,  # The version is locked.
    ErrorCode.NO_SUCH_BUCKET,
    ErrorCode.NO_SUCH_KEY,
    ErrorCode.NO_SUCH_UPLOAD,
    ErrorCode.NO_SUCH_VERSION,
    ErrorCode.PRECONDITION_FAILED,  # A newer version was written.
})  # fmt: skip


class LifecycleExpirer:
    """Periodically scans all buckets that have lifecycle rules."""

    def __init__(self, metadata: ShardedMetadata, clock: Clock, leads: Callable[[int], bool], day_s: float) -> None:
        """Creates the expirer. `leads` tests for leadership of a shard. `day_s` is the length of a day."""
        self._metadata = metadata
        self._clock = clock
        self._leads = leads
        self._day_s = day_s

    async def run(self) -> None:
        """Scans the buckets SCANS_PER_DAY times a day. Never returns."""
        while True:
            await asyncio.sleep(self._day_s / SCANS_PER_DAY)
            await self.scan_buckets()

    async def scan_buckets(self) -> None:
        for number in filter(self._leads, range(self._metadata.shard_count)):
            try:
                await self._scan_shard(number)
            except S3Error as error:  # Retried in the next round.
                _log.warning("lifecycle scan failed", extra={"shard": number, "error": str(error)})

    async def _scan_shard(self, number: int) -> None:
        after = ""
        while True:
            buckets = await self._metadata.query_number(number, ListBuckets(owner="", after=after), fresh=False)
            if not buckets:
                return
            for bucket in buckets:
                if SETTING in bucket.settings and self._leads(number):
                    await self._scan_bucket(bucket)
            after = buckets[-1].name

    async def _scan_bucket(self, bucket: Bucket) -> None:
        with job_item("lifecycle rules", bucket.name):
            try:
                await self._expire_bucket(bucket)
            except S3Error as error:  # Retried in the next round.
                _log.warning("lifecycle scan failed", extra={"bucket": bucket.name, "error": str(error)})

    async def _expire_bucket(self, bucket: Bucket) -> None:
        now_ms = int(self._clock.wall_s() * 1000)
        expiry = LifecycleEvaluator(parse_lifecycle(bucket.settings[SETTING]), now_ms, int(self._day_s * 1000))
        deleted = 0
        key = ""
        version_id = -1
        while True:
            began_s = self._clock.monotonic_s()
            query = ListVersions(bucket=bucket.name, after=key, after_version_id=version_id, limit=PAGE_ROWS)
            page = await self._metadata.query(query)
            if not _has_same_rules(page.bucket, bucket):
                return
            expired = list(expiry.expired_versions(page.versions))
            if not page.next_key:
                expired += expiry.finish()
            deletions = []
            for candidate in expired:
                is_recent = candidate.version.modified_ms >= now_ms - NULL_VERSION_AGE_MS_MIN
                if candidate.version.id == NULL_VERSION and is_recent:
                    continue
                deletions.append(_delete_command(page.bucket, candidate, now_ms))
            deleted += await self._propose_all(deletions)
            if not page.next_key:
                break
            key = page.next_key
            version_id = page.next_version_id
            # Use at most half of the time, so that clients are not starved.
            await asyncio.sleep(self._clock.monotonic_s() - began_s)
        aborted = await self._abort_expired_uploads(bucket, expiry, now_ms)
        if deleted or aborted:
            fields = {"bucket": bucket.name, "versions": deleted, "uploads": aborted}
            _log.info("versions and uploads expired", extra=fields)

    async def _abort_expired_uploads(self, bucket: Bucket, expiry: LifecycleEvaluator, now_ms: int) -> int:
        aborted = 0
        key = ""
        upload = b""
        while True:
            query = ListUploads(bucket=bucket.name, after=key, after_upload=upload, limit=PAGE_ROWS)
            page = await self._metadata.query(query)
            if not _has_same_rules(page.bucket, bucket):
                return aborted
            aborts = [
                AbortUpload(bucket=bucket.name, key=expired.key, upload=expired.id, aborted_ms=now_ms)
                for expired in expiry.expired_uploads(page.uploads)
            ]
            aborted += await self._propose_all(aborts)
            if not page.next_key:
                return aborted
            key = page.next_key
            upload = page.next_upload

    async def _propose_all(self, commands: Sequence[Command[ResultT]]) -> int:
        """Applies the commands in concurrent batches. Returns the number that succeeded. Raises S3Error."""
        succeeded = 0
        for first in range(0, len(commands), CONCURRENT_DELETIONS):
            batch = commands[first : first + CONCURRENT_DELETIONS]
            results = await asyncio.gather(*map(self._try_propose, batch))
            succeeded += results.count(True)
        return succeeded

    async def _try_propose(self, command: Command[ResultT]) -> bool:
        try:
            await self._metadata.propose(command)
        except S3Error as error:
            if error.code not in _IGNORED_ERRORS:
                raise
            return False
        return True


def _has_same_rules(current: Bucket, scanned: Bucket) -> bool:
    """Returns False if the rules have changed since the scan read them, or the bucket was deleted and created again."""
    return current.number == scanned.number and current.settings.get(SETTING) == scanned.settings[SETTING]


def _delete_command(bucket: Bucket, expired: ExpiredVersion, now_ms: int) -> Command[DeleteResult]:
    version = expired.version
    # Unless the deletion names a unique version ID, a condition protects a newer version.
    has_unique_id = not expired.is_present and version.id != NULL_VERSION
    unchanged = WriteCondition(matches=version.etag, size=version.size, modified_ms=version.modified_ms)
    delete = DeleteObject(
        bucket=bucket.name,
        key=expired.key,
        version_id=None if expired.is_present else version.id,
        deleted_ms=now_ms,
        owner=bucket.owner,
        condition=ALWAYS if has_unique_id else unchanged,
    )
    if configuration.SETTING not in bucket.settings:
        return delete
    return attach_origin(delete, EventOrigin(now_ms, "s3.amazonaws.com", "s3.amazonaws.com", operation=LIFECYCLE))
