"""The `[mail]` configuration section."""

from msgspec import Struct


class MailSection(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The [mail] section."""
