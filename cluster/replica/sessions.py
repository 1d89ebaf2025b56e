"""The deduplication table, which ensures that each command is applied at most once.

Every command is wrapped in an envelope with the proposer's member ID, its incarnation (which grows with each start),
the command's sequence number in that incarnation, and the lowest sequence number that the proposer is still waiting
for. A command may be proposed again with the same number after a leader change; the table records the applied numbers,
so it is applied only once. The table is part of the replicated state: it is identical on all replicas at the same log
index, and is included in snapshots.

The table stays small without a clock. Numbers below the lowest outstanding one are dropped. A newer incarnation of a
member replaces the older one, whose late commands are then ignored because they have no caller. (Compare Ongaro,
"Consensus: Bridging Theory and Practice", section 6.3, where sessions expire by time.)
"""

import struct
from collections import deque

ENVELOPE = struct.Struct("<BQQQQ")
"""The header of a command: version, origin, incarnation, sequence number, lowest outstanding number."""
ENVELOPE_BYTES = ENVELOPE.size
ENVELOPE_VERSION = 1
"""The command header version. Members skip newer versions, so upgrade all before increasing it."""
MEMBERS_VERSION = 2
"""The header version that marks a member table command, as opposed to a command for the service."""
INCARNATION_END = 1 << 63
"""Exclusive upper bound of incarnations, so that a member that lost its disk can always exceed its earlier ones."""

_TABLE = struct.Struct("<8sI")
_SESSION = struct.Struct("<QQQI")
_NUMBER = struct.Struct("<Q")
_MAGIC = b"ORRYSESS"
FRESH_MAX = 4096
"""Number of new sequence numbers at which a session is re-encoded in full instead of incrementally."""
SESSIONS_MAX = 1 << 16
"""The maximum number of member sessions that a deduplication table may contain when it is decoded."""
SEQUENCES_MAX = 1 << 24
"""The maximum number of applied sequence numbers per member in a decoded deduplication table."""


class _Session:
    """The sequence numbers of the commands applied for one member since its latest start."""

    __slots__ = ("_encoded", "applied", "fresh", "incarnation", "lowest")

    def __init__(self, incarnation: int) -> None:
        self.incarnation = incarnation
        self.lowest = 0
        self.applied: set[int] = set()
        """The applied sequence numbers that are at least `lowest`."""
        self.fresh: deque[int] = deque(maxlen=FRESH_MAX)
        """The most recent sequence numbers that were applied since the session was last encoded."""
        self._encoded = bytearray()

    def encode(self) -> bytearray:
        """Encodes the sequence numbers of the applied commands in ascending order. It usually appends to and trims the
        previous encoding.
        """
        encoded = self._encoded
        numbers = list(self.fresh)
        self.fresh.clear()
        last_encoded = 0
        if encoded:
            (last_encoded,) = _NUMBER.unpack(encoded[-_NUMBER.size :])
        may_have_overflowed = len(numbers) == FRESH_MAX
        continuation = [last_encoded, *numbers]
        if may_have_overflowed or continuation != sorted(continuation):
            numbers = sorted(self.applied)
            encoded.clear()
        encoded += struct.pack(f"<{len(numbers)}Q", *numbers)
        # The numbers that have fallen below `lowest` are at the start.
        obsolete_bytes = len(encoded) - _NUMBER.size * len(self.applied)
        del encoded[:obsolete_bytes]
        return encoded


class DeduplicationTable:
    """The sequence numbers of each member's applied commands, used to skip duplicate proposals."""

    def __init__(self) -> None:
        self._sessions: dict[int, _Session] = {}

    def record_if_new(self, origin: int, incarnation: int, sequence: int, lowest: int) -> bool:
        """Returns whether a command is to be applied, and if so records it as applied."""
        session = self._sessions.get(origin)
        if session is None or incarnation > session.incarnation:
            if incarnation >= INCARNATION_END:
                return False
            session = self._sessions[origin] = _Session(incarnation)
        elif incarnation < session.incarnation:
            return False
        applied = session.applied
        if lowest > session.lowest:
            # Drop the numbers below `lowest`, by iterating over the gap or the set, whichever is smaller.
            if lowest - session.lowest <= len(applied):
                for number in range(session.lowest, lowest):
                    applied.discard(number)
            else:
                applied = session.applied = {number for number in applied if number >= lowest}
            session.lowest = lowest
        if sequence < session.lowest or sequence in applied:
            return False
        applied.add(sequence)
        session.fresh.append(sequence)
        return True

    def is_applied(self, origin: int, incarnation: int, sequence: int) -> bool:
        session = self._sessions.get(origin)
        if session is None:
            return False
        if incarnation != session.incarnation:
            return incarnation < session.incarnation
        return sequence < session.lowest or sequence in session.applied

    def latest_incarnation(self, origin: int) -> int:
        """Returns the highest start number (incarnation) among a member's applied commands, or 0."""
        session = self._sessions.get(origin)
        return 0 if session is None else session.incarnation

    def encode(self) -> bytes:
        """Encodes the table, identically on all replicas."""
        parts: list[bytes | bytearray] = [_TABLE.pack(_MAGIC, len(self._sessions))]
        for origin in sorted(self._sessions):
            session = self._sessions[origin]
            parts.append(_SESSION.pack(origin, session.incarnation, session.lowest, len(session.applied)))
            parts.append(session.encode())
        return b"".join(parts)

    @staticmethod
    def decode(data: bytes) -> "DeduplicationTable":
        """Decodes a table. Raises ValueError for invalid input."""
        table = DeduplicationTable()
        try:
            magic, count = _TABLE.unpack_from(data)
            if magic != _MAGIC or count > SESSIONS_MAX:
                raise ValueError("not a session table")
            at = _TABLE.size
            for _ in range(count):
                origin, incarnation, lowest, applied_count = _SESSION.unpack_from(data, at)
                if applied_count > SEQUENCES_MAX:
                    raise ValueError(f"{applied_count} numbers of one member")
                at += _SESSION.size
                session = table._sessions[origin] = _Session(incarnation)
                session.lowest = lowest
                numbers = struct.unpack_from(f"<{applied_count}Q", data, at)
                session.applied = set(numbers)
                session.fresh = deque(numbers, maxlen=FRESH_MAX)
                at += _NUMBER.size * applied_count
        except struct.error as error:
            raise ValueError("the session table is cut short") from error
        if at != len(data):
            raise ValueError("bytes after the session table")
        return table
