"""The settings of the tables service, in addition to those common to all services."""

from typing import Annotated

from msgspec import Meta

from cluster.aws.config import AwsSection
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.spec import AWS_REGION
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.tables.mirror.definition import MEMORY_BYTES_MAX
from services.tables.spec import SPEC

BucketName = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]\Z")]


class TablesSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [tables] section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to listen for gRPC and JSON clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    iceberg_listen: str = SPEC.default_address("iceberg")
    """host:port on which to listen for clients of the Iceberg REST API."""
    members: tuple[str, ...] = SPEC.default_members
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    objects: Annotated[tuple[str, ...], Meta(min_length=1)] = ("127.0.0.1:9000",)
    """host:port of the object store's S3 ports."""
    warehouse_buckets: Annotated[tuple[BucketName, ...], Meta(min_length=1)] = ("warehouse",)
    """The buckets in which tables may be stored. The first holds tables without an explicit location, and the catalog
    creates it.
    """
    external_locations: tuple[Annotated[str, Meta(pattern=r"^[a-z][a-z0-9]*:.*/\Z")], ...] = ()
    """Prefixes outside the warehouse at which engines may store tables, such as `hdfs://namenode/tables/`. The catalog
    never accesses them, and keeps the metadata files of such tables in the warehouse.
    """
    client_s3_endpoint: str = ""
    """The S3 URL that catalog clients receive as their default. Defaults to the first of `objects` if empty."""
    client_region: str = AWS_REGION
    """The S3 region that catalog clients receive as their default."""
    purge_delay_s: Annotated[float, Meta(ge=0, le=1e9)] = 3600.0
    """Seconds for which the files of a purged table are kept. It must exceed the duration of a backup."""
    maintenance_interval_s: Annotated[float, Meta(ge=1, le=1e9)] = 300.0
    """Seconds between the compactions and snapshot expiries of a mirrored table."""
    worker_memory_bytes_max: Annotated[int, Meta(ge=256 << 20)] = MEMORY_BYTES_MAX
    """The limit on the resident memory of the process that runs the mirrors and maintains their tables, on Linux."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in (self.listen, self.iceberg_listen, *self.objects):
            split_address(address)


class TablesConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a process of the tables service."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "tables-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/tables-1"
    admin: AdminSection = AdminSection("127.0.0.1:8182")
    tables: TablesSection = TablesSection()
    aws: AwsSection = AwsSection()
