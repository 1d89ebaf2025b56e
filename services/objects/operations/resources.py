"""Creates the buckets of a project file. See `plugin.resources`."""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from functools import partial

from cluster.clients.objects import S3Client, S3Failure
from cluster.clients.objects.environment import create_http_client, s3_client
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.resources import Bucket, Create, Resource
from runtime.real import EventLoopNet, SystemClock
from runtime.terminal import print_error
from services.objects.api.s3.buckets import check_bucket_name
from services.objects.errors import S3Error

_ENABLE_VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_SUSPEND_VERSIONING = b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"


def validate(resource: Resource) -> None:
    """Raises ValueError if the bucket's name is invalid."""
    try:
        check_bucket_name(resource.name)
    except S3Error:
        raise ValueError(
            "a bucket name has 3 to 63 lowercase letters, digits, hyphens or dots, and is not reserved by S3"
        ) from None


@asynccontextmanager
async def connect(directory: ClusterDirectory, variables: Mapping[str, str]) -> AsyncIterator[Create]:
    """Yields the function that creates a bucket."""
    with closing(create_http_client(variables, EventLoopNet())) as http:
        yield partial(_create, s3_client(variables, http, SystemClock()))


async def _create(s3: S3Client, bucket: Resource) -> None:
    assert isinstance(bucket, Bucket)
    try:
        if not await _exists(s3, "HEAD", bucket.name, {}):
            await s3("PUT", bucket.name)
        if bucket.versioning:
            await s3("PUT", bucket.name, query={"versioning": ""}, body=_ENABLE_VERSIONING)
        # A policy that the application has set is kept.
        if bucket.public and not await _exists(s3, "GET", bucket.name, {"policy": ""}):
            await s3("PUT", bucket.name, query={"policy": ""}, body=_public_read_policy(bucket.name))
        if bucket.public is False and await _exists(s3, "GET", bucket.name, {"policy": ""}):
            await _remove_public_read_policy(s3, bucket.name)
    except S3Failure as failure:
        raise OperatorError(str(failure)) from failure


async def revert(directory: ClusterDirectory, variables: Mapping[str, str], old: Resource, new: Bucket | None) -> None:
    """Ends a bucket's public access, and suspends its versioning. A bucket that left the file stays versioned."""
    assert isinstance(old, Bucket)
    ends_access = old.public and (new is None or new.public is None)
    ends_versioning = old.versioning and new is not None and not new.versioning
    with closing(create_http_client(variables, EventLoopNet())) as http:
        s3 = s3_client(variables, http, SystemClock())
        try:
            if ends_access and await _exists(s3, "GET", old.name, {"policy": ""}):
                await _remove_public_read_policy(s3, old.name)
            if ends_versioning:
                await s3("PUT", old.name, query={"versioning": ""}, body=_SUSPEND_VERSIONING)
        except S3Failure as failure:
            if failure.status not in (404, 409):  # A client has deleted the bucket, or enabled Object Lock.
                raise OperatorError(str(failure)) from failure


async def _remove_public_read_policy(s3: S3Client, bucket: str) -> None:
    if (await s3("GET", bucket, query={"policy": ""})).body == _public_read_policy(bucket):
        await s3("DELETE", bucket, query={"policy": ""})
    elif b"<IsPublic>true<" in bytes((await s3("GET", bucket, query={"policyStatus": ""})).body):
        print_error(f"warning: the bucket {bucket} stays public, because it has a policy of its own")


async def _exists(s3: S3Client, method: str, bucket: str, query: Mapping[str, str]) -> bool:
    try:
        await s3(method, bucket, query=query)
    except S3Failure as failure:
        if failure.status != 404:
            raise
        return False
    return True


def _public_read_policy(bucket: str) -> bytes:
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
