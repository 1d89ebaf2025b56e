"""Raft membership changes and their encoding in the log.

The encoding is a version byte, a transition byte, a count, and for each change a kind byte and the member ID as eight
big-endian bytes. It is specific to Orrery, and is stored in the log, so it must remain readable.
"""

from dataclasses import dataclass
from enum import IntEnum


class ChangeKind(IntEnum):
    """The type of change to one member."""

    ADD_VOTER = 1
    ADD_LEARNER = 2
    REMOVE = 3
    UPDATE = 4
    """A change that does not affect Raft, such as a new address."""


class Transition(IntEnum):
    """The method by which a Raft group moves from its old membership configuration to a new one."""

    AUTO = 0
    """A single step if at most one voter changes; otherwise joint consensus, which is left automatically."""
    JOINT_IMPLICIT = 1
    """Joint consensus, left automatically as soon as it is applied."""
    JOINT_EXPLICIT = 2
    """Joint consensus that ends only when the application proposes an empty configuration change."""


@dataclass(frozen=True, slots=True)
class MemberChange:
    """A change to one member of a Raft configuration."""

    kind: ChangeKind
    member: int


@dataclass(frozen=True, slots=True)
class ConfigurationChange:
    """A membership change. An empty change leaves a joint configuration."""

    changes: tuple[MemberChange, ...] = ()
    transition: Transition = Transition.AUTO


_VERSION = 1
_HEAD_BYTES = 3
_CHANGE_BYTES = 9
CHANGES_MAX = 255
"""Maximum number of members in one change."""


def encode(change: ConfigurationChange) -> bytes:
    """Encodes a change as entry data. Raises ValueError for too many changes or an ID that exceeds 64 bits."""
    if len(change.changes) > CHANGES_MAX:
        raise ValueError(f"{len(change.changes)} changes at once; {CHANGES_MAX} is the limit")
    parts = [bytes((_VERSION, change.transition, len(change.changes)))]
    for one in change.changes:
        if not 0 < one.member < 1 << 64:
            raise ValueError(f"{one.member} is not a valid member id")
        parts.append(bytes((one.kind,)) + one.member.to_bytes(8, "big"))
    return b"".join(parts)


def decode(data: bytes) -> ConfigurationChange:
    """Decodes the output of `encode`. Raises ValueError for any other input."""
    if len(data) < _HEAD_BYTES or data[0] != _VERSION:
        raise ValueError("not a membership change of a known version")
    transition = Transition(data[1])
    count = data[2]
    if len(data) != _HEAD_BYTES + count * _CHANGE_BYTES:
        raise ValueError(f"{count} changes do not fill {len(data)} bytes")
    changes = []
    for start in range(_HEAD_BYTES, len(data), _CHANGE_BYTES):
        member = int.from_bytes(data[start + 1 : start + _CHANGE_BYTES], "big")
        if member == 0:
            raise ValueError("0 is not a valid member id")
        changes.append(MemberChange(ChangeKind(data[start]), member))
    return ConfigurationChange(tuple(changes), transition)
