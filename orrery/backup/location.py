"""Opens the backup location that a command line names."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from net.s3.client.errors import StoreConfigError, StoreError
from net.s3.client.urls import SCHEME, is_s3_url, split_bucket
from orrery.backup.storage import FolderStorage, Storage
from plugin.backup.concurrency import CONCURRENT_TRANSFERS
from plugin.errors import OperatorError

_URL = re.compile(r"\s*(?:[a-z][a-z0-9+._-]*:/|s3:)|.*://", re.IGNORECASE | re.DOTALL)
"""A pattern for locations that look like URLs, including `s3:/bucket` and restic's `s3:host/bucket`."""


@asynccontextmanager
async def open_storage(text: str) -> AsyncIterator[Storage]:
    """Opens a folder, or `s3://BUCKET/PREFIX` at the endpoint of the AWS configuration. Rejects every other URL.

    Raises OperatorError, also for an OSError in the block.
    """
    try:
        if is_s3_url(text):
            # Importing botocore takes a while, and a backup to a folder does not need it.
            from net.s3.client.bucket import open_bucket
            from net.s3.client.config import config_from_shell
            from orrery.backup.bucket import S3Storage

            bucket, prefix = split_bucket(text, text[len(SCHEME) :].strip("/"))
            # Two more requests than transfers, so that the renewal of the lock never waits for one.
            with open_bucket(config_from_shell(), bucket, jobs=CONCURRENT_TRANSFERS + 2) as client:
                yield S3Storage(client, prefix)
        elif _URL.match(text):
            raise OperatorError(
                f"{text} is not a supported location: use a folder or s3://BUCKET/PREFIX."
                " For another vendor's S3-compatible store, set AWS_ENDPOINT_URL_S3",
                code=2,
            )
        elif not text.strip():
            raise OperatorError("the backup location is empty", code=2)
        else:
            yield FolderStorage(Path(text))
    except StoreConfigError as error:
        raise OperatorError(str(error), code=2) from error
    except StoreError as error:
        raise OperatorError(f"{text}: {error}") from error
    except OSError as error:
        raise OperatorError(str(error)) from error
