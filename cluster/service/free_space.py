"""Monitors the free space of the disk that holds a data directory.

The disk counts as full before its last byte is used. A reserve is kept for deletions, which must be written before they
free anything, and for compactions. `full_disks` defines the effect on clients.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Annotated

import msgspec
from msgspec import Meta
from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from runtime.tasks import wait_for_event
from runtime.timers import coalesced_delay_s
from runtime.wait_for_space import WaitForSpaceDisk

FILL_BYTES_PER_S_MAX = 1 << 30
"""The assumed maximum rate at which the disk fills, which determines when it is checked again."""
POLL_INTERVAL_S_MIN = 0.1
POLL_INTERVAL_S_MAX = 10.0
HYSTERESIS_DIVISOR = 8
"""A divisor of the reserve. A full disk stays full until it has `reserve + reserve / divisor` bytes free."""

_log = logging.getLogger(__name__)


class DiskSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[disk]` configuration section."""

    kept_free_bytes: Annotated[int, Meta(ge=0)] = 1 << 30
    """Free space to reserve on the disk of the data directory. Below it the disk counts as full, and writes succeed
    only if a majority of the members has free space, except in PostgreSQL. With too small a reserve,
    deleted data cannot be reclaimed.
    """
    kept_free_share: Annotated[float, Meta(ge=0, lt=1)] = 0.1
    """Free space to reserve, as a fraction of the disk size. `kept_free_bytes` applies if it is smaller."""

    def reserved_bytes(self, total_bytes: int) -> int:
        return min(self.kept_free_bytes, int(self.kept_free_share * total_bytes))


class FreeSpaceMonitor(Collector):
    """Polls the free space of a disk."""

    def __init__(self, disk: WaitForSpaceDisk, section: DiskSection, registry: CollectorRegistry) -> None:
        self._disk = disk
        self._section = section
        self._free_bytes = self._total_bytes = self.reserved_bytes = 0
        self.reject_reason = ""
        """The error message for rejecting writes to this disk; empty while it is not full."""
        self.on_change: Callable[[], None] = lambda: None
        self._check_requested = asyncio.Event()
        """The event that a write sets when it hits a full disk, to trigger a check before the next poll."""
        disk.on_full = self._check_requested.set
        registry.register(self)

    async def check(self) -> float:
        """Checks the disk. Returns the maximum number of seconds until the next check."""
        self._free_bytes = await self._disk.free_bytes(".")
        self._total_bytes = await self._disk.total_bytes(".")
        self.reserved_bytes = self._section.reserved_bytes(self._total_bytes)
        was_full = bool(self.reject_reason)
        spare_bytes = self._free_bytes - self.reserved_bytes
        if was_full:
            spare_bytes -= self.reserved_bytes // HYSTERESIS_DIVISOR
        if self.is_exhausted:  # A quota may also apply.
            spare_bytes = min(spare_bytes, -1)
        is_full = spare_bytes < 0
        self.reject_reason = self._full_message() if is_full else ""
        if is_full != was_full:
            self.on_change()
            if is_full:
                _log.error(self.reject_reason)
            else:
                _log.info("the disk has free space again")
        time_to_threshold_s = abs(spare_bytes) / FILL_BYTES_PER_S_MAX
        return min(max(time_to_threshold_s, POLL_INTERVAL_S_MIN), POLL_INTERVAL_S_MAX)

    @property
    def is_exhausted(self) -> bool:
        """Whether even internal writes, such as replicated log entries, are blocked on a full disk."""
        return self._disk.waiting > 0

    def has_space_for(self, size: int, *, reserve_share: float = 0.0) -> bool:
        """Returns whether `size` bytes fit in the unreserved space plus a share of the reserve, at the last check."""
        return self._free_bytes - self.reserved_bytes * (1 - reserve_share) >= size

    async def run(self) -> None:
        """Polls the free disk space. Never returns."""
        while True:
            self._check_requested.clear()
            interval_s = await self.check()
            await wait_for_event(self._check_requested, coalesced_delay_s(interval_s))

    def collect(self) -> Iterator[Metric]:
        for name, text, value in (
            ("free", "Bytes that can still be written to the disk under the data directory.", self._free_bytes),
            ("total", "Size of the disk under the data directory, in bytes.", self._total_bytes),
            ("kept_free", "Reserved bytes. The disk counts as full when less is free.", self.reserved_bytes),
        ):
            yield GaugeMetricFamily(f"orrery_disk_{name}_bytes", text, value)

    def _full_message(self) -> str:
        free = _format_mib(self._free_bytes)
        total = _format_mib(self._total_bytes)
        reserved = _format_mib(self.reserved_bytes)
        return f"the disk is full: {free} of {total} are free, and {reserved} are kept for deletions"


def _format_mib(size_bytes: int) -> str:
    return f"{size_bytes >> 20:,} MiB"
