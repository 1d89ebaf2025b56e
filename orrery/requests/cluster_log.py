"""Finds a cluster's nodes, and calls their request logs in parallel."""

import os
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

from cluster.deployment.topology import ClientCertificate
from cluster.pipeline.request_pattern import RequestPattern
from cluster.spec import CERTIFICATE_VARIABLES, TOKEN_VARIABLE
from cluster.users.tokens import read_root_token
from net.http.address import split_address
from orrery.requests.node_log import NodeLog
from plugin.admin_client import Unreachable
from plugin.credentials import KEYS_FILE
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

T = TypeVar("T")


def local_nodes(data_dir: str) -> list[NodeLog]:
    """Returns the nodes of a cluster that `orrery up` started. Raises OperatorError."""
    directory = ClusterDirectory(data_dir)
    return cluster_logs(directory, directory.require_state())


def cluster_logs(directory: ClusterDirectory, state: ClusterState) -> list[NodeLog]:
    """Returns the nodes of a local cluster's state."""
    nodes = cluster_nodes(state)
    token = read_root_token(str(directory.membership_keys))
    return [NodeLog(node.name, node.host, node.ports["admin"], node.client_certificate, token) for node in nodes]


def remote_nodes(addresses: str) -> list[NodeLog]:
    """Returns the nodes at these admin ports, with the environment's credentials. Raises OperatorError."""
    token = read_root_token(os.environ.get(KEYS_FILE, "")) or os.environ.get(TOKEN_VARIABLE, "")
    if not token:
        raise OperatorError(
            f"--admin needs the cluster key in {KEYS_FILE}, or root's token in {TOKEN_VARIABLE}", code=2
        )
    files = [os.environ.get(name, "") for name in CERTIFICATE_VARIABLES]
    certificate = ClientCertificate(*files) if all(files) else None
    try:
        return [NodeLog(address, *split_address(address), certificate, token) for address in addresses.split(",")]
    except ValueError as error:
        raise OperatorError(f"--admin: {error}", code=2) from error


class ClusterLog:
    """The logs of all nodes that serve a protocol of the patterns."""

    def __init__(
        self, list_nodes: Callable[[], list[NodeLog]], patterns: Sequence[RequestPattern], pool: ThreadPoolExecutor
    ) -> None:
        self._list_nodes = list_nodes
        self._patterns = patterns
        self.pool = pool
        self.nodes: dict[str, NodeLog] = {}
        self._unreachable: set[str] = set()
        """The nodes whose last call failed."""

    def open(self) -> None:
        """Contacts the nodes, and validates the patterns against their operations. Raises OperatorError."""
        self.refresh_nodes()
        futures = {name: self.pool.submit(node.open) for name, node in self.nodes.items()}
        if all(future.exception() for future in futures.values()):
            cause = next((f" ({name}: {future.exception()})" for name, future in futures.items()), "")
            raise OperatorError(f"no node returns its request log{cause}; see `orrery status`")
        operations = defaultdict[str, set[str]](set)
        for node_operations in self.collect(futures).values():
            for protocol, names in node_operations.items():
                operations[protocol].update(names)
        for pattern in self._patterns:
            try:
                pattern.validate(operations)
            except ValueError as error:
                # An unreachable node may serve an unknown protocol, or other gRPC operations.
                has_all_operations = pattern.protocol in operations and pattern.protocol != "grpc"
                if has_all_operations or not self._unreachable:
                    raise OperatorError(str(error), code=2) from error
                print_error(f"warning: on the nodes that respond, {error}")

    def refresh_nodes(self) -> None:
        """Lists the nodes again. A node keeps its position unless it has a new address or cluster key."""
        nodes = {}
        for node in self._list_nodes():
            previous = self.nodes.get(node.name)
            nodes[node.name] = previous if previous is not None and previous == node else node
        self.nodes = nodes

    def is_selected(self, node: NodeLog) -> bool:
        """Returns whether a node is known to serve a protocol of the patterns. The others keep their fast paths."""
        return any(pattern.matches_protocol(protocol) for pattern in self._patterns for protocol in node.protocols)

    def on_selected_nodes(self, call: Callable[[NodeLog], T]) -> dict[str, T]:
        """Returns the results of the selected nodes by name. It skips the nodes whose last call failed."""
        nodes = (node for name, node in self.nodes.items() if self.is_selected(node) and name not in self._unreachable)
        return self.collect({node.name: self.pool.submit(call, node) for node in nodes})

    def collect(self, futures: Mapping[str, Future[T]]) -> dict[str, T]:
        """Returns the results of calls by node. It warns once of each node whose requests may be missing."""
        results = {}
        for name, future in futures.items():
            try:
                results[name] = future.result()
                self._unreachable.discard(name)
            except Unreachable as error:
                node = self.nodes.get(name)
                may_be_selected = node is not None and (not node.protocols or self.is_selected(node))
                if may_be_selected and name not in self._unreachable:
                    print_error(f"warning: the requests of {name} are missing: {error}")
                self._unreachable.add(name)
        return results
