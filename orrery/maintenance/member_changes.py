"""Sends membership changes to the peer ports of a local or remote cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

import grpc
import grpc.aio

from cluster.clients.registry.calls import RegistryClient, RegistryError, RegistryRefused
from cluster.deployment.topology import Node
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as etcd
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import ClusterStub
from cluster.pb.orrery.registry.v1.registry_pb2 import DeregisterRequest
from cluster.replica import CommandRefused, ReplicaError
from cluster.service.member_client import MemberClient
from net.bearer import as_internal, with_token
from orrery.monitoring.registry_discovery import RegistryDiscovery
from plugin.backup.source import RPC_TIMEOUT_S, PeerClient, PeerReplicaHost, missing_key_hint
from plugin.connection import create_authenticated_net, create_client_net, load_membership_keys
from plugin.credentials import token_from_environment
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from plugin.wait_reporter import WaitReporter
from runtime import Net
from runtime.real import SystemRandomness
from runtime.terminal import print_error, show_status

KV = "kv"
"""The name of the kv service, whose membership is changed through etcd's Cluster API."""
KV_CHANGE_S = 20.0

ResultT = TypeVar("ResultT")


class MembershipAdmin:
    """Adds and removes members. Every change is idempotent, and raises OperatorError when it fails."""

    def __init__(self, nodes: Sequence[Node], net: Net, peer_net: Net, registries: Sequence[str]) -> None:
        self._nodes = nodes
        self._net = net
        self._peer_net = peer_net
        self._registries = registries

    @staticmethod
    def for_local_cluster(directory: ClusterDirectory, nodes: Sequence[Node]) -> "MembershipAdmin":
        net = create_client_net(nodes[0].client_certificate or ())
        registries = [node.address("client") for node in nodes if node.service.name == "registry"]
        return MembershipAdmin(
            nodes, with_token(net, nodes[0].token), create_authenticated_net(net, str(directory.root)), registries
        )

    @staticmethod
    def for_registered_cluster(registry: RegistryDiscovery, nodes: Sequence[Node]) -> "MembershipAdmin":
        net = create_client_net(registry.certificate or ())
        return MembershipAdmin(
            nodes,
            with_token(net, token_from_environment()),
            wrap_with_cluster_auth(load_membership_keys(), net, SystemRandomness()),
            registry.addresses,
        )

    def add(self, service: str, name: str, address: str) -> int:
        """Adds a process that has not started yet, or changes a member's peer address. Returns its member ID."""
        return self._send_change(service, name, lambda members: members.add(name, address))

    def remove(self, service: str, name: str) -> None:
        """Removes process `name` from the members of `service`, and waits until the change is complete."""
        self._send_change(service, name, lambda members: members.remove(name))

    def deregister(self, name: str) -> None:
        """Removes a process from the registry, which otherwise keeps a dead member forever. Only warns on failure."""

        async def deregister() -> None:
            calls = RegistryClient(lambda: self._registries, net=as_internal(self._net), random=SystemRandomness())
            try:
                await calls.deregister(DeregisterRequest(node=name, id=name))
            except RegistryError as error:
                is_unlisted = isinstance(error, RegistryRefused) and error.code is grpc.StatusCode.NOT_FOUND
                if not is_unlisted:
                    print_error(f"warning: {name} may still be listed in the registry: {error.message}")
            finally:
                await calls.close()

        if self._registries:
            asyncio.run(deregister())

    def _send_change(
        self, service: str, name: str, change: "Callable[[MemberClient | _KvMemberClient], Awaitable[ResultT]]"
    ) -> ResultT:
        """Sends a membership change to the processes of `service`, except the affected member `name`."""
        others = [node for node in self._nodes if node.service.name == service and node.name != name]
        if not others:
            raise OperatorError(f"{name} is the only process of {service}", code=2)
        address = next((node.address("peer") for node in self._nodes if node.name == name), "")

        async def send() -> ResultT:
            source = PeerClient.for_service(service, others, self._peer_net)
            try:
                if service == KV:
                    return await change(_KvMemberClient(source, address))
                channels = [member.channel for member in source.members]
                return await change(MemberClient(service, channels, source.random, WaitReporter()))
            except CommandRefused as error:
                raise OperatorError(str(error)) from error
            except ReplicaError as error:
                raise OperatorError(f"{error}{missing_key_hint(self._peer_net)}") from error
            except grpc.aio.AioRpcError as error:
                raise OperatorError(error.details() or error.code().name) from error
            finally:
                show_status("")
                await source.close()

        return asyncio.run(send())


class _KvMemberClient:
    """An implementation of the `MemberClient` interface that uses etcd's Cluster service."""

    def __init__(self, source: PeerClient, known_address: str) -> None:
        """Creates the client. `known_address` identifies a member that has never started and so has no name yet."""
        self._source = source
        self._known_address = known_address

    async def add(self, name: str, address: str) -> int:
        url = f"http://{address}"
        channel, member = await self._find_member(name, url)
        if member is None:
            added = await ClusterStub(channel).MemberAdd(etcd.MemberAddRequest(peerURLs=[url]), timeout=KV_CHANGE_S)
            return added.member.ID
        if url not in member.peerURLs:
            update = etcd.MemberUpdateRequest(ID=member.ID, peerURLs=[url])
            await ClusterStub(channel).MemberUpdate(update, timeout=KV_CHANGE_S)
        return member.ID

    async def remove(self, name: str) -> None:
        channel, member = await self._find_member(name, f"http://{self._known_address}")
        if member is not None:
            await ClusterStub(channel).MemberRemove(etcd.MemberRemoveRequest(ID=member.ID), timeout=KV_CHANGE_S)
        elif not self._known_address:
            response = await ClusterStub(channel).MemberList(etcd.MemberListRequest(), timeout=RPC_TIMEOUT_S)
            unnamed = [f"{member.ID:x}" for member in response.members if not member.name]
            if unnamed:
                raise OperatorError(
                    f"kv has no member named {name}. A member that has never started has no name:"
                    f" remove it with `etcdctl member remove {unnamed[0]}`"
                )

    async def _find_member(self, name: str, url: str) -> tuple[grpc.aio.Channel, etcd.Member | None]:
        """Returns a channel to a kv process with a quorum, and the member named `name` (or unnamed, at `url`)."""

        async def find(source: PeerReplicaHost) -> tuple[grpc.aio.Channel, etcd.Member | None]:
            request = etcd.MemberListRequest(linearizable=True)
            response = await ClusterStub(source.channel).MemberList(request, timeout=RPC_TIMEOUT_S)
            for member in response.members:
                is_unnamed_at_url = not member.name and url in member.peerURLs
                if member.name == name or is_unnamed_at_url:
                    return source.channel, member
            return source.channel, None

        return await self._source.call_any_member(find)
