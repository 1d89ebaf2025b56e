"""One request for each protocol on each client port, with the description that the pipeline must give it."""

from dataclasses import KW_ONLY, dataclass

from tests.conformance.requests import calls
from tests.conformance.requests.calls import Call, curl, session
from tests.conformance.requests.target import CANARY

READ = "read"
WRITE = "write"


@dataclass(frozen=True)
class Row:
    """A request that a real client sends once with all grants, and once without any."""

    port: str
    """`SERVICE.PORT`, with the port's name in the service's specification."""
    protocol: str
    operation: str
    resources: list[str]
    access: str
    span: str
    call: Call
    _: KW_ONLY
    variant: str = ""
    """The difference from another row with the same port and protocol."""
    user: str = "ann"
    """The user whose request is admitted, or empty for an anonymous client."""
    outcome: str = "ok"
    denied_user: str = "bob"
    """The user whose request is denied, or empty if every user may send it and only an anonymous client may not."""
    denied_operation: str = ""
    """The operation that is denied, if the client gives up before it sends `operation`. The client may repeat it."""
    denial: str = ""
    """A part of the reason for the denial."""
    never_denied: str = ""
    """The reason why the request cannot be denied. A row has either this or `denial`."""

    def __post_init__(self) -> None:
        assert bool(self.denial) != bool(self.never_denied), f"{self.name} needs either denial or never_denied"

    @property
    def name(self) -> str:
        return "-".join(filter(None, (self.protocol, self.variant, self.port)))

    @property
    def service(self) -> str:
        return self.port.partition(".")[0]


