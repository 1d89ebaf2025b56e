"""The registry's entry in the list of services: its processes, ports, endpoints and variables."""

from cluster.spec import EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="registry",
    aliases=("consul",),
    protocols="Consul",
    service="services.registry.main:RegistryService",
    config="services.registry.config:RegistryConfig",
    processes=3,
    first_port=70,
    room=3,
    further_ports=(430, 440, 450),
    standard_port=8500,
    endpoints={"registry": "", "consul": "http://"},
    more_ports={"dns": PortSpec("dns.listen", 4, 8600, has_datagrams=True, takes_list=True)},
    needs={"registry.kv_peers": ("kv", "peer")},
    local_settings=("registry.kv", "registry.shared_address"),
    standard_ports=(StandardPort("consul", "consul", 8500), StandardPort("dns", "dns")),
    environment=(
        EnvironmentVariable(
            "CONSUL_HTTP_ADDR",
            "consul",
            takes_all=False,
            related=("CONSUL_HTTP_*", "CONSUL_GRPC_*", "CONSUL_TLS_SERVER_NAME", "CONSUL_CAPATH"),
        ),
        EnvironmentVariable("CONSUL_CACERT", file="ca"),
        EnvironmentVariable("CONSUL_CLIENT_CERT", file="certificate"),
        EnvironmentVariable("CONSUL_CLIENT_KEY", file="key"),
        EnvironmentVariable("ORRERY_REGISTRY_ENDPOINTS", "registry"),
        EnvironmentVariable("ORRERY_DNS", "dns", takes_all=False),
    ),
    examples=(
        "curl {consul}/v1/catalog/services",
        "curl '{consul}/v1/health/service/kv?passing'",
        "dig @{dns.host} -p {dns.port} kv.service.consul SRV",
    ),
)
