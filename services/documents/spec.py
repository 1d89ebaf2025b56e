"""The document store's specification: ports and environment variables."""

from cluster.spec import AWS_CREDENTIALS, EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="documents",
    aliases=("dynamodb",),
    protocols="DynamoDB",
    traits={"dynamodb": ("sdk-only",)},
    service="services.documents.main:DocumentsService",
    config="services.documents.config:DocumentsConfig",
    aws_apis={"dynamodb": "dynamodb"},
    aws_api_aliases={"dynamodbstreams": "dynamodb"},
    aws_sdk_ids=("DYNAMODB", "DYNAMODB_STREAMS"),
    processes=3,
    first_port=640,
    further_ports=(270, 280, 290, 300),
    has_placement=True,
    standard_port=7640,
    endpoints={"documents": ""},
    more_ports={
        "peer": PortSpec("documents.peer_listen", 1, 7641, is_inner=True),
        "dynamodb": PortSpec("documents.dynamodb_listen", 4, 8000, scheme="http://"),
    },
    has_members=True,
    local_settings=("documents.zone",),
    standard_ports=(StandardPort("dynamodb", "dynamodb"),),
    aws_endpoint="dynamodb",
    environment=(
        EnvironmentVariable("ORRERY_DOCUMENTS_ENDPOINTS", "documents"),
        EnvironmentVariable("AWS_ENDPOINT_URL_DYNAMODB", "dynamodb", takes_all=False),
        EnvironmentVariable("AWS_ENDPOINT_URL_DYNAMODB_STREAMS", "dynamodb", takes_all=False),
        *AWS_CREDENTIALS,
    ),
    examples=("aws dynamodb list-tables",),
    command="list DynamoDB tables and shards, and split shards",
    is_optional=True,
)
