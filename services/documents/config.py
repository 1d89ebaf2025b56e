"""The document store's settings, in addition to those common to all services."""

from typing import Annotated

from msgspec import Meta

from cluster.aws.config import AwsSection
from cluster.placement.config import PlacementSection
from cluster.service.config import ReplicatedConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.documents.spec import SPEC


class DocumentsSection(PlacementSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [documents] section."""

    listen: str = SPEC.default_address("client")
    """host:port of the administration API, which is served over gRPC and as JSON."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    dynamodb_listen: str = SPEC.default_address("dynamodb")
    """host:port of the DynamoDB and DynamoDB Streams APIs."""
    members: tuple[str, ...] = SPEC.default_members
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    snapshot_trailing_entries: Annotated[int, Meta(ge=0)] = 200
    """The number of log entries that each shard keeps in memory after a snapshot, for members that lag."""
    split_size_bytes: Annotated[int, Meta(ge=1024)] = 128 << 20
    """The size above which a shard splits."""
    split_requests_per_s: Annotated[float, Meta(gt=0)] = 2000.0
    """The rate of item writes, and of reads on its leader, above which a shard splits after 10 seconds."""
    shards_max: Annotated[int, Meta(ge=3, le=1024)] = 64
    """The number of shards at which automatic splits stop."""
    stream_retention_s: Annotated[int, Meta(ge=1)] = 24 * 3600
    """Seconds for which stream records are kept."""
    ttl_interval_s: Annotated[float, Meta(ge=0.1)] = 10.0
    """Seconds between the end of one scan for expired items and the start of the next."""

    def __post_init__(self) -> None:
        super().__post_init__()
        split_address(self.listen)
        split_address(self.dynamodb_listen)


class DocumentsConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a documents process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "documents-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/documents-1"
    admin: AdminSection = AdminSection("127.0.0.1:7642")
    aws: AwsSection = AwsSection()
    documents: DocumentsSection = DocumentsSection()