# fmt: off
ROWS = [
    Row("kv.client", "etcd", "Put", ["config/mode"], WRITE, "etcdserverpb.KV/Put",
        calls.etcdctl_put, denial="write"),
    Row("kv.client", "etcd", "Put", ["config/colour"], WRITE, "etcdserverpb.KV/Put",
        calls.etcd_json_put, variant="json", denial="write"),
    Row("lock.client", "grpc", "Locks/Inspect", ["nightly"], READ, "orrery.lock.v1.Locks/Inspect",
        calls.inspect_lock, denial="read"),
    Row("lock.client", "grpc", "Locks/Inspect", ["weekly"], READ, "orrery.lock.v1.Locks/Inspect",
        curl("/v1/lock/locks/weekly"), variant="json", denial="read"),
    # Only failed health checks are logged.
    Row("lock.client", "health", "Health/Check", [], READ, "grpc.health.v1.Health/Check",
        calls.check_unknown_service, user="", outcome="rejected", never_denied="health checks are public"),
    Row("registry.client", "consul", "Agent.ServiceRegister", ["web"], WRITE, "PUT /v1/agent/service/register",
        session("register_service"), denial="grant"),
    Row("registry.client", "grpc", "Registry/ListInstances", ["web"], READ, "orrery.registry.v1.Registry/ListInstances",
        curl("/v1/registry/services/web/instances"), denial="read"),
    Row("registry.dns", "dns", "SRV", ["web.service.consul"], READ, "dns.SRV",
        calls.resolve_service, user="", never_denied="a query has no credentials, and a hidden name does not exist"),
    Row("broker.client", "kafka", "Produce", ["orders"], WRITE, "kafka.Produce",
        calls.produce, denied_operation="Metadata", denial="describe topic"),
    Row("broker.sqs", "sqs", "SendMessage", ["jobs"], WRITE, "SQS.SendMessage",
        session("send_message"), denial="write"),
    Row("broker.grpc", "grpc", "Queues/Describe", ["jobs"], READ, "orrery.broker.v1.Queues/Describe",
        calls.describe_queue, denial="read"),
    Row("objects.client", "s3", "PutObject", ["invoices/7.pdf"], WRITE, "S3.PutObject",
        session("put_object"), denial="invoices/7.pdf"),
    Row("objects.client", "sts", "AssumeRole", ["staff"], READ, "STS.AssumeRole",
        session("assume_role"), denial="staff"),
    Row("objects.client", "iam", "CreateUser", ["carl"], WRITE, "IAM.CreateUser",
        session("create_iam_user"), user="root", denial="root"),
    Row("cache.client", "redis", "SET", ["cart:7"], WRITE, "redis.SET",
        session("redis_set"), denial="set"),
    Row("cache.cluster", "redis", "GET", ["cart:8"], READ, "redis.GET",
        session("redis_cluster_get"), denied_operation="CLUSTER|SLOTS", denial="cluster|slots"),
    Row("cache.sentinel", "redis", "SENTINEL|MASTERS", [], READ, "redis.SENTINEL|MASTERS",
        session("sentinel_masters"), denied_user="", denial="login"),
    Row("gateway.client", "http", "POST", ["/shop/*", "/shop/carts"], WRITE, "http.POST",
        curl(f"/shop/carts?note={CANARY}", {"note": CANARY}), denial="role"),
    Row("telemetry.client", "otlp", "TraceService/Export", [], WRITE,
        "opentelemetry.proto.collector.trace.v1.TraceService/Export",
        session("export_over_grpc"), variant="grpc", denial="write"),
    Row("telemetry.client", "otlp", "TraceService/Export", [], WRITE, "POST /v1/traces",
        session("export_over_http"), variant="http", denial="write"),
    Row("telemetry.otlp_http", "otlp", "TraceService/Export", [], WRITE, "POST /v1/traces",
        session("export_over_http"), denial="write"),
    Row("telemetry.query", "prometheus", "query", [], READ, "POST /api/v1/query",
        calls.promtool_query, denial="read"),
    Row("telemetry.client", "jaeger", "GetServices", [], READ, "GET /api/services",
        curl("/api/services"), denial="read"),
    Row("telemetry.client", "grpc", "Rules/ListRuleFiles", [], READ, "orrery.telemetry.v1.Rules/ListRuleFiles",
        curl("/v1/telemetry/rule-files"), denial="read"),
    Row("scheduler.eventbridge", "scheduler", "CreateSchedule", ["nightly"], WRITE, "Scheduler.CreateSchedule",
        session("create_schedule"), denial="write"),
    Row("scheduler.client", "grpc", "Scheduler/List", [], READ, "orrery.scheduler.v1.Scheduler/List",
        curl("/v1/scheduler/schedules"), denial="read"),
    Row("search.client", "opensearch", "index", ["products"], WRITE, "PUT /{index}/_doc/{name}",
        session("index_document"), denial="write"),
    Row("search.client", "grpc", "Search/ListIndexes", [], READ, "orrery.search.v1.Search/ListIndexes",
        curl("/v1/search/indexes"), denial="read"),
    Row("documents.dynamodb", "dynamodb", "PutItem", ["orders"], WRITE, "DynamoDB.PutItem",
        session("put_item"), denial="needs write on table 'orders'"),
    Row("documents.client", "grpc", "Documents/ListItems", ["orders"], READ, "orrery.documents.v1.Documents/ListItems",
        curl("/v1/documents/items?table=orders"), denial="read"),
    Row("tables.iceberg", "iceberg", "createNamespace", ["sales"], WRITE, "POST /v1/namespaces",
        calls.create_namespace, denial="admin"),
    Row("tables.client", "grpc", "Tables/ListTables", ["sales"], READ, "orrery.tables.v1.Tables/ListTables",
        curl("/v1/tables/tables?namespace=sales"), denial="read"),
    Row("notifications.sns", "sns", "CreateTopic", ["news"], WRITE, "SNS.CreateTopic",
        session("create_sns_topic"), denial="admin"),
    Row("notifications.sns", "ses", "SendEmail", [], WRITE, "SES.SendEmail",
        session("send_email"), denial="write"),
    Row("notifications.client", "grpc", "Notifications/GetTopic", ["news"], READ,
        "orrery.notifications.v1.Notifications/GetTopic", curl("/v1/notifications/topics/news"), denial="read"),
    Row("notifications.smtp", "smtp", "DATA", ["ann@example.test"], WRITE, "smtp.DATA",
        calls.send_mail, denied_operation="MAIL", denial="write"),
    Row("notifications.mail", "mailpit", "Search", [], READ, "GET /api/v1/search",
        curl(f"/api/v1/search?query={CANARY}"), denial="read"),
    Row("postgres.client", "postgres", "SELECT", ["pg_database"], READ, "postgres.SELECT",
        calls.psycopg_select, user="postgres", never_denied="the server checks its own roles"),
    Row("postgres.replica", "postgres", "SELECT", ["pg_roles"], READ, "postgres.SELECT",
        calls.asyncpg_select, user="postgres", never_denied="the server checks its own roles"),
    Row("postgres.api", "grpc", "Postgres/ListMembers", [], READ, "orrery.postgres.v1.Postgres/ListMembers",
        curl("/v1/postgres/members"), denial="read"),
]
"""The rows run in this order, so a row may read a resource that an earlier one has created."""
# fmt: on
