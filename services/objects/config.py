"""The object store's configuration, in addition to the settings of all replicated services."""

from ipaddress import ip_network
from typing import Annotated, Literal

from msgspec import Meta

from cluster.placement.config import PlacementSection
from cluster.service.config import ReplicatedConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from net.security.egress_filter import NETWORKS_DENIED
from services.objects.spec import REGION, ROOT_ACCESS_KEY, SPEC

REPLICAS_MIN = 3
"""Minimum number of replicas. With fewer, a member's lost data could not be recovered from the others."""


class ObjectsSection(PlacementSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `[objects]` configuration section."""

    listen: str = SPEC.default_address("client")
    """host:port of the S3 API."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Empty: same as `listen`."""
    grpc_listen: str = SPEC.default_address("grpc")
    """host:port of the gRPC API. Clients reach it at the host of `advertise`."""
    shards: Annotated[int, Meta(ge=1, le=64)] = 3
    """Number of Raft groups that the bucket metadata is sharded over. Use twice the number of processes that the
    cluster will grow to. Must be the same on every process and cannot be changed.
    """
    root_access_key: Annotated[str, Meta(min_length=1)] = ROOT_ACCESS_KEY
    """Access key ID of the root user, which has full access to every bucket."""
    root_secret_key: str = ""
    """Secret key of the root user. Must be the same on every process. A new value replaces the old one at the next
    start. Empty: existing users are kept, and a new store has none.
    """
    root_secret_key_file: str = ""
    """File that contains the root secret key, as an alternative to `root_secret_key`."""
    revoked_access_keys: tuple[str, ...] = ()
    """Previous values of `root_access_key`, which are deleted at the next start. Otherwise they remain valid."""
    region: Annotated[str, Meta(min_length=1)] = REGION
    """The region of buckets whose creator chose none. Signatures for any region are accepted."""
    dialect: Literal["aws", "minio"] = "aws"
    """The server to follow where AWS and MinIO differ. With minio, creating an existing bucket always fails, a bucket
    policy without statements removes the policy, and responses have MinIO's capitalized header names.
    """
    domains: tuple[str, ...] = ("s3.localhost", "localhost", "s3.localhost.localstack.cloud")
    """Domains whose subdomains address buckets, as in http://photos.localhost:9000/2030.jpg. List a subdomain before
    its parent domain.
    """
    drives: Annotated[int, Meta(ge=0, le=64)] = 2
    """Number of drives of this process: the directories drives/0, drives/1, ... in `data_dir`, each of which can be a
    separate mounted disk. Existing drives beyond this number stay in service.
    """
    data_shards: Annotated[int, Meta(ge=1, le=64)] = 4
    """Number of data fragments per stripe, each on a different drive. 1 selects replication instead of
    erasure coding. Existing objects are re-encoded in the background if they gain fragments and lose no parity.
    Objects that must be re-encoded because too few drives remain get the current code.
    """
    parity_shards: Annotated[int, Meta(ge=0, le=64)] = 2
    """Number of parity fragments, which is how many drives can fail without data loss. With 0, any drive failure loses
    objects.
    """
    check_interval_s: Annotated[float, Meta(gt=0)] = 3600
    """Seconds between full checks, which compare the metadata with the drives and read all data. Missing or corrupt
    fragments are rebuilt.
    """
    scrub_bytes_per_s: Annotated[float, Meta(gt=0)] = 10e6
    """The rate in bytes per second at which each drive is scrubbed. Higher values slow down clients."""
    repair_bytes_per_s: Annotated[float, Meta(gt=0)] = 50e6
    """Repair and rebalancing rate per process. Lower values leave data at risk for longer; higher values leave less
    bandwidth for clients.
    """
    drive_lost_s: Annotated[float, Meta(gt=0)] = 600
    """Seconds after which a drive is declared lost if its process runs without it. Its data is then rebuilt on other
    drives.
    """
    lifecycle_day_s: Annotated[float, Meta(gt=0)] = 86_400
    """Length in seconds of a day in lifecycle rules. Shorten it only to test rules: objects then expire early."""
    random_version_ids: bool = False
    """Start the version IDs of each new bucket at random, so that a cluster with new data does not repeat them. Test
    clusters set it.
    """
    metadata_nodes: tuple[str, ...] = ()
    """Names of at least three members that replicate the metadata; other members forward requests to them. Must be the
    same on every process and must never change, and these members cannot be removed. Empty: replicas move between
    all members.
    """
    brokers: tuple[str, ...] = ()
    """host:port of the brokers' gRPC ports, for notifications to queues and topics. Empty: the cluster's brokers."""
    networks_denied: Annotated[tuple[str, ...], Meta(max_length=256)] = tuple(map(str, NETWORKS_DENIED))
    """Networks to which notification webhooks may not connect, also after a redirect. The default covers cloud metadata
    services.
    """
    target_ca_file: str = ""
    """The CA certificates that verify HTTPS webhooks. Empty: the system's certificates."""
    members: tuple[str, ...] = SPEC.default_members

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in self.brokers:
            split_address(address)
        for network in self.networks_denied:
            ip_network(network)
        names = {entry.partition("=")[0] for entry in self.members}
        if unknown := sorted(set(self.metadata_nodes) - names):
            raise ValueError(f"metadata_nodes names {', '.join(unknown)}, which members does not list")
        if self.metadata_nodes and len(set(self.metadata_nodes)) < REPLICAS_MIN:
            raise ValueError(f"metadata_nodes must name at least {REPLICAS_MIN} members, or none")
        if self.metadata_nodes and self.replicas:
            raise ValueError("replicas cannot be set together with metadata_nodes, each of which has all replicas")


class ObjectsConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of an object store process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "objects-1"
    """This member's name; one of those in [objects] members."""
    data_dir: Annotated[str, Meta(min_length=1)] = "data/objects-1"
    admin: AdminSection = AdminSection("127.0.0.1:9005")
    objects: ObjectsSection = ObjectsSection()

    @property
    def endpoints(self) -> dict[str, str]:
        return self.endpoints_of("client") | self.endpoints_of("grpc")
