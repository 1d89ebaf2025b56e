"""A client for the peer ports of a service. It needs the cluster's key."""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple, TypeVar

import grpc
import grpc.aio

from cluster.deployment.topology import Node
from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from net.bearer import token_of
from net.rpc.factories import create_channel
from net.security import AuthenticatedNet
from plugin.errors import OperatorError
from plugin.wait_reporter import WaitReporter
from runtime import Clock, Net, Randomness
from runtime.real import SystemClock, SystemRandomness

RPC_TIMEOUT_S = 5.0
ROUNDS_MAX = 5
"""Maximum number of times that a request is tried on every member, which allows time for an election."""
PAUSE_S = 1.0

ResultT = TypeVar("ResultT")


class PeerReplicaHost(NamedTuple):
    """A process that hosts Raft replicas of the service that is being backed up."""

    node: str
    address: str
    channel: grpc.aio.Channel


class PeerClient:
    """A client that reads backup data from the peer ports of one service's processes."""

    def __init__(self, service: str, addresses: Mapping[str, str], net: Net, clock: Clock, random: Randomness) -> None:
        """Creates a client for `addresses` (peer addresses by node). `net` authenticates with the cluster's key."""
        self.service = service
        self.clock = clock
        self.net = net
        self.random = random
        self.members = [
            PeerReplicaHost(node, address, create_channel(address, net=net, random=random))
            for node, address in addresses.items()
        ]

    @staticmethod
    def for_service(service: str, nodes: Sequence[Node], net: Net, port: str = "peer") -> "PeerClient":
        addresses = {node.name: node.address(port) for node in nodes if node.service.name == service}
        return PeerClient(service, addresses, net, SystemClock(), SystemRandomness())

    async def list_groups(self) -> list[int]:
        """Returns all Raft group numbers, and sorts `members` by fewest groups led. Raises OperatorError."""
        if not self.members:
            raise OperatorError(f"no process of {self.service} responds: all are stopped")

        async def query_member(member: PeerReplicaHost) -> pb.GroupsAnswer:
            return await SnapshotsStub(member.channel).Groups(pb.GroupsRequest(), timeout=RPC_TIMEOUT_S)

        responses = await asyncio.gather(*map(query_member, self.members), return_exceptions=True)
        groups: set[int] = set()
        led_count_by_node: dict[str, int] = {}
        for member, response in zip(self.members, responses, strict=True):
            if not isinstance(response, BaseException):
                groups.update(response.groups)
                led_count_by_node[member.node] = len(response.leads)
        if not led_count_by_node:
            reason = _describe_error(self.members[0], responses[0])
            raise OperatorError(f"no process of {self.service} responds: {reason}{missing_key_hint(self.net)}")
        self.members.sort(key=lambda member: led_count_by_node.get(member.node, sys.maxsize))
        return sorted(groups)

    async def call_any_member(self, ask: Callable[[PeerReplicaHost], Awaitable[ResultT]], wait_s: float = 0) -> ResultT:
        """Calls `ask` on members in turn until one succeeds, retrying only gRPC errors. Raises OperatorError.

        It makes ROUNDS_MAX rounds, and further ones until `wait_s` seconds have passed since the end of the first.
        """
        reason = "" if self.members else "all are stopped"
        report = WaitReporter(self.clock.monotonic_s)
        rounds = 0
        end_s = 0.0
        while rounds < ROUNDS_MAX or self.clock.monotonic_s() < end_s:
            for member in tuple(self.members):
                try:
                    return await ask(member)
                except grpc.aio.AioRpcError as error:
                    if error.code() is grpc.StatusCode.NOT_FOUND:  # The shard is on other members.
                        reason = reason or _describe_error(member, error)
                        continue
                    reason = _describe_error(member, error)
                    report(reason)
                    # The next call starts with a member that responds.
                    self.members.remove(member)
                    self.members.append(member)
            if not rounds:
                end_s = self.clock.monotonic_s() + wait_s
            rounds += 1
            await asyncio.sleep(PAUSE_S)
        raise OperatorError(
            f"no process of {self.service} can serve the request; the last error: {reason}{missing_key_hint(self.net)}"
        )

    async def close(self) -> None:
        for member in self.members:
            await member.channel.close()


def missing_key_hint(net: Net) -> str:
    """Returns an error suffix that suggests setting the cluster key, or "" if `net` is authenticated."""
    has_key = isinstance(net, AuthenticatedNet) or token_of(net)
    return "" if has_key else ". If the cluster has a key, set ORRERY_MEMBERSHIP__KEYS_FILE"


def _describe_error(member: PeerReplicaHost, error: object) -> str:
    detail = error
    if isinstance(error, grpc.aio.AioRpcError):
        detail = error.details() or error.code().name
    return f"{member.node} at {member.address}: {detail}"
