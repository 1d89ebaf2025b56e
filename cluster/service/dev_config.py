"""The `[dev]` configuration section: development mode, and one switch for each rule that it relaxes."""

from collections.abc import Sequence
from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.service.web_guard import WebGuard
from runtime.config import Retired

ORIGIN_PATTERN = r"[a-z][a-z0-9+.-]*://(\*\.)?[a-z0-9_.:\[\]-]+((?<=:)\*)?"
_Origin = Annotated[str, Meta(pattern=rf"^(\*|null|{ORIGIN_PATTERN})\Z", max_length=300)]
_Host = Annotated[str, Meta(pattern=r"^(\*|(\*\.)?[a-z0-9_.-]+)\Z", max_length=300)]


class DevSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[dev]` configuration section. Its other keys have no effect unless `enabled` is true."""

    enabled: bool = False
    """Development mode, in which the services behave as test suites expect of an emulator. It excludes users and TLS.
    `orrery up --dev` sets it."""
    any_credentials: bool = True
    """Whether any AWS credentials act as root. Signatures and request times are then not verified."""
    immediate_purge: bool = True
    """Whether PurgeQueue can be repeated within 60 seconds."""
    immediate_delivery: bool = True
    """Whether SNS's Publish and S3's writes wait up to 5 seconds until their messages are in the queues."""
    consistent_reads: bool = True
    """Whether all DynamoDB reads, including those of global indexes, see all acknowledged writes."""
    request_log: bool = True
    """Whether the request log is always on and includes error messages, regardless of [requests]."""
    allowed_origins: tuple[_Origin, ...] = ()
    """Origins whose web pages may send requests to every HTTP port and read the responses, such as
    https://app.example.com, https://*.example.com or http://localhost:*. * allows all."""
    allowed_hosts: tuple[_Host, ...] = ()
    """Public host names, without a port, that requests may have in their Host header, such as dev.example.com or
    *.example.com. * allows all."""
    init_marker: str = ""
    """A file that exists while the cluster's resources are being created, which /_localstack/init reports. `orrery up`
    sets it."""

    delayed_retention: Retired = None

    def web_guard(self, further_origins: Sequence[str] = ()) -> WebGuard | None:
        """Returns the guard of an HTTP port that also allows `further_origins`, or None outside development mode."""
        return WebGuard([*self.allowed_origins, *further_origins], self.allowed_hosts) if self.enabled else None

    def in_effect(self) -> "DevSection":
        """Returns the settings that apply: all switches are off unless the mode is enabled."""
        return self if self.enabled else STRICT


STRICT = DevSection(
    any_credentials=False,
    immediate_purge=False,
    immediate_delivery=False,
    consistent_reads=False,
    request_log=False,
)
