"""The cache's service specification: its ports, processes and environment variables."""

from cluster.spec import DatabaseUrl, EnvironmentVariable, ExampleClient, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="cache",
    aliases=("redis", "valkey"),
    protocols="Redis",
    traits={"redis": ("keys", "pipelined", "short-timeouts")},
    service="services.cache.main:CacheService",
    config="services.cache.config:CacheConfig",
    processes=3,
    first_port=220,
    standard_port=6379,
    endpoints={"redis": "redis://"},
    more_ports={
        "peer": PortSpec("cache.peer_listen", 1, 6380, is_inner=True),
        "relay": PortSpec("cache.relay_listen", 4, 6383, is_inner=True),
        "sentinel": PortSpec("cache.sentinel_listen", 5, 26379),
        "cluster": PortSpec("cache.cluster_listen", 6, 16379),
    },
    has_members=True,
    command="import an RDB file or a running Redis into the cache",
    standard_ports=(StandardPort("redis", "redis", 6379),),
    environment=(
        EnvironmentVariable(
            "REDIS_URL",
            "redis",
            takes_all=False,
            has_credentials=True,
            login_setting="cache.password",
            related=(
                *("REDIS_HOST", "REDIS_PORT", "REDIS_USERNAME", "REDIS_PASSWORD", "REDIS_TLS_URL", "REDIS_OM_URL"),
                *("REDISCLI_AUTH", "VALKEY_URL", "VALKEYCLI_AUTH"),
            ),
            equivalents=(
                ("REDIS_HOST", "${ORRERY_HOST}"),
                ("REDIS_PORT", "${ORRERY_REDIS_PORT}"),
                ("REDIS_*_URL", "${REDIS_URL}"),
                ("VALKEY_URL", "${REDIS_URL}"),
            ),
        ),
        EnvironmentVariable("REDIS_SENTINELS", "sentinel"),
        EnvironmentVariable("REDIS_CLUSTER_NODES", "cluster"),
        EnvironmentVariable("REDIS_CA_FILE", file="ca"),
        EnvironmentVariable("REDIS_CERTIFICATE_FILE", file="certificate"),
        EnvironmentVariable("REDIS_KEY_FILE", file="key"),
    ),
    database_url=DatabaseUrl("redis", default_database="0", variable_words=("REDIS",)),
    examples=("redis-cli -u {redis} set greeting hello", "redis-cli -u {redis} get greeting"),
    example_client=ExampleClient(
        "redis-cli",
        login='--user root --pass "$ORRERY_TOKEN" --no-auth-warning',
        tls="--cacert {ca} --cert {certificate} --key {key}",
        with_password=(r"^redis-cli -u \S+", 'redis-cli --no-auth-warning -u "$REDIS_URL"'),
    ),
)
