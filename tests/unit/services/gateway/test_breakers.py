from net.resilience import BreakerOptions
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy
from tests.unit.services.gateway.stopped_clock import StoppedClock

FAILED = b"HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n"


async def test_open_circuit_rejects_requests_until_probe() -> None:
    clock = StoppedClock()
    seen = list[bytes]()
    options = BreakerOptions(consecutive_failures=3, open_s=5, probes=1)
    async with running_proxy(respond_with(FAILED, seen), breaker=options, clock=clock) as run:

        async def status() -> int:
            reply = await run.request(b"GET / HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            return int(reply.split()[1])

        assert [await status() for _ in range(5)] == [500, 500, 500, 503, 503]
        assert len(seen) == 3
        run.advance_clock(5)
        assert [await status() for _ in range(2)] == [500, 503]
        assert len(seen) == 4
