"""Requests whose bucket is deleted, and created by another user, after their authorization."""

import json

import pytest

from services.objects.api.s3 import copying, notifications
from services.objects.api.s3.payload import Payload
from services.objects.metadata.buckets import GetBucket
from tests.unit.services.objects.api.s3.client import S3Client
from tests.unit.services.objects.api.s3.test_notifications import FakeSender, document, rule

STATEMENT = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::shared/*"}


@pytest.fixture
async def recreate_before(ann: S3Client, bob: S3Client, monkeypatch: pytest.MonkeyPatch):
    """Creates Ann's bucket `shared`. Returns a function that replaces it with Bob's at the next call of a function."""
    assert (await ann("PUT", "/shared")).status == 200

    def install(holder: object, name: str) -> None:
        original = getattr(holder, name)

        async def recreate(*arguments):
            if getattr(holder, name) is recreate:
                monkeypatch.undo()
                assert (await ann("DELETE", "/shared")).status == 204
                assert (await bob("PUT", "/shared")).status == 200
                assert (await bob("PUT", "/shared/key", b"private")).status == 200
            return await original(*arguments)

        monkeypatch.setattr(holder, name, recreate)

    return install


@pytest.mark.parametrize(("size", "method"), [(10, "read"), (100_000, "fill")])
async def test_upload_does_not_overwrite_an_object_of_the_new_bucket(ann, bob, recreate_before, size, method):
    recreate_before(Payload, method)
    reply = await ann("PUT", "/shared/key", bytes(size))
    assert (await bob("GET", "/shared/key")).body == b"private"
    assert reply.code == "ServiceUnavailable"
    assert (await ann("PUT", "/shared/key", bytes(size))).code == "AccessDenied"


async def test_copy_does_not_overwrite_an_object_of_the_new_bucket(ann, bob, recreate_before):
    await ann("PUT", "/source")
    await ann("PUT", "/source/key", b"copied")
    recreate_before(copying, "store_copy")
    reply = await ann("PUT", "/shared/key", x_amz_copy_source="source/key")
    assert (await bob("GET", "/shared/key")).body == b"private"
    assert reply.code == "ServiceUnavailable"


async def test_policy_does_not_expose_the_new_bucket(ann, nobody, recreate_before):
    recreate_before(Payload, "read")
    reply = await ann("PUT", "/shared?policy", json.dumps({"Version": "2012-10-17", "Statement": [STATEMENT]}).encode())
    assert (await nobody("GET", "/shared/key")).status == 403
    assert reply.code == "ServiceUnavailable"


async def test_acl_does_not_expose_the_new_bucket(ann, nobody, recreate_before):
    await ann("PUT", "/public", x_amz_acl="public-read")
    acl = (await ann("GET", "/public?acl")).body
    recreate_before(Payload, "read")
    reply = await ann("PUT", "/shared?acl", acl)
    assert (await nobody("GET", "/shared")).status == 403
    assert reply.code == "ServiceUnavailable"


async def test_events_of_the_new_bucket_do_not_go_to_the_old_owner(handler, ann, bob, recreate_before):
    handler._store = handler._store._replace(sender=FakeSender())
    recreate_before(notifications, "_send_test_event")
    reply = await ann("PUT", "/shared?notification", document(rule()))
    assert b"<Queue>" not in (await bob("GET", "/shared?notification")).body
    assert reply.code == "ServiceUnavailable"


@pytest.mark.parametrize("query", ["", "?list-type=2", "?versions", "?uploads"])
async def test_lagging_replica_does_not_list_the_new_bucket(handler, ann, bob, monkeypatch, query):
    metadata = handler._store.metadata
    await ann("PUT", "/shared")
    old = await metadata.query(GetBucket(bucket="shared"))
    current = metadata.query
    await ann("DELETE", "/shared")
    await bob("PUT", "/shared")

    async def query_lagging_replica(request, *, fresh=True):
        return old if isinstance(request, GetBucket) and not fresh else await current(request, fresh=fresh)

    monkeypatch.setattr(metadata, "query", query_lagging_replica)
    assert (await ann("GET", f"/shared{query}")).status == 503
