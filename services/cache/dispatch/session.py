"""The state that command handlers access: the client's session and its node."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from cluster.pipeline import Pipeline
from runtime import Clock, Net, Randomness
from services.cache.commands.table import Argv, BlockOnKeys, Command
from services.cache.dispatch.channels import Channels
from services.cache.dispatch.modes import SessionModes
from services.cache.dispatch.statistics import LatencySpikes, SlowLog
from services.cache.dispatch.tracking import InvalidationTracker
from services.cache.keyspace.database import Database, DbKey, Keyspace
from services.cache.protocol.reply import CommandError, PushMessage, Reply
from services.cache.replication.replica_acks import ReplicaAcks
from services.cache.requests.protocol import RedisProtocol, RedisRequest
from services.cache.server.topology import ClusterView, Topology
from services.cache.settings import Settings
from services.cache.users.users import Users


class BufferStats(NamedTuple):
    """A connection's buffer sizes and traffic counters."""

    descriptor: int = -1
    half_bytes: int = 0
    """The number of received bytes that have not yet been parsed into a command."""
    unsent_bytes: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


async def _raise_no_connection(_: bytes) -> None:
    raise ConnectionError("this session has no connection")


class Session:
    """The state of a client connection. Each script has its own session."""

    __slots__ = (
        "address",
        "buffer_stats",
        "close",
        "close_after_reply",
        "cluster",
        "command",
        "commands",
        "database",
        "id",
        "is_no_evict",
        "is_transaction_aborted",
        "is_watched_key_changed",
        "library",
        "library_version",
        "local_address",
        "may_wait",
        "modes",
        "name",
        "node",
        "protocol",
        "push",
        "reply_bytes",
        "request",
        "since_s",
        "stream",
        "used_s",
        "watched",
    )

    def __init__(
        self,
        node: "NodeBase",
        session_id: int,
        address: str = "",
        push: Callable[[PushMessage], None] | None = None,
        modes: SessionModes | None = None,
    ) -> None:
        """Initializes a client session. `push` is a callback that sends an out-of-band message to the client."""
        self.node = node
        self.id = session_id
        self.address = address
        self.local_address = ""
        self.push = push or (lambda _: None)
        self.close: Callable[[], None] = lambda: None
        self.buffer_stats: Callable[[], BufferStats] = BufferStats
        self.stream: Callable[[bytes], Awaitable[None]] = _raise_no_connection
        """Sends a chunk of a blocked command's reply, and returns when the client has read most of it. Raises
        ConnectionError if the client has disconnected."""
        self.reply_bytes = 0
        """The reply bytes produced since the connection last yielded. Fast paths may skip replies below 1 KB."""
        self.commands = 0
        """The number of commands that the client has run, including those in scripts."""
        self.database: Database = node.keyspace.databases[0]
        self.protocol = 2
        self.name = self.library = self.library_version = b""
        self.modes = modes or SessionModes(node.users.initial_user)
        self.since_s = node.clock.monotonic_s()
        self.used_s = self.since_s
        """The monotonic time in seconds of the client's last command."""
        self.command = "NULL"
        self.request: RedisRequest | None = None
        """The description of the running or blocked command, if it began while the request pipeline was active."""
        self.is_no_evict = False
        """Whether the client is exempt from client eviction (CLIENT NO-EVICT)."""
        self.is_transaction_aborted = False
        """Whether a command was rejected after MULTI, so that EXEC aborts."""
        self.watched: list[DbKey] = []
        self.is_watched_key_changed = False
        self.cluster: ClusterView | None = None
        """The client's view of the cluster; None unless it connected to the cluster port."""
        self.may_wait = True
        """Whether commands may block. False within a transaction or script."""
        self.close_after_reply = False

    @property
    def keyspace(self) -> Keyspace:
        return self.node.keyspace

    @property
    def queued_bytes(self) -> int:
        return sum(len(word) for argv in self.modes.queued or () for word in argv)

    @property
    def memory_bytes(self) -> int:
        """The size of the client's input, queued commands and output."""
        buffers = self.buffer_stats()
        return buffers.half_bytes + self.queued_bytes + buffers.unsent_bytes

    @property
    def is_in_cluster_mode(self) -> bool:
        return self.cluster is not None

    def is_key_hidden(self, key: bytes) -> bool:
        """Returns whether this client must not receive keyspace notifications about a key."""
        user = self.modes.user
        return user is not None and user.is_read_denied(key)

    @property
    def lists_all_keys(self) -> bool:
        """Whether SCAN, KEYS and DBSIZE report all keys. On masters other than the primary they report none."""
        view = self.cluster
        if view is None or not view.topology.has_served_delegated_shards:
            return True
        return view.is_reader and not self.node.is_primary

    def reject_in_cluster_mode(self, what: str) -> None:
        """Raises CommandError for a client in cluster mode, which has database 0 only."""
        if self.cluster is not None:
            raise CommandError(f"ERR {what} is not allowed in cluster mode")

    def replicate_command(self, *argv: bytes) -> None:
        """Replicates a command that changes state other than keys."""
        if self.keyspace.effects is not None:
            self.keyspace.effects.append((self.database.number, argv))

    def unwatch_all(self) -> None:
        watchers = self.keyspace.watchers
        for db_key in self.watched:
            others = watchers.get(db_key)
            if others is not None:
                others.discard(self)
                if not others:
                    del watchers[db_key]
        self.watched.clear()
        self.is_watched_key_changed = False


