"""The search service's settings, in addition to those common to all services."""

from typing import Annotated, Literal

from msgspec import Meta

from cluster.placement.config import PlacementSection
from cluster.service.config import ReplicatedConfig
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.search.spec import SPEC


class SearchSection(PlacementSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [search] section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to listen for OpenSearch and gRPC clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    members: tuple[str, ...] = SPEC.default_members
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    timeout_ms: Annotated[int, Meta(ge=1, le=3_600_000)] = 30_000
    """Milliseconds that a search may queue and run on one shard. A request can lower the limit with `timeout`."""
    memory_bytes_max: Annotated[int, Meta(ge=256 << 20)] = 4 << 30
    """Bytes of resident memory, without mapped files, above which the process admits fewer scrolls, points in time,
    operations by query and large requests, and gives the others status 429. It applies only on Linux.
    """
    elasticsearch_clients: bool = False
    """Whether to send the product header, version and media types that the clients of Elasticsearch 7.14 to 9 require.
    `--services elasticsearch` turns it on.
    """
    destructive_requires_name: Literal["auto", "always", "never"] = "auto"
    """The default of the cluster setting `action.destructive_requires_name`, which rejects `DELETE /*`.
    `auto` turns it on with `elasticsearch_clients`, as in Elasticsearch 8, and otherwise off, as in OpenSearch.
    """
    exact_deletions: bool = True
    """Whether `_delete_by_query` rejects a query of which a search ignores a restriction, such as `max_expansions`. If
    false, it accepts the query of any search.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        split_address(self.listen)

    @property
    def requires_index_names(self) -> bool:
        """The default of the cluster setting `action.destructive_requires_name`."""
        if self.destructive_requires_name == "auto":
            return self.elasticsearch_clients
        return self.destructive_requires_name == "always"


class SearchConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a search process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "search-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/search-1"
    admin: AdminSection = AdminSection("127.0.0.1:9202")
    search: SearchSection = SearchSection()
