"""The settings of the notifications service, in addition to those common to all services."""

from ipaddress import ip_network
from typing import Annotated

from msgspec import Meta

from cluster.aws.config import AwsSection
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from net.http.address import join_address, split_address
from net.security.egress_filter import NETWORKS_DENIED
from services.notifications.mail.config import MailSection


class NotificationsSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [notifications] section."""

    listen: str = "127.0.0.1:7880"
    """host:port on which to listen for gRPC and JSON clients."""
    advertise: str = ""
    """host:port that remote clients use to reach `listen`. Defaults to `listen` if empty."""
    sns_listen: str = "127.0.0.1:7884"
    """host:port on which to listen for clients of SNS and SES."""
    smtp_listen: str = "127.0.0.1:1025"
    """host:port on which to listen for SMTP clients."""
    mail_listen: str = "127.0.0.1:8025"
    """host:port on which to listen for clients of the Mailpit API."""
    members: tuple[str, ...] = ("notifications-1=127.0.0.1:7881",)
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

    node: Annotated[str, Meta(min_length=1)] = "notifications-1"
    data_dir: Annotated[str, Meta(min_length=1)] = "data/notifications-1"
    admin: AdminSection = AdminSection("127.0.0.1:7882")
    notifications: NotificationsSection = NotificationsSection()
    mail: MailSection = MailSection()
    aws: AwsSection = AwsSection()

    @property
    def endpoints(self) -> dict[str, str]:
        section = self.notifications
        address = section.advertise or section.listen
        sns, smtp, mail = (
            join_address(split_address(address)[0], split_address(listen)[1])
            for listen in (section.sns_listen, section.smtp_listen, section.mail_listen)
        )
        scheme = self.http_scheme
        return {"notifications": address, "sns": scheme + sns, "smtp": f"smtp://{smtp}", "mail": scheme + mail}
