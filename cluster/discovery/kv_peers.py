"""Discovers the peer addresses of kv's members as the membership changes."""

import asyncio
from collections.abc import Sequence
from urllib.parse import urlsplit

import grpc.aio

from cluster.discovery.source import BackgroundEndpointSource
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import MemberListRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterStub
from net.resilience import Endpoint, EndpointSet
from net.resilience.endpoints import UNKNOWN
from net.rpc.factories import create_channel
from runtime import Net, Randomness
from runtime.timers import coalesced_delay_s

RESPONSE_TIMEOUT_S = 2.0
PAUSE_S = 0.2
"""Seconds to wait after a failure before trying the next member."""
REFRESH_INTERVAL_S = 30.0


class KvPeerSource(BackgroundEndpointSource):
    """An endpoint source that periodically fetches the member list from the first member that responds."""

    def __init__(self, peers: Sequence[str], clients: Sequence[str] = (), *, net: Net, random: Randomness) -> None:
        """Initializes the source. `peers` are `host:port` peer addresses, which are always in the endpoint set.
        `clients` are client addresses, which configurations of release 0.1 give instead. `net` must reach these
        ports.
        """
        super().__init__(EndpointSet.from_endpoints(map(Endpoint, peers)) if peers else UNKNOWN)
        self._peers = peers
        self._clients = clients
        self._net = net
        self._random = random

    async def _run(self) -> None:
        while True:
            for address in self._clients or dict.fromkeys([*self._peers, *self.current.addresses]):
                async with create_channel(address, net=self._net, random=self._random) as channel:
                    try:
                        response = await ClusterStub(channel).MemberList(
                            MemberListRequest(), timeout=RESPONSE_TIMEOUT_S
                        )
                    except grpc.aio.AioRpcError:
                        await asyncio.sleep(PAUSE_S)
                        continue
                found = [urlsplit(url).netloc for each in response.members for url in each.peerURLs]
                self.publish(EndpointSet.from_endpoints(map(Endpoint, [*self._peers, *found])))
                await asyncio.sleep(coalesced_delay_s(REFRESH_INTERVAL_S))
                break
