"""The permissions of the telemetry service's gRPC methods. Grants cover the whole service."""

from cluster.pipeline.permissions import ADMIN, READ, WRITE, Permission

PERMISSIONS: dict[str, Permission] = {
    **{
        f"Telemetry/{name}": READ
        for name in ("SearchTraces", "GetTrace", "SearchLogs", "ListServices", "ListDependencies")
    },
    "Rules/GetRuleFile": READ,
    "Rules/ListRuleFiles": READ,
    "Rules/PutRuleFile": ADMIN,
    "Rules/DeleteRuleFile": ADMIN,
    "TraceService/Export": WRITE,
    "LogsService/Export": WRITE,
    "MetricsService/Export": WRITE,
}
