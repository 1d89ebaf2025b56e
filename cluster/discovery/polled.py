"""An endpoint source for addresses that the process already knows, such as those in the gossip membership."""

import asyncio
from collections.abc import Callable, Sequence

from cluster.discovery.source import BackgroundEndpointSource
from net.resilience import Endpoint, EndpointSet
from runtime.timers import aligned_delay_s

POLL_INTERVAL_S = 1.0


class PolledSource(BackgroundEndpointSource):
    """Publishes the `host:port` addresses that a function returns."""

    def __init__(self, addresses: Callable[[], Sequence[str]]) -> None:
        super().__init__()
        self._addresses = addresses

    async def _run(self) -> None:
        while True:
            self.publish(EndpointSet.from_endpoints(map(Endpoint, self._addresses())))
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
