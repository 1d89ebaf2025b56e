"""The gateway's service specification: ports, settings and environment variables."""

from cluster.spec import EnvironmentVariable, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="gateway",
    protocols="HTTP, gRPC",
    service="services.gateway.main:GatewayService",
    config="services.gateway.config:GatewayConfig",
    processes=2,
    first_port=200,
    room=2,
    further_ports=(460, 470, 480),
    standard_port=8080,
    endpoints={"gateway": "http://"},
    secret_files=("gateway.api_keys",),
    needs={"discovery.registry": ("registry", "client"), "gateway.kv_peers": ("kv", "peer")},
    local_settings=(
        "gateway.access_log",
        "gateway.shares_port",
        "gateway.loopback_proxy",
        "gateway.cluster_ports",
        "gateway.sites_dir",
        "gateway.private_paths",
    ),
    proxies_http=True,
    console="gateway.console",
    standard_ports=(StandardPort("gateway", "gateway"),),
    environment=(EnvironmentVariable("ORRERY_GATEWAY_URL", "gateway", takes_all=False),),
    examples=("curl {gateway}/v1/registry/services      # or open {gateway} in a browser, and try all the others",),
    command="route to your applications; manage routes and API keys",
)
