"""The options of a Raft host."""

from dataclasses import dataclass, field

from cluster.raft.core import Safeguards


@dataclass(frozen=True, slots=True)
class HostOptions:
    """The settings of a Raft host and its groups. Raises ValueError, naming the field, for an invalid value."""

    tick_s: float | None = 0.1
    """Length of a tick, in seconds. None: ticks come only from `RaftHost.tick`, for tests."""
    heartbeat_ticks: int = 2
    """Ticks between a leader's heartbeats."""
    election_ticks: int = 8
    """Ticks without a leader before a member campaigns. The actual timeout is random in [n, 2n)."""
    leader_reads_alone: bool = False
    """Whether the leader serves reads under its lease, without confirming its leadership with a quorum."""
    ticks_per_turn_max: int = 2
    """Maximum number of missed ticks processed in one iteration. After an event-loop stall, queued messages are then
    handled before the clock catches up, so a healthy leader is not deposed by its own late ticks.
    """
    busy_s_max: float = 0.0
    """Maximum seconds for which a member with a blocked event loop repeats its last heartbeats, so that it is not
    considered dead. The Raft group waits for the member meanwhile.
    """
    counts_unsynced: bool | None = None
    """Whether Raft entries are acknowledged before they are synced, which follows within a second. A power loss may
    then drop the newest entries (handled in `startup` and `cluster.raft.core.recovery`); a process crash drops none.
    None means that the log never used this mode, so startup skips the power-loss check.
    """
    snapshot_reserve_bytes: int = 0
    """The disk space that a received snapshot must leave free for the log."""
    has_added_members: bool = False
    """Whether members have been added to the Raft groups. A member without data then recovers instead of running the
    join protocol, which asks only the initial members.
    """
    inbox_bytes_max: int = 64 << 20
    """Maximum total bytes of messages queued for the next driver iteration. Further messages are dropped."""
    hold_back_s: float = 0.005
    """Maximum delay of entries and commit updates to members that are not needed for the quorum and have no waiting
    callers; see core.thrifty. A write can take this much longer just after a needed member fails. 0 sends
    everything immediately.
    """
    rest_s_max: float = 0.01
    """The maximum pause in seconds between iterations of the Raft host loop under heavy load."""
    snapshot_log_bytes: int = 64 << 20
    """The number of log bytes applied since the last snapshot at which a new snapshot is taken."""
    snapshot_entries: int = 25_000
    """The number of applied entries since the last snapshot that triggers a new one, whatever their size."""
    snapshot_apply_s: float = 0.5
    """The seconds spent applying entries since the last snapshot that trigger a new one. Replaying those entries at
    startup takes about twice as long.
    """
    snapshot_size_factor: float = 2.0
    """The multiple of a full snapshot's size by which the log must grow before the next snapshot is taken."""
    trailing_entries: int = 5_000
    """The number of log entries kept behind a snapshot, so that a lagging member can catch up from the log."""
    trailing_bytes: int = 32 << 20
    """Maximum bytes of log entries kept behind a snapshot for lagging members. They are read at every start."""
    urgent_log_bytes: int = 256 << 20
    """The applied log bytes since the last snapshot that force a new one; at most half of `log_bytes_max`."""
    log_bytes_max: int = 512 << 20
    """Maximum in-memory log of one group. If snapshots fall behind, new entries are rejected. Must exceed twice the sum
    of `uncommitted_bytes_max` and `trailing_bytes`.
    """
    readies_per_turn_max: int = 8
    """Maximum Ready batches processed per Raft group in one driver iteration. The rest wait for the next."""
    entries_bytes_per_message_max: int = 1 << 20
    """The maximum bytes of log entry data in one APPEND message."""
    inflight_bytes_max: int = 32 << 20
    """The maximum bytes of unacknowledged log entries in flight to one member."""
    uncommitted_bytes_max: int = 128 << 20
    """Maximum bytes of proposals that a leader has accepted but not yet applied."""
    pin_bytes_max: int = 16 << 20
    """The log size in bytes at which the live records of an idle group are rewritten at the end of the log, so that the
    group stops pinning old segments.
    """
    wal_segment_bytes: int = 8 << 20
    """Size at which the log starts a new segment. Only entire segments are dropped, and startup reads all remaining
    ones, at a few microseconds per entry.
    """
    wal_pending_bytes_max: int = 1 << 30
    """The maximum bytes waiting to be written to the WAL, across all Raft groups. The per-group limits should keep the
    backlog far lower; reaching this limit stops the host.
    """
    safeguards: Safeguards = field(default_factory=Safeguards)
    """The Raft safety rules that are enabled. Only the simulator disables any."""

    def __post_init__(self) -> None:
        if self.tick_s is not None and self.tick_s <= 0:
            raise ValueError(f"tick_s must be positive, not {self.tick_s}")
        for name in (
            "ticks_per_turn_max",
            "inbox_bytes_max",
            "snapshot_log_bytes",
            "snapshot_entries",
            "wal_segment_bytes",
        ):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, not {getattr(self, name)}")
        if self.log_bytes_max <= 2 * (self.uncommitted_bytes_max + self.trailing_bytes):
            # Otherwise a full log might contain no entries that a snapshot could replace.
            raise ValueError(f"log_bytes_max is too small for the other limits: {self.log_bytes_max}")
        for name in ("hold_back_s", "rest_s_max"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} must not be negative, not {getattr(self, name)}")
        if self.readies_per_turn_max < 1:
            raise ValueError(f"readies_per_turn_max must be at least 1, not {self.readies_per_turn_max}")
        if self.trailing_entries < 0:
            raise ValueError(f"trailing_entries must not be negative, not {self.trailing_entries}")
