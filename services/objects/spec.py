"""The object store's service specification: ports, settings and environment variables."""

from cluster.spec import (
    AWS_CREDENTIALS,
    AWS_REGION,
    AWS_ROOT_ACCESS_KEY,
    EnvironmentVariable,
    PortSpec,
    ServiceSpec,
    StandardPort,
)

ROOT_ACCESS_KEY = AWS_ROOT_ACCESS_KEY
"""The root user's access key ID. It is not secret; the corresponding secret key is random."""
REGION = AWS_REGION

SPEC = ServiceSpec(
    name="objects",
    aliases=("s3", "minio"),
    protocols="S3",
    traits={"s3": ("blobs",)},
    service="services.objects.main:ObjectsService",
    config="services.objects.config:ObjectsConfig",
    aws_apis={"s3": "s3", "iam": "s3", "sts": "s3"},
    aws_sdk_ids=("S3", "S3_CONTROL"),
    processes=3,
    first_port=150,
    room=4,
    further_ports=(490, 500, 510, 350, 360),
    has_placement=True,
    standard_port=9000,
    endpoints={"s3": "http://"},
    more_ports={
        "peer": PortSpec("objects.peer_listen", 1, 9001, is_inner=True),
        "grpc": PortSpec("objects.grpc_listen", 4, 9004, is_inner=True),
    },
    has_members=True,
    refers_to=("broker", "notifications"),
    local_settings=("objects.zone", "objects.metadata_nodes"),
    test_settings=("objects.random_version_ids",),  # A version ID must not name another object after a reset.
    fixed_settings=("objects.shards", "objects.metadata_nodes"),
    retention_settings=("objects.lifecycle_day_s",),
    standard_ports=(StandardPort("s3", "s3", 9000),),
    aws_endpoint="s3",
    environment=(
        EnvironmentVariable("AWS_ENDPOINT_URL", "s3", takes_all=False),
        *AWS_CREDENTIALS,
        EnvironmentVariable("ORRERY_OBJECTS_ENDPOINTS", "grpc"),
    ),
    resource_kinds=("buckets",),
    examples=("aws s3 mb s3://photos", "echo hello | aws s3 cp - s3://photos/hello.txt", "aws s3 ls s3://photos"),
    command="manage the object store's drives, data and users",
)
