"""The console's S3 client, and the parameters that name buckets and objects."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Annotated

from msgspec import Meta, Struct

from cluster.clients.objects import S3Client, S3Failure
from cluster.clients.objects.environment import s3_client
from net.http import HttpError
from plugin.page_calls import CallContext
from plugin.service_api import ServiceApiClient
from runtime.real import SystemClock

ATTEMPTS_MAX = 2


class OfBucket(Struct, kw_only=True):
    """The parameters of a call for a bucket."""

    bucket: str

    def __post_init__(self) -> None:
        if not self.bucket or "/" in self.bucket:  # The request would address another resource.
            raise ValueError("the name of a bucket cannot be empty or contain a slash")


class OfObject(OfBucket, kw_only=True):
    """The parameters of a call for an object."""

    key: Annotated[str, Meta(min_length=1)]


class OfVersion(OfObject, kw_only=True):
    """The parameters of a call for a version, which is the current one if `version` is empty."""

    version: str = ""

    @property
    def query(self) -> dict[str, str]:
        return {"versionId": self.version} if self.version else {}


@asynccontextmanager
async def connect(
    api: ServiceApiClient, variables: Mapping[str, str], attempts_max: int = ATTEMPTS_MAX
) -> AsyncIterator[S3Client]:
    """Provides a client for a ready node, and converts its failures to HttpError."""
    if not (nodes := await api.ready_node_first()):
        raise HttpError(503, "no object store process is running")
    own = {**variables, "AWS_ENDPOINT_URL": str(nodes[0].endpoints["s3"])}
    try:
        yield s3_client(own, api.http, SystemClock(), attempts_max=attempts_max)
    except S3Failure as failure:
        is_passed_on = 400 <= failure.status < 500 or failure.status == 503
        raise HttpError(failure.status if is_passed_on else 502, str(failure)) from failure


def open_store(context: CallContext, *, may_retry: bool = True) -> AbstractAsyncContextManager[S3Client]:
    """Provides a client with the caller's credentials."""
    return connect(context.api, context.aws_variables(), ATTEMPTS_MAX if may_retry else 1)
