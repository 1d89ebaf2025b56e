"""The static description of the kv service."""

from cluster.spec import EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="kv",
    aliases=("etcd",),
    protocols="etcd",
    service="services.kv.main:KvService",
    config="services.kv.config:KvConfig",
    processes=3,
    first_port=0,
    standard_port=2379,
    endpoints={"etcd": "http://"},
    more_ports={"peer": PortSpec("kv.peer_listen", 1, 2380, is_inner=True)},
    has_members=True,
    standard_ports=(StandardPort("etcd", "etcd", 2379),),
    environment=(
        EnvironmentVariable("ETCDCTL_API", value="3"),
        EnvironmentVariable("ETCDCTL_ENDPOINTS", "etcd", related=("ETCDCTL_*",)),
        EnvironmentVariable("ETCDCTL_CACERT", file="ca"),
        EnvironmentVariable("ETCDCTL_CERT", file="certificate"),
        EnvironmentVariable("ETCDCTL_KEY", file="key"),
    ),
    examples=(
        "etcdctl put greeting hello",
        "etcdctl get greeting",
        "etcdctl watch --prefix gre      # and put again from another terminal",
        "etcdctl endpoint status -w table",
    ),
)
