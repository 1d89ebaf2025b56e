"""The SOURCE and TARGET of a mirror."""

import os
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import NamedTuple
from urllib.parse import unquote

from net.http import parse_url
from net.s3.client.bucket import BucketClient, ListedObject, open_bucket
from net.s3.client.config import ENDPOINT_VARIABLES, StoreConfig, config_from_shell, config_from_variables
from net.s3.client.errors import StoreConfigError, StoreError
from net.s3.client.urls import SCHEME, is_s3_url, split_bucket
from net.s3.signature import Credentials
from plugin.errors import OperatorError
from plugin.local.given_address import check_given_address
from services.objects.operations.s3_connection import cluster_s3_variables


class Location(NamedTuple):
    """The objects of a bucket whose keys start with `prefix`, which is empty or ends with a slash."""

    bucket: BucketClient
    prefix: str

    async def overlaps(self, other: "Location") -> bool:
        """Returns whether an object can be in both locations.

        A store can have several URLs. If one prefix is inside the other, buckets with the same name are considered the
        same if they list the same first object, with the same modification time.
        """
        outer, inner = sorted((self.prefix, other.prefix), key=len)
        if self.bucket.name != other.bucket.name or not inner.startswith(outer):
            return False
        if self.bucket.endpoint == other.bucket.endpoint:
            return True
        if inner == outer:
            return False  # A restored or replicated bucket has the same listing, and mirroring to it is valid.
        for prefix in (inner, outer):
            # The credentials of the inner location may not allow listing the outer one.
            with suppress(StoreError):
                first = await _first_object(self.bucket, prefix)
                if first is not None and first == await _first_object(other.bucket, prefix):
                    return True
        return False

    async def list_objects(self) -> AsyncGenerator[ListedObject, None]:
        """Yields all objects in key order, with the prefix removed from their keys. Raises OperatorError."""
        last_key = ""
        url = f"{self.bucket.endpoint}/{self.bucket.name}"
        try:
            async with aclosing(self.bucket.list_objects(self.prefix)) as listing:
                async for listed in listing:
                    # Merging unsorted listings would report existing objects as missing.
                    if listed.key <= last_key:
                        raise OperatorError(f"cannot list {url}: the store does not return keys in sorted order")
                    last_key = listed.key
                    yield listed._replace(key=listed.key.removeprefix(self.prefix))
        except StoreError as error:
            raise OperatorError(f"cannot list {url}: {error}") from error


@contextmanager
def open_location(address: str, key: str | None, data_dir: str, *, jobs: int) -> Iterator[Location]:
    """Opens `s3://BUCKET/PREFIX`, or the percent-encoded `http(s)://HOST:PORT/BUCKET/PREFIX`. Raises OperatorError.

    `s3://` means the endpoint in the environment, else the cluster in `data_dir`. `key` is `ID:SECRET` or
    `ID:SECRET:TOKEN` and applies to HTTP addresses, which never receive the environment's credentials.
    """
    try:
        config, bucket, prefix = _resolve_address(address, key, data_dir)
        with open_bucket(config, bucket, jobs=jobs) as client:
            yield Location(client, prefix)
    except StoreConfigError as error:
        raise OperatorError(str(error), code=2) from error


def _resolve_address(address: str, key: str | None, data_dir: str) -> tuple[StoreConfig, str, str]:
    """Returns the store's configuration, the bucket and the prefix. Raises OperatorError, StoreConfigError."""
    if is_s3_url(address):
        bucket, prefix = split_bucket(address, address[len(SCHEME) :])
        endpoint_variable = next((name for name in ENDPOINT_VARIABLES if os.environ.get(name)), None)
        if endpoint_variable:
            check_given_address(data_dir, "objects", endpoint_variable, os.environ[endpoint_variable])
            config = config_from_shell()
        else:
            config = config_from_variables(cluster_s3_variables(data_dir))
    else:
        try:
            url = parse_url(address)
        except ValueError as error:
            raise OperatorError(f"{address} is neither s3://BUCKET/PREFIX nor an HTTP URL: {error}", code=2) from error
        parts = key.split(":") if key else []
        if key and len(parts) not in (2, 3):
            raise OperatorError(f"the key for {url.authority} must be ID:SECRET or ID:SECRET:TOKEN", code=2)
        bucket, prefix = split_bucket(address, unquote(url.target[1:]))
        credentials = Credentials(*parts) if parts else None
        config = StoreConfig(url._replace(target="/"), credentials, ca_file=_ca_file(data_dir))
    return config, bucket, prefix


async def _first_object(bucket: BucketClient, prefix: str) -> ListedObject | None:
    async with aclosing(bucket.list_objects(prefix)) as listing:
        return await anext(listing, None)


def _ca_file(data_dir: str) -> str:
    """Returns the CA bundle path from AWS_CA_BUNDLE or from the cluster in `data_dir`, or an empty string."""
    try:
        return os.environ.get("AWS_CA_BUNDLE") or cluster_s3_variables(data_dir).get("AWS_CA_BUNDLE", "")
    except OperatorError:
        return ""
