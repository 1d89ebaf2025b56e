"""The total of concurrent webhook requests, and the slots that hanging endpoints cannot occupy."""

import asyncio

from net.http.url import parse_url
from net.resilience.request_slots import RequestSlots


async def test_hanging_endpoints_stay_within_the_total_and_leave_slots_for_others():
    slots = RequestSlots(16)
    active = []
    peak = []
    release = asyncio.Event()

    async def request(url, *, hangs=True):
        async with slots.hold(url, parse_url(url).host):
            active.append(url)
            peak.append(len(active))
            await (release.wait() if hangs else asyncio.sleep(0))
            active.remove(url)

    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        for _ in range(100):
            tasks.create_task(request("http://a/hang"))
        await asyncio.gather(*(request("http://a/ok", hangs=False) for _ in range(20)))
        assert len(active) == 9
        for number in range(100):
            tasks.create_task(request(f"http://a/{number}"))
        await asyncio.gather(*(request("http://b/ok", hangs=False) for _ in range(20)))
        assert len(active) == 13
        for number in range(100):
            tasks.create_task(request(f"http://host-{number}/"))
        await asyncio.sleep(0)
        release.set()
    assert (max(peak), len(peak)) == (16, 340)
