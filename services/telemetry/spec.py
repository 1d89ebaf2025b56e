"""The telemetry service's specification: ports, endpoints and environment variables."""

from cluster.spec import EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

_EXPORTER_VARIABLES = tuple(
    f"OTEL_EXPORTER_OTLP_{signal}{name}"
    for signal in ("", "TRACES_", "METRICS_", "LOGS_")
    for name in ("ENDPOINT", "HEADERS")
)

SPEC = ServiceSpec(
    name="telemetry",
    aliases=("otlp", "prometheus", "jaeger"),
    protocols="OTLP, PromQL",
    service="services.telemetry.main:TelemetryService",
    config="services.telemetry.config:TelemetryConfig",
    processes=3,
    first_port=520,
    standard_port=4317,
    endpoints={"telemetry": "", "otlp": "http://", "prometheus": "http://", "jaeger": "http://"},
    more_ports={
        "peer": PortSpec("telemetry.peer_listen", 1, 4319, is_inner=True),
        "otlp_http": PortSpec("telemetry.otlp_http_listen", 4, 4318),
        "query": PortSpec("telemetry.query_listen", 5, 9090),
    },
    has_members=True,
    local_settings=("rules.files",),
    standard_ports=(
        StandardPort("otlp-grpc", "otlp", 4317),
        StandardPort("otlp-http", "otlp", 4318),
        StandardPort("prometheus", "prometheus", 9090),
        StandardPort("jaeger", "jaeger"),
    ),
    environment=(
        EnvironmentVariable("OTEL_EXPORTER_OTLP_ENDPOINT", "otlp", takes_all=False, related=_EXPORTER_VARIABLES),
        EnvironmentVariable("OTEL_EXPORTER_OTLP_CERTIFICATE", file="ca"),
        EnvironmentVariable("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", file="certificate"),
        EnvironmentVariable("OTEL_EXPORTER_OTLP_CLIENT_KEY", file="key"),
        EnvironmentVariable("ORRERY_PROMETHEUS_URL", "prometheus", takes_all=False),
        EnvironmentVariable("ORRERY_JAEGER_URL", "jaeger", takes_all=False),
    ),
    examples=("curl {jaeger}/api/services",),
    command="search traces and logs, and manage rules and alerts",
    is_optional=True,
    real_time_uses="samples, rules and retention",
    extra_modules=("numpy", "opentelemetry.proto", "promql_parser", "re2", "yaml"),
)