@dataclass(eq=False, slots=True)
class WaitingCommand:
    """A client command that is blocked until a key changes or its timeout expires."""

    session: Session
    words: Argv
    wait: BlockOnKeys
    reply: "asyncio.Future[Reply]"
    places: list[DbKey] = field(default_factory=list)


class CommandExecutor(Protocol):
    """The interface through which command handlers validate, run and pause other commands."""

    monitors: dict[Session, None]

    def validate(self, session: Session, argv: Argv, context: str) -> Command: ...

    def execute(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys": ...

    def set_admission_filter(self, admit: Callable[[Session, Command, Argv], None] | None) -> None: ...

    def is_permitted(self, session: Session, argv: Argv) -> bool | None: ...

    def log_acl_denial(self, session: Session, reason: str, context: str, what: bytes, user: bytes) -> None: ...

    def pause(self, seconds: float, *, pauses_all: bool) -> None: ...

    def resume(self) -> None: ...


class BusyScript(Protocol):
    """The interface of a long-running script, which yields to the event loop and can be killed."""

    def describe(self) -> Mapping[bytes, Reply]: ...

    def kill(self, kind: str) -> None: ...

    def abort(self, reason: bytes = ...) -> None: ...


class CommandForwarder(Protocol):
    """Forwards the commands of this node's cluster clients to the primary. See `replication/forwarder.py`."""

    @property
    def has_remote_subscribers(self) -> bool: ...

    def forward(self, session: Session, argv: Argv) -> BlockOnKeys: ...

    def ensure_pubsub_interest(self, view: ClusterView) -> bool:
        """Returns whether this node receives messages published on other nodes, and requests them if not."""
        ...

    def refresh_slot_map(self, view: ClusterView) -> None:
        """Ensures that the slot map is current before this node redirects a client."""
        ...


class NodeBase(ABC):
    """The state shared by all clients of a process. `services.cache.node` implements command execution."""

    guard: CommandExecutor
    mode = b"standalone"
    """The server mode that HELLO reports outside cluster mode."""

    def __init__(self, clock: Clock, random: Randomness, databases: int, requests: RedisProtocol | None) -> None:
        self.clock = clock
        self.random = random
        self.keyspace = Keyspace(clock, databases)
        self.requests = requests or RedisProtocol(Pipeline(clock))
        self.requests.counts.add_source(self.keyspace.statistics)
        self.settings = Settings()
        self.settings.set_initial("databases", databases)
        self.users = Users()
        self.channels = Channels()
        self.started_s = clock.monotonic_s()
        self.run_id = random.bytes(20).hex()
        self.sessions: dict[int, Session] = {}
        self.waiting: dict[int, WaitingCommand] = {}
        self.tracker = InvalidationTracker(self.sessions)
        self.slow_log = SlowLog()
        self.spikes = LatencySpikes()
        self.net: Net | None = None
        """The network for outgoing connections to other Redis servers."""
        self.topology: Topology | None = None
        """The other nodes; None for a node that runs alone."""
        self.busy_script: BusyScript | None = None
        """The unfinished long-running command, which must end before anything else accesses the keys."""
        self.is_partly_applied = False
        """Whether a replicated transaction or script is only partly applied."""
        self.replica_acks: ReplicaAcks | None = None
        """Tracks replica acknowledgments; None if there are no replicas."""
        self.forwarder: CommandForwarder | None = None
        self.on_shard_miss: Callable[[Collection[int]], None] = lambda shards: None
        """A callback that receives the shards that a client needs but that other nodes serve."""
        self.full_disk_error = ""
        """The error for commands that can store more data, or empty while a majority has free disk space."""

    @property
    @abstractmethod
    def is_primary(self) -> bool:
        """Whether this node executes client writes. Otherwise its keys change only through replication."""

    @abstractmethod
    def refresh_fast_path(self) -> None:
        """Recomputes the fast paths. Must be called when an observer of commands or key events is added or removed."""

    @abstractmethod
    def run_locally(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a client's command on this node, without cluster routing. Raises CommandError."""

    @abstractmethod
    def execute(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a validated command, also within a transaction or script, and updates its statistics."""

    @abstractmethod
    def call(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a validated command, also within a transaction or script, and records its writes for replication."""

    @abstractmethod
    def finish_async_command(self, session: Session, argv: Argv, reply: Reply, took_s: float) -> None:
        """Completes an asynchronous command: updates its statistics and replies to the blocked client."""

    @abstractmethod
    def flush_effects(self) -> None:
        """Serves the clients blocked on changed keys, and submits the pending writes for replication."""

    @abstractmethod
    def unblock(self, session_id: int, error: CommandError | None = None) -> bool:
        """Unblocks a client with its timeout reply or an error. Returns False if the client is not blocked."""

    @abstractmethod
    def retry_paused_commands(self) -> None:
        """Retries, in arrival order, the commands suspended by CLIENT PAUSE or by shards served elsewhere."""

    def reset_session(self, session: Session) -> None:
        """Ends a client's watches, subscriptions, tracking and monitoring."""
        session.unwatch_all()
        self.channels.unsubscribe_all(session)
        if session.modes.tracking is not None:
            self.tracker.disable(session)
            self.refresh_fast_path()
        if session in self.guard.monitors:
            del self.guard.monitors[session]
            self.refresh_fast_path()
