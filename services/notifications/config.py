"""The settings of the notifications service, in addition to those common to all services."""

from ipaddress import ip_network
from typing import Annotated

from msgspec import Meta

from cluster.aws.config import AwsSection
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from net.http.address import split_address
from net.security.egress_filter import NETWORKS_DENIED
from services.notifications.mail.config import MailSection
from services.notifications.spec import SPEC


class NotificationsSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [notifications] section."""

    listen: str = SPEC.default_address("client")
    """host:port on which to listen for gRPC and JSON clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    sns_listen: str = SPEC.default_address("sns")
    """host:port on which to listen for clients of SNS and SES."""
    smtp_listen: str = SPEC.default_address("smtp")
    """host:port on which to listen for SMTP clients."""
    mail_listen: str = SPEC.default_address("mail")
    """host:port on which to listen for clients of the Mailpit API."""
    members: tuple[str, ...] = SPEC.default_members
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    brokers: tuple[str, ...] = ()
    """host:port of the brokers' gRPC ports, for SQS subscriptions and dead-letter queues."""
    networks_denied: Annotated[tuple[str, ...], Meta(max_length=256)] = tuple(map(str, NETWORKS_DENIED))
    """Networks to which HTTP subscriptions may not connect, also after a redirect. The default covers cloud metadata
    services."""
    public_url: str = ""
    """The address of SNS in the links of delivered messages. If empty, the one at which a subscription was created."""
    hold_http: bool = False
    """Whether deliveries to HTTP subscriptions wait. `orrery restore` sets it, because the original cluster may
    still be running."""
    target_ca_file: str = ""
    """The CA certificates that verify HTTPS subscriptions. Defaults to the system's certificates if empty."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for address in (self.listen, self.sns_listen, self.smtp_listen, self.mail_listen, *self.brokers):
            split_address(address)
        for network in self.networks_denied:
            ip_network(network)


class NotificationsConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a notifications process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "notifications-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/notifications-1"
    admin: AdminSection = AdminSection("127.0.0.1:7882")
    notifications: NotificationsSection = NotificationsSection()
    mail: MailSection = MailSection()
    aws: AwsSection = AwsSection()
