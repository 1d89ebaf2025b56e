"""The `[mail]` configuration section."""

from typing import Annotated

from msgspec import Meta, Struct

IDLE_LOG_BYTES_MAX = 256 << 10
"""The size at which an idle log is compacted. A message takes about four times its size in the log and the memtable."""
MESSAGE_BYTES_MAX = 25 << 20


class MailSection(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [mail] section."""

    messages_max: Annotated[int, Meta(ge=1, le=20_000)] = 5000
    """The number of messages above which the inbox evicts the oldest."""
    bytes_max: Annotated[int, Meta(ge=MESSAGE_BYTES_MAX)] = 512 << 20
    """The total size of the messages above which the inbox evicts the oldest."""
    offers_auth: bool = True
    """Whether the reply to EHLO lists AUTH in a cluster without users. If it does, Nodemailer fails with an empty user
    name. The command is accepted in either case."""
    lists_as_mailhog: bool = False
    """Whether `GET /api/v1/messages` without parameters returns MailHog's array instead of Mailpit's object. It is the
    only route in which the two APIs conflict."""
    certificate_file: str = ""
    """PEM file with a certificate that the SMTP port offers through STARTTLS in a cluster without TLS. Most clients
    must be configured to trust it. Empty: such a cluster does not offer STARTTLS."""
    key_file: str = ""
    """The certificate's private key, in PEM, without a password."""

    def __post_init__(self) -> None:
        if bool(self.certificate_file) != bool(self.key_file):
            raise ValueError("mail needs both certificate_file and key_file, or neither")
