"""What a host can be told."""

from dataclasses import dataclass, field

from cluster.raft.core import Safeguards


@dataclass(frozen=True, slots=True)
class HostOptions:
    """Settings of a host and of every group on it. Raises ValueError, naming the field, when one makes no sense."""

    tick_s: float | None = 0.1
    """Length of a tick, in seconds. None: ticks come only from `RaftHost.tick`, for tests."""
    heartbeat_ticks: int = 2
    """Ticks between a leader's heartbeats."""
    election_ticks: int = 8
    """Ticks without a leader before a member stands for election; the real number is drawn from [n, 2n)."""
    leader_reads_alone: bool = False
    """`RaftConfig` says what it means."""
    ticks_per_turn_max: int = 2
    """Ticks that one turn may make up for. After a stall of the event loop the messages that waited in the sockets
    are heard before the clock runs on, so a healthy leader is not deposed by its own late tick."""
    busy_s_max: float = 0.0
    """For so long a member whose event loop is held up by work repeats its last heartbeats, so that the others do not
    take it for dead. Everybody waits for it meanwhile."""
    counts_unsynced: bool | None = None
    """Whether entries count once they are written to the log, and are synced within a second: a loss of power may take
    the newest ones, the death of a process none. `startup` and `cluster.raft.core.recovery` say how that is safe.
    None: they never did in this log, and nobody has to look."""
    inbox_bytes_max: int = 64 << 20
    """Data of messages that wait for the next turn; more is dropped, which Raft tolerates."""
    hold_back_s: float = 0.005
    """How long a leader may keep entries, and that they are committed, from members that it does not need for a quorum
    and whose callers do not wait; see driver.held_messages. So much longer may a write take in which a member that is
    needed has just failed. 0: everything is sent at once."""
    rest_s_max: float = 0.01
    """How long the loop may rest between two turns while very much is under way; see driver.turns."""
    snapshot_log_bytes: int = 64 << 20
    """A snapshot is taken when this much log was applied since the last one."""
    snapshot_entries: int = 25_000
    """A snapshot is also taken after so many entries, however small."""
    snapshot_apply_s: float = 0.5
    """A snapshot is also taken when the entries since the last one took so many seconds to apply: a start takes about
    twice as long for them."""
    snapshot_size_factor: float = 2.0
    """A snapshot that is written whole waits for this many times its size in log: writing it again costs that much."""
    trailing_entries: int = 5_000
    """Entries kept behind a snapshot, so that a member that was away shortly needs none."""
    trailing_bytes: int = 32 << 20
    """The entries kept behind a snapshot hold no more data than this: each start reads them."""
    urgent_log_bytes: int = 256 << 20
    """A snapshot is taken once so much was applied, or half of `log_bytes_max`, whatever speaks for waiting."""
    log_bytes_max: int = 512 << 20
    """Log of one group that is kept in memory: where snapshots do not keep up, new entries are refused. Must be more
    than twice what a leader may take before it is applied, and what stays behind a snapshot."""
    readies_per_turn_max: int = 8
    """Readys taken from one group in one turn; what remains waits for the next turn."""
    entries_bytes_per_message_max: int = 1 << 20
    """Data in one APPEND."""
    inflight_bytes_max: int = 32 << 20
    """Unacknowledged data on its way to one member."""
    uncommitted_bytes_max: int = 128 << 20
    """Data that a leader took and that is not applied yet."""
    pin_bytes_max: int = 16 << 20
    """A group that has applied nothing for long holds back the log's old segments. Once the log is this long, what the
    group needs is written anew at the log's end."""
    wal_segment_bytes: int = 8 << 20
    """Size at which the log goes on in a new file. Only whole files are ever dropped, and a start reads what is there:
    a few microseconds for each entry."""
    wal_pending_bytes_max: int = 1 << 30
    """What may wait for the disk, of all groups together. The groups' own limits should keep it far below; a disk so
    slow that it is reached ends the host."""
    safeguards: Safeguards = field(default_factory=Safeguards)
    """Safeguards that the simulator can take away."""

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
            # Otherwise a full log might hold nothing yet that a snapshot could take the place of.
            raise ValueError(f"log_bytes_max is too small for the other limits: {self.log_bytes_max}")
        for name in ("hold_back_s", "rest_s_max"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} must not be negative, not {getattr(self, name)}")
        if self.readies_per_turn_max < 1:
            raise ValueError(f"readies_per_turn_max must be at least 1, not {self.readies_per_turn_max}")
        if self.trailing_entries < 0:
            raise ValueError(f"trailing_entries must not be negative, not {self.trailing_entries}")
