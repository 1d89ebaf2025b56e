"""Tests periodically refreshed documents in virtual time."""

import asyncio
import itertools
import random
from collections.abc import Callable, Coroutine

import pytest

from cluster.oidc.refreshed_document import ON_DEMAND_INTERVAL_S, RETRY_S, RefreshedDocument
from runtime.sim import SimLoop


class Source:
    """A document source with a response delay."""

    def __init__(self, *, good_s: float = 300.0, delay_s: float = 0.1) -> None:
        self.text = b"1"
        self.good_s = good_s
        self.delay_s = delay_s
        self.is_down = False
        self.request_times_s: list[float] = []
        self.document = RefreshedDocument("a document", self.read, int)

    async def read(self) -> tuple[bytes, float]:
        self.request_times_s.append(asyncio.get_running_loop().time())
        text = self.text  # Respond with the content at request time.
        await asyncio.sleep(self.delay_s)
        if self.is_down:
            raise OSError("away")
        return text, self.good_s


def run_and_check(source: Source, scenario: Callable[[RefreshedDocument[int]], Coroutine[None, None, None]]) -> None:
    async def main() -> None:
        keeping = asyncio.create_task(source.document.run())
        await scenario(source.document)
        keeping.cancel()

    loop = SimLoop(random.Random(1))
    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


def test_document_is_refreshed_on_schedule() -> None:
    source = Source()

    async def scenario(document: RefreshedDocument[int]) -> None:
        await asyncio.sleep(1)
        assert document.value == 1
        source.text = b"2"
        await asyncio.sleep(299)
        assert document.value == 1
        await asyncio.sleep(1)
        assert document.value == 2

    run_and_check(source, scenario)


def test_concurrent_renewals_share_one_rate_limited_fetch() -> None:
    source = Source()

    async def scenario(document: RefreshedDocument[int]) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(100)
        for number in range(2, 22):
            source.text = b"%d" % number
            renewals = {document.request_refresh() for _ in range(100)}
            assert len(renewals) == 1
            (renewal,) = renewals
            assert renewal is not None
            await renewal
            assert document.value == number
        gaps = [after - before for before, after in itertools.pairwise(source.request_times_s)]
        assert gaps[0] == pytest.approx(100)  # Immediate if there was no recent fetch.
        assert min(gaps[1:]) >= ON_DEMAND_INTERVAL_S
        assert loop.time() - source.request_times_s[0] < 100 + 21 * (ON_DEMAND_INTERVAL_S + 1)

    run_and_check(source, scenario)


def test_failing_source_keeps_last_valid_document() -> None:
    source = Source()

    async def scenario(document: RefreshedDocument[int]) -> None:
        await asyncio.sleep(1)
        for is_away, text, fault in ((True, b"2", "away"), (False, b"x", "invalid literal")):
            source.is_down = is_away
            source.text = text
            renewal = document.request_refresh()
            assert renewal is not None
            await renewal
            assert fault in document.fault
            assert document.value == 1
            assert document.request_refresh() is None  # Callers do not wait while the source is failing.
            source.is_down = False
            source.text = b"1"
            await asyncio.sleep(2 * (ON_DEMAND_INTERVAL_S + RETRY_S))
            assert document.fault == ""

    run_and_check(source, scenario)


def test_stopping_refresh_releases_waiters() -> None:
    other = Source()

    async def scenario(_: RefreshedDocument[int]) -> None:
        document = other.document
        keeping = asyncio.create_task(document.run())
        await asyncio.sleep(1)
        renewal = document.request_refresh()
        assert renewal is not None
        keeping.cancel()
        await renewal
        assert document.request_refresh() is None

    run_and_check(Source(), scenario)


def test_cancelled_renewal_does_not_cancel_fetch() -> None:
    source = Source()

    async def scenario(document: RefreshedDocument[int]) -> None:
        renewal = document.request_refresh()
        assert renewal is not None
        renewal.cancel()
        await asyncio.sleep(1)
        assert document.value == 1

    run_and_check(source, scenario)
