"""The tracker of full disks, with a fake free space monitor and no peers."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from cluster.service import full_disks
from cluster.service.full_disks import DiskStatus, FullDiskTracker


async def test_a_member_serves_again_if_a_report_arrives_just_after_space_is_freed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(full_disks, "POLL_INTERVAL_S", 0)
    identity = SimpleNamespace(member=SimpleNamespace(id=1), others=[], addresses={})
    space = SimpleNamespace(reject_reason="the disk is full", is_exhausted=True)
    reasons: asyncio.Queue[str] = asyncio.Queue()
    tracker = FullDiskTracker(identity, space, list, lambda _: None, AsyncMock(), reasons.put_nowait, int)
    task = asyncio.create_task(tracker.run())
    try:
        space.on_change()
        assert await reasons.get() == "the disk is full"
        space.reject_reason = ""
        await tracker._on_status(DiskStatus(2, is_full=False, is_needed=False), None)
        async with asyncio.timeout(60):
            while await reasons.get():
                pass
        assert not tracker.members
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
