"""Filtering a repository out of the metadata gives the state in which its objects were never written."""

import random

import pytest

from cluster.replica.record_machine import decode_snapshot_records
from plugin.backup.files import InClusterRepository
from services.objects.metadata.buckets import CreateBucket, SetVersioning
from services.objects.metadata.objects import DeleteObject, PutObject
from services.objects.metadata.uploads import BeginUpload, CompletedPart, CompleteUpload, PutPart
from services.objects.operations.backup_filter import RowFilter
from services.objects.records import Blob, InlineData, Part, Upload, Version, Versioning
from tests.unit.services.objects.local_metadata import local_metadata

EXCLUDED = InClusterRepository("own", ("p/orrery-chunks/",))
KEYS = ("a", "p/orrery-chunks/1", "p/orrery-chunks/2", "p/orrery-chunks-not", "z")
ETAG = "0" * 32


def commands_for(rng, bucket, key):
    content = rng.choice([InlineData(b"data"), Blob(rng.randbytes(16), 4, 4, 1, (1,))])
    version = Version(modified_ms=1, owner="o", size=4, etag=ETAG, content=content)
    upload = rng.randbytes(16)
    multipart = [
        BeginUpload(bucket=bucket, upload=Upload(id=upload, key=key, started_ms=1, template=version)),
        PutPart(bucket=bucket, upload=upload, part=Part(number=1, modified_ms=1, size=4, etag=ETAG, content=content)),
        CompleteUpload(bucket=bucket, key=key, upload=upload, parts=[CompletedPart(1, ETAG)], modified_ms=1),
    ]
    delete = DeleteObject(bucket=bucket, key=key, deleted_ms=1, owner="o")
    return rng.choice([[PutObject(bucket=bucket, key=key, version=version)], [delete], multipart])


@pytest.mark.parametrize("seed", range(5))
async def test_filtered_metadata_has_no_trace_of_the_repository(seed):
    rng = random.Random(seed)
    full = local_metadata()
    expected = local_metadata()
    for metadata in (full, expected):
        for bucket in ("other", "own"):
            await metadata.propose(CreateBucket(bucket=bucket, owner="o", created_ms=1))
            await metadata.propose(SetVersioning(bucket=bucket, state=Versioning.ENABLED))
    for _ in range(60):
        bucket = rng.choice(["other", "own"])
        key = rng.choice(KEYS)
        for command in commands_for(rng, bucket, key):
            await full.propose(command)
            is_excluded = bucket == "own" and key.startswith(EXCLUDED.prefixes)
            # Both states must use the same sequence numbers.
            await expected.propose(SetVersioning(bucket=bucket, state=Versioning.ENABLED) if is_excluded else command)

    def rows(metadata):
        return [row for chunk in metadata.shards[0].machine.snapshot() for row in decode_snapshot_records(chunk)]

    def significant(pairs):
        return {key: value for key, value in pairs if value is not None and not (key[:1] == b"c" and not any(value))}

    row_filter = RowFilter(EXCLUDED)
    for row in rows(full):
        row_filter.collect_excluded_references(*row)
    assert len(rows(full)) > len(rows(expected))
    assert significant((key, row_filter.filter(key, value)) for key, value in rows(full)) == significant(rows(expected))
