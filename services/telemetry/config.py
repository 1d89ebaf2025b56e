"""The telemetry service's settings, in addition to those common to all services."""

from typing import Annotated

from msgspec import Meta

from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from services.telemetry.records.config import RetentionSection
from services.telemetry.rules.config import RulesSection
from services.telemetry.scrape.config import ScrapeSection
from services.telemetry.spec import SPEC
from services.telemetry.tsdb.config import TsdbSection


class TelemetrySection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [telemetry] section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to listen for clients. It serves all APIs, over both gRPC and HTTP."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    otlp_http_listen: str = ""
    """An additional host:port that serves the same APIs, for clients that expect OTLP/HTTP on port 4318."""
    query_listen: str = ""
    """An additional host:port that serves the same APIs, for clients that expect Prometheus on port 9090."""
    members: tuple[str, ...] = SPEC.default_members
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    allowed_origins: tuple[str, ...] = ()
    """Origins of web pages that may send and query telemetry, such as https://shop.example. `*` allows all pages."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in self.client_addresses:
            split_address(address)

    @property
    def client_addresses(self) -> list[str]:
        """The addresses of all client ports."""
        return [self.listen, *filter(None, (self.otlp_http_listen, self.query_listen))]


class TelemetryConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a telemetry process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "telemetry-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/telemetry-1"
    admin: AdminSection = AdminSection("127.0.0.1:4320")
    telemetry: TelemetrySection = TelemetrySection()
    traces: RetentionSection = RetentionSection()
    logs: RetentionSection = RetentionSection()
    tsdb: TsdbSection = TsdbSection()
    rules: RulesSection = RulesSection()
    scrape: ScrapeSection = ScrapeSection()

    @property
    def endpoints(self) -> dict[str, str]:
        return self.endpoints_of("client")
