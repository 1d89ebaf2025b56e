"""The specification of the tables service: ports, dependencies and environment variables."""

from cluster.spec import AWS_CREDENTIALS, EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="tables",
    aliases=("iceberg",),
    protocols="Iceberg REST",
    service="services.tables.main:TablesService",
    config="services.tables.config:TablesConfig",
    processes=3,
    first_port=760,
    standard_port=8180,
    endpoints={"tables": ""},
    more_ports={
        "peer": PortSpec("tables.peer_listen", 1, 8183, is_inner=True),
        "iceberg": PortSpec("tables.iceberg_listen", 4, 8181, scheme="http://"),
    },
    has_members=True,
    needs={"tables.objects": ("objects", "client")},
    stable_urls={"tables.client_s3_endpoint": ("objects", "s3")},
    refers_to=("objects", "broker"),
    local_settings=("tables.client_s3_endpoint",),
    standard_ports=(StandardPort("iceberg", "iceberg", 8181),),
    environment=(
        EnvironmentVariable(
            "PYICEBERG_CATALOG__DEFAULT__URI",
            "iceberg",
            takes_all=False,
            related=("PYICEBERG_CATALOG__*", "PYICEBERG_DEFAULT_CATALOG", "PYICEBERG_HOME"),
        ),
        EnvironmentVariable("PYICEBERG_CATALOG__DEFAULT__TOKEN", is_token=True),
        *AWS_CREDENTIALS,
    ),
    examples=("curl {iceberg}/v1/namespaces",),
    command="list, query and maintain Iceberg tables, and mirror topics to tables",
    is_optional=True,
    real_time_uses="snapshots and their expiry",
)
