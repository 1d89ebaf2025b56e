"""Tests that logged commands and inter-process queries keep the encoding of earlier releases."""

from typing import Any

import pytest

from services.objects.metadata.blob_index import ReplaceBlob
from services.objects.metadata.buckets import CompareAndSetBucketSetting, CreateBucket, ListBuckets, SetVersioning
from services.objects.metadata.cluster import PutSecretIfAbsent, PutUser
from services.objects.metadata.garbage import DropGarbage
from services.objects.metadata.interface import Command, Query, WriteCondition
from services.objects.metadata.objects import GetObject, PutObject
from services.objects.metadata.uploads import CompletedPart, CompleteUpload
from services.objects.records import Blob, InlineData, User, Version, Versioning
from tests.unit.services.objects.local_metadata import local_metadata

CODEC = local_metadata().shards[0].machine.codec
BLOB = Blob(id=b"blob", size=3, stripe_bytes=2, data_shards=1, drives=(1, 2))
VERSION = Version(modified_ms=5, owner="ann", size=2, etag="e", content=InlineData(b"hi"), headers={"a": "b"})
COMMANDS: list[tuple[Command[Any], bytes]] = [
    (
        PutUser(user=User(id="ann", name="Ann")),
        b"\x93\xa7PutUser\xa0\x84\xa2id\xa3ann\xa4name\xa3Ann\xa5email\xa0\xa7is_root\xc2",
    ),
    (PutSecretIfAbsent(name="n", secret=b"s"), b"\x94\xaaKeepSecret\xa0\xa1n\xc4\x01s"),
    (
        CreateBucket(bucket="b", owner="ann", created_ms=1, settings={"acl": b"x"}),
        b"\x96\xacCreateBucket\xa1b\xa3ann\x01\xc2\x81\xa3acl\xc4\x01x",
    ),
    (
        CompareAndSetBucketSetting(bucket="b", name="n", document=b"x", number=1, expected=None),
        b"\x96\xbaCompareAndSetBucketSetting\xa1b\xa1n\xc4\x01x\x01\xc0",
    ),
    (SetVersioning(bucket="b", state=Versioning.ENABLED), b"\x93\xadSetVersioning\xa1b\x01"),
    (
        PutObject(bucket="b", key="k", version=VERSION, condition=WriteCondition(differs="*")),
        b"\x95\xa9PutObject\xa1b\xa1k\x9e\x00\x00\x05\xa3ann\x02\xa1e\x92\x02\xc4\x02hi\x81\xa1a\xa1b\xc0\x80\xc4\x00\xc0"
        b"\xc2\xc0\x94\xa0\xa1*\xff\xff",
    ),
    (
        CompleteUpload(bucket="b", key="k", upload=b"u", parts=[CompletedPart(1, "e")], modified_ms=1),
        b"\x98\xaeCompleteUpload\xa1b\xa1k\xc4\x01u\x91\x93\x01\xa1e\xa0\x01\xc0\x94\xa0\xa0\xff\xff",
    ),
    (DropGarbage(number=1, records=[b"g"]), b"\x94\xabDropGarbage\xa0\x01\x91\xc4\x01g"),
    (
        ReplaceBlob(bucket="b", old=BLOB, new=BLOB, replaced_ms=1),
        b"\x95\xabReplaceBlob\xa1b\x96\x01\xc4\x04blob\x03\x02\x01\x92\x01\x02\x96\x01\xc4\x04blob\x03\x02\x01\x92\x01\x02\x01",
    ),
]
QUERIES: list[tuple[Query[Any], bytes]] = [
    (GetObject(bucket="b", key="k", with_data=False), b"\x95\xa9GetObject\xa1b\xa1k\xc0\xc2"),
    (ListBuckets(owner="ann", prefix="p"), b"\x96\xabListBuckets\xa0\xa3ann\xa1p\xa0\xcd'\x10"),
]
NAMES = (
    "AbortUpload BeginUpload CompleteUpload CreateBucket DeleteAccessKey DeleteBucket DeleteObject DeleteUser"
    " DropGarbage DropReports EnableObjectLock KeepSecret PutAccessKey PutObject PutPart PutUser RegisterDrive"
    " ReplaceBlob ReportBlob SetBucketSetting SetDriveState SetLegalHold SetObjectAcl SetObjectTags SetRetention"
    " SetVersioning SetWalk"
)
"""Names of the commands that a log may contain."""


@pytest.mark.parametrize(("command", "recorded"), COMMANDS)
def test_command_encoding_is_unchanged(command: Command[Any], recorded: bytes) -> None:
    assert CODEC.encode(command) == recorded
    assert CODEC.decode_command(recorded) == command


@pytest.mark.parametrize(("query", "recorded"), QUERIES)
def test_query_encoding_is_unchanged(query: Query[Any], recorded: bytes) -> None:
    assert CODEC.encode(query) == recorded
    assert CODEC.decode_query(recorded) == query


def test_command_tags_are_unchanged() -> None:
    assert set(NAMES.split()) <= {kind.__struct_config__.tag for kind in CODEC._commands}
