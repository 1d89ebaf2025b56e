"""The inherited environment variables that would send a client to another server or to a real account."""

from collections.abc import Collection, Mapping

from cluster.deployment.catalog import SERVICES, all_services
from cluster.spec import CERTIFICATE_VARIABLES, FAULT_VARIABLES, TOKEN_VARIABLE
from plugin.credentials import KEYS_FILE, USERS_KV_PEERS
from plugin.local.environment import CONSOLE_VARIABLE

_OWN = (
    "ORRERY_DATA_DIR",
    TOKEN_VARIABLE,
    CONSOLE_VARIABLE,
    KEYS_FILE,
    USERS_KV_PEERS,
    *CERTIFICATE_VARIABLES,
    *FAULT_VARIABLES,
)
_RELATED = {
    "AWS_ACCESS_KEY_ID": (
        # Not all of AWS_*: applications keep their own settings there, such as AWS_STORAGE_BUCKET_NAME.
        *(
            "AWS_ENDPOINT*",
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
            "AWS_USE_FIPS_ENDPOINT",
            "AWS_USE_DUALSTACK_ENDPOINT",
        ),
        *("AWS_S3_ENDPOINT*", "AWS_SQS_ENDPOINT*", "AWS_DYNAMODB_ENDPOINT*", "AWS_STS_ENDPOINT*", "AWS_IAM_ENDPOINT*"),
        *("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"),
        *("AWS_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_CREDENTIAL_*"),
        # Clients assume AWS_ROLE_ARN only with the token file.
        *("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_*", "AWS_CONTAINER_AUTHORIZATION_*"),
        "AWS_BEARER_TOKEN_*",
        *("AWS_EC2_METADATA_SERVICE_*", "LOCALSTACK_HOST", "LOCALSTACK_HOSTNAME", "S3_ENDPOINT_URL"),
    ),
    "REDIS_URL": (
        *("REDIS_HOST", "REDIS_PORT", "REDIS_USERNAME", "REDIS_PASSWORD", "REDIS_TLS_URL", "REDIS_OM_URL"),
        *("REDISCLI_AUTH", "VALKEY_URL", "VALKEYCLI_AUTH"),
    ),
    "ORRERY_KAFKA_BOOTSTRAP": ("KAFKA_BOOTSTRAP_SERVERS", "KAFKA_BROKERS", "KCAT_CONFIG", "KAFKACAT_CONFIG"),
    "ETCDCTL_ENDPOINTS": ("ETCDCTL_*",),
    "CONSUL_HTTP_ADDR": ("CONSUL_HTTP_*", "CONSUL_GRPC_*", "CONSUL_TLS_SERVER_NAME", "CONSUL_CAPATH"),
    "OPENSEARCH_URL": ("ELASTIC_CLOUD_ID", "ELASTIC_API_KEY"),
    "OTEL_EXPORTER_OTLP_ENDPOINT": tuple(
        f"OTEL_EXPORTER_OTLP_{signal}{name}"
        for signal in ("", "TRACES_", "METRICS_", "LOGS_")
        for name in ("ENDPOINT", "HEADERS")
    ),
    "DATABASE_URL": (
        *("PGHOSTADDR", "PGSERVICE", "PGCLUSTER", "PGDATA", "PGSSL*", "PGREQUIRE*", "PGGSS*", "PGCHANNELBINDING"),
        *("PGTARGETSESSIONATTRS", "POSTGRES_URL", "SPRING_DATASOURCE_URL"),
    ),
    "AWS_ENDPOINT_URL_SNS": ("AWS_SNS_ENDPOINT*", "AWS_SES_ENDPOINT*"),
    "SMTP_URL": ("SMTP_HOST", "SMTP_PORT", "SMTP_USER", "SMTP_USERNAME", "SMTP_PASS", "SMTP_PASSWORD"),
    "PYICEBERG_CATALOG__DEFAULT__URI": ("PYICEBERG_CATALOG__*", "PYICEBERG_DEFAULT_CATALOG", "PYICEBERG_HOME"),
}
"""The variables that the same clients read as each variable of `orrery env`. A trailing `*` marks a prefix."""


def variables_to_unset(services: Collection[str] = SERVICES) -> list[str]:
    """Returns the variables that concern the clients of `services`. A trailing `*` marks a prefix."""
    exported = [variable.name for service in services for variable in SERVICES[service].environment]
    return sorted({*_OWN, *exported, *(related for name in exported for related in _RELATED.get(name, ()))})


def without_redirections(environment: Mapping[str, str], services: Collection[str] = ()) -> dict[str, str]:
    """Returns the environment without the variables that concern the clients of `services` or of those in `all`.

    A cluster without a database or an inbox keeps the variables of the application's own database or mail server.
    """
    names = variables_to_unset([*(name for name in all_services() if name != "notifications"), *services])
    prefixes = tuple(name.removesuffix("*") for name in names if name.endswith("*"))
    return {name: value for name, value in environment.items() if name not in names and not name.startswith(prefixes)}
