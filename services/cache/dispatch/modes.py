"""The state of a session that decides whether its commands can bypass `SlowPath`."""

from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import force_setattr

from services.cache.users.users import User


@dataclass(eq=False, slots=True)
class TrackingOptions:
    """A client's CLIENT TRACKING options."""

    redirect: int = 0
    """The ID of the client that receives the invalidations; 0 for the client itself."""
    is_broadcast: bool = False
    opts_in: bool = False
    """Whether only commands that follow CLIENT CACHING YES are tracked."""
    opts_out: bool = False
    """Whether commands that follow CLIENT CACHING NO are excluded from tracking."""
    skips_own: bool = False
    """Whether the client's own writes send it no invalidations (NOLOOP)."""
    prefixes: dict[bytes, None] = field(default_factory=dict)
    is_next_other: bool = False
    """Whether the client sent CLIENT CACHING, which inverts the tracking default for its next command."""
    is_broken: bool = False
    """Whether the redirect target has disconnected."""


class SessionModes(msgspec.Struct, eq=False):
    """A session's user and modes. Every assignment recomputes `is_plain` and `restricted_user`."""

    user: User | None
    """The authenticated ACL user, or None until the client has authenticated."""
    tracking: TrackingOptions | None = None
    """The CLIENT TRACKING options; None if tracking is off."""
    queued: list[Sequence[bytes]] | None = None
    """The commands queued since MULTI; None outside a transaction."""
    is_subscriber: bool = False
    replies_to_skip: int = 0
    """The number of replies to skip; negative for all until CLIENT REPLY ON."""
    is_no_touch: bool = False
    """Whether the client's commands leave access times unchanged (CLIENT NO-TOUCH)."""
    is_plain: bool = False
    """Whether the client's commands can bypass `SlowPath`."""
    restricted_user: User | None = None
    """The user, if only its permissions keep the client from bypassing `SlowPath`."""

    def refresh(self) -> None:
        """Recomputes the derived fields. Callers need it only after they change the user's permissions."""
        user = self.user
        is_mode_set = self.is_subscriber or self.replies_to_skip or self.is_no_touch
        has_no_mode = self.queued is None and self.tracking is None and not is_mode_set
        is_plain = has_no_mode and user is not None and user.is_unrestricted
        force_setattr(self, "is_plain", is_plain)
        force_setattr(self, "restricted_user", user if has_no_mode and not is_plain else None)

    def __post_init__(self) -> None:
        self.refresh()

    def __setattr__(self, name: str, value: object) -> None:
        force_setattr(self, name, value)
        self.refresh()
