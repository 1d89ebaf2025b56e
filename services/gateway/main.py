"""The gateway process."""

from functools import partial
from ipaddress import ip_network

from cluster.aws.forwarded_header import ForwardedHeader
from cluster.clients.kv import KvClient
from cluster.discovery import DnsCachingNet, Endpoint, HostNameSource, StaticSource, service_source
from cluster.discovery.kv_peers import KvPeerSource
from cluster.jobs import spawn_job
from cluster.membership.config import membership_keys
from cluster.service import Process, Service
from cluster.telemetry import Check
from net.http.address import split_address
from net.resilience import LoadShedder
from runtime.real.tcp_memory import tcp_memory_fraction
from runtime.real.text_file import append_bytes, read_text
from runtime.tasks import TaskScope
from services.gateway.access_log import AccessLog
from services.gateway.admin import AdminPages
from services.gateway.auth.providers import AuthProviders
from services.gateway.caching.store import ResponseStore
from services.gateway.chain import ChainContext
from services.gateway.config import GatewayConfig
from services.gateway.faults.services import ServiceFaults
from services.gateway.limits.quota_exchange import KV_S_MAX, QuotaExchange
from services.gateway.limits.rates import LimiterRegistry
from services.gateway.metrics import GatewayMetrics
from services.gateway.proxy.loopback import LoopbackProxy
from services.gateway.proxy.request_ids import RequestIds
from services.gateway.proxy.request_spans import RequestSampler
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.reloading import RouteReloader
from services.gateway.route_files import UpstreamFiles
from services.gateway.route_tag_watcher import RouteTagWatcher
from services.gateway.routing.defaults import default_routes
from services.gateway.routing.document import BYTES_MAX
from services.gateway.routing.route import UpstreamSpec
from services.gateway.routing.shared_names import instance_filter
from services.gateway.routing.tags import RouteTags
from services.gateway.static.handler import StaticContext
from services.gateway.upstreams.aws_ports import AwsContext, find_port_api

TAG_NOTICES_MAX = 5
"""Maximum number of rejected route tags in `orrery status`. The admin page `/routes` lists more."""
REGISTRY_WAIT_S_MAX = 10.0
"""Maximum seconds that a gateway waits for the registry at startup before it reports ready anyway."""


