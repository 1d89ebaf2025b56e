"""The permissions of the telemetry service's gRPC methods. Grants cover the whole service."""

from cluster.pipeline.permissions import ADMIN, READ, WRITE, Permission

PERMISSIONS: dict[str, Permission] = {
    **{f"Telemetry/{name}": READ for name in ("GetTrace", "ListServices", "ListDependencies")},
    "Telemetry/SearchTraces": READ.long_polling(),
    "Telemetry/SearchLogs": READ.long_polling(),
    "Rules/GetRuleFile": READ,
    "Rules/ListRuleFiles": READ,
    "Rules/PutRuleFile": ADMIN,
    "Rules/DeleteRuleFile": ADMIN,
    "TraceService/Export": WRITE,
    "LogsService/Export": WRITE,
    "MetricsService/Export": WRITE,
}
