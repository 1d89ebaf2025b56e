"""Shares rate limit state between gateway processes through kv.

Each process has one record with a lease in the `system` group, so the quota of a dead process passes to the others. The
record holds all limits, so a process writes twice per second regardless of load, and not at all while no client uses a
tenth of its limit. Each write reads the other records in the same transaction.
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from cluster.clients.kv import KvClient, KvError, prefix_end
from cluster.jobs import job_item
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from net.resilience import SharedLimiter, UsageReport
from runtime import Clock
from runtime.decode_errors import DECODE_ERRORS
from runtime.timers import aligned_delay_s
from services.gateway.limits.rates import LimiterRegistry

PREFIX = b"orrery/gateway/limits/"
PERIOD_S = 0.5
LEASE_S = 2
"""The TTL in seconds of a usage report's lease. kv extends it to 1.5 election timeouts if that is longer."""
KV_S_MAX = 1.0
"""Timeout of kv requests in seconds. While kv is down, each process keeps its share of each rate limit."""
REPORTED_CLIENTS_MAX = 2000
"""The maximum number of clients in one process's usage report, across all rate limits."""

UsageByLimit = Mapping[str, Mapping[str, UsageReport]]
"""A gateway's usage reports, by rate limit name and then by client."""
_decode = msgspec.msgpack.Decoder(dict[str, dict[str, UsageReport]]).decode
_log = logging.getLogger(__name__)


class QuotaExchange:
    """The task that exchanges quota usage. It owns its kv client."""

    def __init__(self, kv: KvClient, limiters: LimiterRegistry, clock: Clock) -> None:
        self._kv = kv
        self._limiters = limiters
        self._clock = clock
        self._lease = 0
        """The ID of the kv lease attached to this gateway's quota usage record, or 0 if there is no record."""
        self.fault = ""
        """The error message of the last kv request, or empty if the request succeeded."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._kv.run(), name="kv")
            while True:
                await asyncio.sleep(PERIOD_S if self._limiters.shared_limiters else aligned_delay_s(PERIOD_S))
                with job_item("rate limit exchange", "all routes"):
                    await self.exchange_usage()

    async def close(self) -> None:
        """Releases this process's share of the rate-limit quota, and closes the kv client."""
        with suppress(KvError):  # The lease will expire anyway.
            await self._revoke_lease()
        await self._kv.close()

    async def exchange_usage(self) -> None:
        limiters = self._limiters.shared_limiters
        if not limiters:
            return
        clients_max = max(1, REPORTED_CLIENTS_MAX // len(limiters))
        usage = {}
        for name, limiter in limiters.items():
            report = limiter.build_report(self._now_s(limiter), clients_max)
            if report:
                usage[name] = report
        try:
            peer_usage = await self._exchange_usage(usage)
        except KvError as error:
            if not self.fault:
                _log.warning(
                    "kv is unavailable; keeping the current rate limit shares", extra={"reason": error.message}
                )
            self.fault = error.message
            return
        if self.fault:
            _log.info("limits are shared again")
        self.fault = ""
        for name, limiter in limiters.items():
            peer_reports = [reports[name] for reports in peer_usage if name in reports]
            limiter.apply_peer_reports(self._now_s(limiter), peer_reports)

    def _now_s(self, limiter: SharedLimiter[str, Any]) -> float:
        return self._clock.wall_s() if limiter.is_by_calendar else self._clock.monotonic_s()

    async def _revoke_lease(self) -> None:
        """Revokes this process's kv lease, which deletes its usage record. Raises KvError."""
        lease, self._lease = self._lease, 0
        if lease:
            await self._kv.revoke(lease)

    async def _ensure_lease(self) -> None:
        """Renews this process's kv lease, or obtains a new one if it has none or it has expired. Raises KvError."""
        if self._lease:
            ttl_s = await self._kv.renew_batched(self._lease)
            if ttl_s > 0:
                return
        granted = await self._kv.grant(LEASE_S)
        self._lease = granted.ID

    async def _exchange_usage(self, usage: UsageByLimit) -> list[UsageByLimit]:
        """Writes this process's usage record to kv and returns those of the other gateways. Raises KvError."""
        request = TxnRequest(success=[RequestOp(request_range=RangeRequest(key=PREFIX, range_end=prefix_end(PREFIX)))])
        if usage:
            await self._ensure_lease()
        else:
            await self._revoke_lease()
        own_key = PREFIX + b"%016x" % self._lease
        if usage:
            put = PutRequest(key=own_key, value=msgspec.msgpack.encode(usage), lease=self._lease)
            request.success.append(RequestOp(request_put=put))
        response = (await self._kv.txn(request)).response
        peer_usage: list[UsageByLimit] = []
        for pair in response.responses[0].response_range.kvs:
            if pair.key != own_key:
                try:
                    peer_usage.append(_decode(pair.value))
                except DECODE_ERRORS as error:
                    _log.warning("a record of limits cannot be read", extra={"reason": str(error)})
        return peer_usage