class GatewayService(Service[GatewayConfig]):
    """The gateway service, a stateless HTTP proxy."""

    name = "gateway"

    def __init__(self, process: Process, config: GatewayConfig) -> None:
        super().__init__(process, config)
        section = config.gateway
        self.drain_s = section.drain_ms / 1000
        certificates_required = config.tls.client_certificates == "required"
        tls = None
        if process.tls:
            tls = process.tls.server_context(certificates_required=certificates_required, first="h2")
        proxy_class = LoopbackProxy if section.loopback_proxy else Proxy
        self._proxy = proxy_class(
            process.net,
            process.runtime.clock,
            section.listen,
            section.limits(),
            trusted=[ip_network(network) for network in section.trusted_proxies],
            scheme=config.http_scheme.partition(":")[0],
            shares_port=section.shares_port,
            tls=tls,
            pipeline=process.pipeline,
        )
        if isinstance(self._proxy, LoopbackProxy):
            self._proxy.runtime = process.runtime
            self._proxy.cluster_ports = section.cluster_ports
        self._proxy.other_ports = [address.port for address in config.shared_addresses]
        if section.access_log:
            append = partial(append_bytes, section.access_log)
            self._proxy.access_log = AccessLog(append, process.runtime.clock)
        if section.request_ids:
            self._proxy.request_ids = RequestIds(process.runtime.clock, process.runtime.random)
        self._proxy.sampler = RequestSampler(process.tracer, section.trace_sample_ratio)
        if (guard := process.dev.web_guard()) is not None:
            self._proxy.reject_foreign_hosts(guard.is_foreign_host)
        self._proxy.starts_traces = section.trace_sample_ratio > 0
        self._proxy.tcp_memory_share = tcp_memory_fraction
        if section.late_ms_max:
            self._proxy.shedder = LoadShedder(section.late_ms_max / 1000)
        limiters = LimiterRegistry(are_shared=bool(section.kv_peers))
        self._quotas = self._create_quota_exchange(limiters) if section.kv_peers else None
        read = partial(read_text, section.routes_file, BYTES_MAX)
        clock = process.runtime.clock
        self._auth_providers = AuthProviders(
            process.runtime.net, clock, section.api_keys_file, membership_keys(config.membership), process.users
        )
        replies = ResponseStore(section.cache_bytes, counts_use=section.cache_eviction == "lfu")
        aws = AwsContext(ForwardedHeader(membership_keys(config.membership)), self._may_have_service)
        context = ChainContext(
            clock,
            process.runtime.random,
            self._auth_providers,
            limiters,
            replies,
            certificates_required,
            aws,
            process.clock_offset,
            StaticContext([path for path in (*section.private_paths, section.routes_file) if path]),
        )
        advertised_host = split_address(section.advertise or section.listen)[0].lower()
        self._reloader = RouteReloader(
            self._proxy,
            section.routes_file,
            read,
            self._create_upstream,
            context,
            default_routes(section.console),
            keeps_defaults=config.appends_default_routes,
            tags=RouteTags(
                protects_apis=process.users is not None, advertised_host=advertised_host, sites_dir=section.sites_dir
            ),
        )
        self._tags = RouteTagWatcher(
            self._registry_addresses, self._reloader.set_route_tags, process.cluster_net, process.runtime.random
        )
        process.ports.append(self._proxy)
        GatewayMetrics(process.metrics, self._proxy, self._reloader, replies, self._may_have_service)
        pages = AdminPages(self._proxy, self._reloader)
        process.admin_pages |= {
            "/routes": pages.routes,
            "/routes.toml": pages.get_active_route_file,
            "/upstreams": pages.upstreams,
        }
        self._opened_s = process.runtime.clock.monotonic_s()
        self._external_net = DnsCachingNet(process.runtime.net)
        """The network for servers outside the cluster."""

    async def open(self) -> None:
        await self._reloader.open()
        self._opened_s = self.process.runtime.clock.monotonic_s()

    def start_tasks(self, scope: TaskScope) -> None:
        spawn_job(scope, "route reload", self._reloader.run)
        if self.config.discovery.registry or self.config.membership.listen:
            spawn_job(scope, "route tags", self._tags.run)
        spawn_job(scope, "key refresh", self._auth_providers.run)
        if self._proxy.access_log is not None:
            spawn_job(scope, "access log", self._proxy.access_log.run)
        if self._quotas is not None:
            scope.spawn(self._quotas.run(), name="rate limits")

    def checks(self) -> list[Check]:
        loaded = self._reloader.loads > 0
        upstreams = self._proxy.routing.upstreams
        unknown = [name for name, upstream in upstreams.items() if not upstream.is_resolved]
        uses_registry = any(upstream.spec.service for upstream in upstreams.values())
        if uses_registry and not self._tags.is_known:
            unknown.append("route tags")
        is_starting = self.process.runtime.clock.monotonic_s() - self._opened_s < REGISTRY_WAIT_S_MAX
        detail = f"waiting for the registry to resolve {', '.join(unknown)}" if unknown else ""
        return [
            Check("routes loaded", loaded, "" if loaded else "waiting for the routes to load"),
            Check("upstreams known", not (unknown and is_starting), detail),
        ]

    def count_changes(self) -> int:
        # Any request can change the response cache, a rate limit or a circuit breaker.
        return super().count_changes() + self.process.request_metrics.count_own()

    def notices(self) -> list[str]:
        notices = []
        if self._reloader.fault:
            notices.append(f"the route file has changed and cannot be used: {self._reloader.fault}")
        notices += [f"{fault}; keeping its previous servers, if any" for fault in self._reloader.faults]
        notices += map(str, self._reloader.rejected_tags[:TAG_NOTICES_MAX])
        if self._quotas is not None and self._quotas.fault:
            notices.append(f"cannot update the shared rate limits; keeping the current shares: {self._quotas.fault}")
        return notices + self._auth_providers.load_errors()

    async def close(self) -> None:
        await self._reloader.close()
        if self._quotas is not None:
            await self._quotas.close()

    def _registry_addresses(self) -> list[str]:
        return [*self.config.discovery.registry, *self.process.presence.registry_addresses()]

    def _may_have_service(self, service: str) -> bool:
        membership = self.process.presence.membership
        return membership is not None and (not membership.has_joined or membership.knows_service(service))

    def _create_quota_exchange(self, limiters: LimiterRegistry) -> QuotaExchange:
        process = self.process
        runtime = self.process.runtime
        peers = KvPeerSource(self.config.gateway.kv_peers, net=process.inner_net, random=runtime.random)
        kv = KvClient(peers, net=process.inner_net, random=runtime.random, clock=runtime.clock, within_s=KV_S_MAX)
        return QuotaExchange(kv, limiters, process.clock_offset.shift(runtime.clock))

    def _create_upstream(self, name: str, spec: UpstreamSpec, files: UpstreamFiles) -> Upstream:
        process = self.process
        runtime = self.process.runtime
        if files.fault is not None:
            return Upstream(name, spec, StaticSource(()), runtime.net, runtime.random)
        if spec.addresses:
            endpoints = [Endpoint(address, spec.weights.get(address, 1)) for address in spec.addresses]
            return Upstream(name, spec, HostNameSource(endpoints), self._external_net, runtime.random, files.tls)
        source = service_source(
            self.config.discovery,
            spec.service,
            net=process.cluster_net,
            random=runtime.random,
            clock=runtime.clock,
            registries=process.presence.registry_addresses if self.config.membership.listen else None,
            accepts=instance_filter(spec),
        )
        tls = process.tls.client_context(spec.protocol) if process.tls is not None else None
        upstream = Upstream(name, spec, source, process.net, runtime.random, tls)
        if spec.cluster_service:
            upstream.service_faults = ServiceFaults(process.pipeline, are_marked=bool(find_port_api(spec)))
        return upstream
