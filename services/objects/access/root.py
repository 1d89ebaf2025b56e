"""The root user, which has all permissions and exists from the first start."""

import asyncio
import logging
from collections.abc import Sequence

from runtime import Clock
from services.objects.errors import S3Error
from services.objects.metadata.cluster import DeleteAccessKey, GetAccessKey, PutAccessKey, PutUser
from services.objects.metadata.interface import Metadata
from services.objects.records import AccessKey, User

ROOT = User(id="root", name="root", is_root=True)
RETRY_S = 0.5

_log = logging.getLogger(__name__)


async def ensure_root_user(
    metadata: Metadata, clock: Clock, access_key: str, secret_key: str, revoked: Sequence[str] = ()
) -> None:
    """Stores the configured access key of the root user, and deletes its `revoked` keys.

    Every process does this; the operation is idempotent. Retries until the metadata is available.
    """
    while True:
        try:
            for key_id in revoked:
                old = await metadata.query(GetAccessKey(id=key_id))
                if old is not None and old[1].is_root and key_id != access_key:
                    await metadata.propose(DeleteAccessKey(id=key_id))
            if not secret_key:  # In development mode, root needs no key, but ACLs must be able to name it.
                await metadata.propose(PutUser(user=ROOT))
                return
            known = await metadata.query(GetAccessKey(id=access_key))
            if known is None or known[0].secret != secret_key or not known[1].is_root:
                await metadata.propose(PutUser(user=ROOT))
                created_ms = int(clock.wall_s() * 1000)
                key = AccessKey(id=access_key, secret=secret_key, user=ROOT.id, created_ms=created_ms)
                await metadata.propose(PutAccessKey(key=key))
            return
        except S3Error as error:
            _log.info("waiting for the metadata to store the root user", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_S)
