"""The fault API of the admin port. It needs a token that is derived from the cluster key, even without users."""

import re
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar

import msgspec

from cluster.pipeline.core import Pipeline
from cluster.pipeline.faults.config import FaultsSection
from cluster.pipeline.faults.counters import RemoteCounters
from cluster.pipeline.faults.distribution import CALL_S_MAX, ClusterFaults, InvalidRule, NodeFailed, RuleList
from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import FAULTS_PATH, NODE_PATH, Claim, Coverage, NewRule, NodeRule, RuleStatus
from cluster.pipeline.faults.rule import Rule
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import AUTHENTICATED, PUBLIC
from cluster.pipeline.rest import RestDispatcher
from cluster.pipeline.root_token import RootTokenCheck
from cluster.users.tokens import FAULTS, ROOT, cluster_token
from net.http import HttpError, Response, Url, json_response
from net.http.address import split_address
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from runtime import Runtime
from runtime.real.command_processes import protect_this_process

_RULE_ID = re.compile(r"[0-9a-f]{1,32}")

T = TypeVar("T")


class FaultPages:
    """Serves the rules of this process and of the whole cluster, and calls the other nodes."""

    def __init__(
        self,
        pipeline: Pipeline,
        runtime: Runtime,
        node: str,
        section: FaultsSection,
        cluster_keys: Sequence[bytes],
        *,
        list_nodes: Callable[[], Mapping[str, str]],
        tls: Callable[[], ssl.SSLContext | None],
    ) -> None:
        """Creates the API. `list_nodes` returns the admin addresses of the cluster's nodes, including this one."""
        self._counters = RemoteCounters(self._call_counter)
        self.injector = FaultInjector(pipeline, node, runtime.random, self._counters.claim, section.processes_dir)
        if section.processes_dir:
            protect_this_process(section.processes_dir)
        self._runtime = runtime
        self._section = section
        self._cluster_keys = cluster_keys
        self._require_root = RootTokenCheck(cluster_keys, "the fault API of a node")
        self._require_token = RootTokenCheck(cluster_keys, "the fault API", FAULTS)
        self._list_nodes = list_nodes
        self._tls = tls

    async def close(self) -> None:
        await self.injector.close()
        await self._counters.close()

    def add_routes(self, pages: RestDispatcher) -> None:
        injector = self.injector
        cluster_routes: dict[str, Callable[..., object]] = {
            f"POST {FAULTS_PATH}": self._add_to_cluster,
            f"GET {FAULTS_PATH}": lambda _: _describe(self._cluster().read()),
            f"DELETE {FAULTS_PATH}": lambda _: _describe(self._cluster().clear()),
            f"DELETE {FAULTS_PATH}/{{rule_id}}": lambda _, rule_id: _describe(self._cluster().remove(rule_id)),
        }
        node_routes: dict[str, Callable[..., object]] = {
            f"GET {NODE_PATH}/operations": lambda _: injector.operations(),
            f"POST {NODE_PATH}/coverage": self._coverage,
            f"PUT {NODE_PATH}/{{rule_id}}": self._add_to_node,
            f"POST {NODE_PATH}/claims": self._claim,
            f"GET {NODE_PATH}": lambda _: injector.statuses(),
            f"DELETE {NODE_PATH}": lambda _: injector.clear_and_wait(),
            f"DELETE {NODE_PATH}/{{rule_id}}": lambda _, rule_id: injector.remove(rule_id),
        }
        for route, handler in cluster_routes.items():
            # The pipeline would reject the API's own token, which belongs to no user.
            pages.add(route, route, self._as_page(handler, self._require_token), PUBLIC)
        for route, handler in node_routes.items():
            pages.add(route, route, self._as_page(handler, self._require_root), AUTHENTICATED)

    def _as_page(self, handler: Callable[..., object], check: RootTokenCheck) -> Callable[..., Awaitable[Response]]:
        async def serve(request: HttpRequest, **parameters: str) -> Response:
            check(request.http)
            if not all(map(_RULE_ID.fullmatch, parameters.values())):
                raise HttpError(400, "a rule's ID consists of lower-case hexadecimal digits")
            try:
                result = handler(request.http.body, **parameters)
                if isinstance(result, Awaitable):
                    result = await result
            except (InvalidRule, ValueError) as error:
                raise HttpError(400, str(error)) from error
            except NodeFailed as error:
                raise HttpError(503, str(error)) from error
            return json_response(result)

        return serve

    def _decode(self, body: bytes, kind: type[T]) -> T:
        """Returns the rule in a request's body. Raises ValueError, or HttpError if this node accepts no rules."""
        if not self._section.enabled:
            raise HttpError(403, "this node accepts no fault rules: set [faults] enabled")
        return msgspec.json.decode(body, type=kind)

    def _add_to_cluster(self, body: bytes) -> Awaitable[object]:
        new = self._decode(body, NewRule)
        rule_id = self._runtime.random.bytes(4).hex()
        return _describe(self._cluster().add(rule_id, new))

    def _add_to_node(self, body: bytes, rule_id: str) -> list[RuleStatus]:
        settings = self._decode(body, NodeRule)
        return [self.injector.add(rule_id, settings)]

    def _coverage(self, body: bytes) -> Coverage:
        new = self._decode(body, NewRule)
        return self.injector.coverage(Rule.parse(new.rule))

    def _claim(self, body: bytes) -> list[Claim | None]:
        rule_ids = msgspec.json.decode(body, type=list[str])
        return [self.injector.claim(rule_id) for rule_id in rule_ids]

    def _cluster(self) -> ClusterFaults:
        configured = dict(entry.split("=") for entry in self._section.nodes)
        return ClusterFaults({**configured, **self._list_nodes()}, self._call)

    async def _call_counter(self, address: str, rule_ids: list[str]) -> list[Claim | None]:
        status, body = await self._call(address, "POST", f"{NODE_PATH}/claims", msgspec.json.encode(rule_ids))
        if status != 200:
            raise NodeFailed(f"the counter responded with status {status}")
        return msgspec.json.decode(body, type=list[Claim | None])

    async def _call(self, address: str, method: str, path: str, body: bytes) -> tuple[int, bytes]:
        tls = self._tls()
        headers = [("authorization", f"Bearer {cluster_token(self._cluster_keys[0], ROOT)}")]
        try:
            scheme = "http" if tls is None else "https"
            host, port = split_address(address)
            url = Url(scheme, host, port, path)
            request = prepare_request(url, method, headers, body)
            response = await fetch(self._runtime.net, request, within_s=CALL_S_MAX, limits=FetchLimits(), tls=tls)
        except (FetchFailed, ValueError) as error:
            raise NodeFailed(str(error)) from error
        return response.status, response.body


async def _describe(result: Awaitable[RuleList]) -> object:
    rules = await result
    return rules._asdict()
