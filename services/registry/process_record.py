"""Maintains this process's liveness record in kv. Checks are distributed among the processes that have one."""

import asyncio
import logging
from collections.abc import Sequence

from cluster.clients.kv import KvClient, KvError
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from runtime.tasks import wait_for_event
from runtime.timers import aligned_delay_s
from services.registry.catalogue import MemoryCatalogue
from services.registry.interface import CatalogueChange
from services.registry.records import Key, KeyKind, ProcessRecord, encode_key, encode_value

RENEWALS_PER_TTL = 3
"""The number of lease renewals per TTL, chosen so that two consecutive renewals may fail."""
RETRY_S = 0.5

_log = logging.getLogger(__name__)


class ProcessKeepAlive:
    """Keeps this process's liveness record in kv by renewing its lease while `run` runs."""

    def __init__(self, kv: KvClient, copy: MemoryCatalogue, name: str, record: ProcessRecord, *, ttl_s: int) -> None:
        self._kv = kv
        self._copy = copy
        self._key = Key(KeyKind.PROCESS, name)
        self._value = encode_value(record)
        self._ttl_s = ttl_s
        self._lease = 0
        self._written = 0
        self._wake = asyncio.Event()
        copy.subscribe(self._on_catalogue_changes)

    @property
    def is_process_registered(self) -> bool:
        """Whether the catalogue has this process's liveness record, without which it is assigned no checks."""
        return self._copy.get_stored(self._key) is not None

    async def run(self) -> None:
        """Renews the lease, and recreates the record if it has expired or was removed."""
        while True:
            try:
                if not self._lease or self._is_record_lost() or await self._kv.renew_batched(self._lease) <= 0:
                    await self._create_record()
            except KvError as error:
                _log.warning("cannot renew this process's record in kv", extra={"reason": error.message})
                await asyncio.sleep(RETRY_S)
                continue
            self._wake.clear()
            await wait_for_event(self._wake, aligned_delay_s(self._ttl_s / RENEWALS_PER_TTL))

    async def remove_record(self) -> None:
        """Removes the record. If kv does not respond, the record expires with its lease."""
        lease, self._lease = self._lease, 0
        if lease:
            try:
                await self._kv.revoke(lease)
            except KvError as error:
                _log.debug("cannot remove this process's record; it will expire", extra={"reason": error.message})

    async def _create_record(self) -> None:
        """Grants a lease and writes the record, replacing that of an earlier run. Raises KvError."""
        self._lease = 0
        lease = (await self._kv.grant(self._ttl_s)).ID
        put = PutRequest(key=encode_key(self._key), value=self._value, lease=lease)
        answer = await self._kv.txn(TxnRequest(success=[RequestOp(request_put=put)]))
        self._lease = lease
        self._written = answer.response.header.revision

    def _is_record_lost(self) -> bool:
        # The record's absence means nothing until the replica has passed the revision that wrote it.
        return not self.is_process_registered and self._copy.revision > self._written

    def _on_catalogue_changes(self, _: Sequence[CatalogueChange]) -> None:
        if not self.is_process_registered:
            self._wake.set()
