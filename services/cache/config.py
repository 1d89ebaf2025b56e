"""Cache settings, in addition to those common to all replicated services."""

from typing import Annotated, Literal

from msgspec import Meta

from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.cache.settings import parse_parameters
from services.cache.spec import SPEC


class CacheSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `[cache]` configuration section."""

    listen: str = SPEC.default_address("client")
    """host:port on which the node listens for Redis clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Empty means the same as `listen`."""
    relay_listen: str = SPEC.default_address("relay")
    """host:port on which the primary accepts client connections proxied by other members. They connect to the host in
    its `members` entry. Use the same port on every member.
    """
    sentinel_listen: str = SPEC.default_address("sentinel")
    """host:port for Redis Sentinel clients. It is advertised with the host of `advertise`."""
    master_name: Annotated[str, Meta(min_length=1)] = "mymaster"
    """The master name that Sentinel clients request."""
    cluster_listen: str = SPEC.default_address("cluster")
    """host:port for Redis Cluster clients. It is advertised with the host of `advertise`."""
    lend_at: Annotated[int, Meta(ge=0)] = 5000
    """Commands per second on `cluster_listen` at which the primary delegates slots to the other nodes, which then serve
    them in parallel. 0 disables delegation. Ignored if `isolated` is "merge".
    """
    acknowledge: Literal["one", "two", "two-synced"] = "two-synced"
    """When a write is acknowledged: once the executing node has it (`one`), two nodes have it (`two`), or two nodes
    have synced it to disk (`two-synced`). With `two`, losing one node or all processes loses no writes, but a power
    failure on two nodes can lose up to one second. With `one`, so can the loss of one node.
    """
    isolated: Literal["refuse", "merge"] = "refuse"
    """Behavior of a node that has had no majority for `isolated_after_ms`; must match on all members. "refuse" rejects
    all clients. "merge" serves possibly stale reads and accepts mergeable writes such as SET, INCR and SADD. Do not use
    "merge" if you generate IDs with INCR: both sides of a partition would return the same IDs.
    """
    isolated_after_ms: Annotated[int, Meta(ge=1000)] = 5000
    """Milliseconds without a primary after which `isolated = "merge"` takes effect."""
    password: str = ""
    """The default user's password, until ACL SETUSER or CONFIG SET changes it; must match on all members. Empty
    disables authentication.
    """
    password_file: str = ""
    """A file that contains the password, as an alternative to `password`."""
    databases: Annotated[int, Meta(ge=1, le=1024)] = 16
    """The number of databases available to SELECT; must match on all members. Lowering it keeps the keys of the other
    databases: INFO lists them, and clients can select them again after it is raised.
    """
    parameters: tuple[str, ...] = ()
    """The initial values of CONFIG SET's parameters, such as `notify-keyspace-events=Ex`; must match on all members."""
    members: tuple[str, ...] = SPEC.default_members

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in (self.listen, self.sentinel_listen, self.cluster_listen):
            split_address(address)
        parse_parameters(self.parameters)


class CacheConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a cache process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "cache-1"
    """This member's name, which must appear in [cache] members."""
    data_dir: Annotated[str, Meta(min_length=1)] = "data/cache-1"
    admin: AdminSection = AdminSection("127.0.0.1:6381")
    cache: CacheSection = CacheSection()
