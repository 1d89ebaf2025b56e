"""`/v1/status/`, `/v1/agent/self` and `/v1/agent/members`: information about the cluster.

The registry has no leader: every process serves all requests. Clients request the leader to learn whether the cluster
accepts writes, so the first process by name is reported while kv is available, and none otherwise. Prometheus reads the
datacenter from `/v1/agent/self`; other clients read the version to detect supported endpoints.
"""

from net.http import Response
from net.http.address import join_address, split_address
from services.registry.api.consul.fields import Json
from services.registry.api.consul.query import ConsulQuery, check_datacenter
from services.registry.api.consul.reads import JSON, ReadResponder, encode_json
from services.registry.domain import NODE_CHECK_ID, Health
from services.registry.interface import NodeView

_ALIVE = 1
_FAILED = 4
"""The Serf status codes of an alive and of a failed member, as Consul's API reports them."""
_PROTOCOL = {"ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2, "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4}


class StatusHandler:
    """Serves Consul's endpoints that describe the cluster itself, such as `/v1/status/leader`."""

    def __init__(self, reading: ReadResponder, *, node: str, address: str, version: str, service: str) -> None:
        """Creates the handler. `node` is the catalogue node that all registry processes share, `address` is this
        process's `host:port`, `version` is the Consul version to report, and `service` is the registry's own name.
        """
        self._reading = reading
        self._node = node
        self._address = address
        self._version = version
        self._service = service

    async def get_leader(self, rest: str, query: ConsulQuery) -> Response:
        """Handles `/v1/status/leader`: returns a server address, or "" if the catalogue is stale or not loaded."""
        check_datacenter(query.get("dc"), self._reading.datacenter)
        away = not self._reading.catalogue.is_ready or self._reading.catalogue.staleness.is_stale
        return Response(200, encode_json("" if away else self._peer_addresses()[0], pretty="pretty" in query), JSON)

    async def list_peers(self, rest: str, query: ConsulQuery) -> Response:
        check_datacenter(query.get("dc"), self._reading.datacenter)
        return Response(200, encode_json([*self._peer_addresses()], pretty="pretty" in query), JSON)

    def _peer_addresses(self) -> list[str]:
        found = [
            join_address(endpoint.address, endpoint.instance.port)
            for endpoint in self._reading.catalogue.endpoints(self._service)
        ]
        return found or [self._address]

    async def get_agent_self(self, rest: str, query: ConsulQuery) -> Response:
        host, port = split_address(self._address)
        datacenter = self._reading.datacenter
        shape: Json = {
            "Config": {
                "Datacenter": datacenter,
                "PrimaryDatacenter": datacenter,
                "NodeName": self._node,
                "NodeID": "",
                "Revision": "",
                "Server": True,
                "Version": self._version,
                "BuildDate": "1970-01-01T00:00:00Z",
            },
            "DebugConfig": {},
            "Coord": None,
            "Member": self._member_json(self._node, host, port, _ALIVE),
            "Stats": {},
            "Meta": {},
        }
        return Response(200, encode_json(shape, pretty="pretty" in query), JSON)

    async def list_members(self, rest: str, query: ConsulQuery) -> Response:
        """Serves `/v1/agent/members`: lists the agent and the nodes that cluster membership monitors."""
        host, port = split_address(self._address)
        members = [self._member_json(self._node, host, port, _ALIVE)]
        for view in self._reading.catalogue.nodes():
            health = _membership_health(view)
            if health is not None and view.node.name != self._node:
                status = _FAILED if health is Health.CRITICAL else _ALIVE
                members.append(self._member_json(view.node.name, view.node.address, 0, status))
        return Response(200, encode_json(members, pretty="pretty" in query), JSON)

    def _member_json(self, name: str, host: str, port: int, status: int) -> Json:
        tags: dict[str, Json] = {"dc": self._reading.datacenter, "role": "consul", "build": self._version}
        return {"Name": name, "Addr": host, "Port": port, "Tags": tags, "Status": status, **_PROTOCOL}


def _membership_health(view: NodeView) -> Health | None:
    """Returns a node's health according to membership, or None if it is not a member."""
    for check in view.checks:
        if check.definition.id == NODE_CHECK_ID:
            return check.state.health
    return None
