"""The kinds of expiry in S3."""

from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError

from tests.conformance.clock.apis import Apis, Queue
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, DAY, HOUR, MARGIN, Ages

BEFORE_A_DAY = DAY - HOUR
AFTER_THE_NEXT_MIDNIGHT = 2 * DAY + MARGIN


def _create_bucket(apis: Apis, name: str, **actions: object) -> None:
    s3 = apis.aws("s3")
    s3.create_bucket(Bucket=name)
    rule = {"Status": "Enabled", "Filter": {}, **actions}
    s3.put_bucket_lifecycle_configuration(Bucket=name, LifecycleConfiguration={"Rules": [rule]})


def lifecycle_rule_and_event(apis: Apis, name: str) -> Ages:
    def has_event() -> bool:
        return any("LifecycleExpiration:Delete" in body for body in queue.receive())

    s3 = apis.aws("s3")
    queue = Queue(apis, name)
    _create_bucket(apis, name, Expiration={"Days": 1})
    target = {"QueueArn": queue.arn, "Events": ["s3:LifecycleExpiration:*"]}
    s3.put_bucket_notification_configuration(Bucket=name, NotificationConfiguration={"QueueConfigurations": [target]})
    s3.put_object(Bucket=name, Key="a", Body=b"a")
    yield BEFORE_A_DAY
    assert s3.list_objects_v2(Bucket=name)["KeyCount"] == 1
    assert not has_event()
    yield AFTER_THE_NEXT_MIDNIGHT
    assert s3.list_objects_v2(Bucket=name)["KeyCount"] == 0
    assert has_event()


def incomplete_upload(apis: Apis, name: str) -> Ages:
    s3 = apis.aws("s3")
    _create_bucket(apis, name, AbortIncompleteMultipartUpload={"DaysAfterInitiation": 1})
    s3.create_multipart_upload(Bucket=name, Key="a")
    yield BEFORE_A_DAY
    assert len(s3.list_multipart_uploads(Bucket=name)["Uploads"]) == 1
    yield AFTER_THE_NEXT_MIDNIGHT
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=name)


def object_lock(apis: Apis, name: str) -> Ages:
    s3 = apis.aws("s3")
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    until = datetime.fromtimestamp(apis.now_s() + HOUR, UTC)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
    version = s3.put_object(Bucket=name, Key="a", Body=b"a", **lock)["VersionId"]
    yield BEFORE_AN_HOUR
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket=name, Key="a", VersionId=version)
    yield AFTER_AN_HOUR
    s3.delete_object(Bucket=name, Key="a", VersionId=version)


def last_modified(apis: Apis, name: str) -> Ages:
    def write() -> datetime:
        s3.put_object(Bucket=name, Key="a", Body=b"a")
        modified: datetime = s3.head_object(Bucket=name, Key="a")["LastModified"]
        return modified

    s3 = apis.aws("s3")
    s3.create_bucket(Bucket=name)
    deadline = write() + timedelta(hours=1)
    yield BEFORE_AN_HOUR
    assert write() < deadline
    yield AFTER_AN_HOUR
    assert write() > deadline
