"""A cache node: executes commands serially on its databases.

Each command, transaction or script runs to completion before the next one starts, and sees a constant time. A command
that blocks returns `BlockOnKeys`, and is retried in FIFO order when one of its keys changes.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

import services.cache.commands.all_commands  # noqa: F401
from runtime import Clock, Randomness
from runtime.timers import aligned_delay_s
from services.cache.commands.table import SIMPLE_COMMANDS, Argv, BlockOnKeys, Command, lookup_command
from services.cache.dispatch import cluster_mode
from services.cache.dispatch.blocking import BlockedCommands
from services.cache.dispatch.fast_path import FAST_PATHS, FastPathHandler
from services.cache.dispatch.session import NodeBase, Session, WaitingCommand
from services.cache.dispatch.slow_path import SlowPath, redact_secrets
from services.cache.dispatch.statistics import CommandStats
from services.cache.keyspace.database import Database, DbKey, Effect, KeyspaceListener
from services.cache.keyspace.memory import MemoryLimiter
from services.cache.protocol.reply import CommandError, EncodedReply, MultiReply, OutOfMemory, Reply
from services.cache.requests.protocol import RedisProtocol

TIME_ALL_BELOW_US = 1000
"""The slow log or latency threshold, in microseconds, below which the node times every command."""
EXPIRY_BATCH_MAX = 200
"""The number of keys per database that active expiry deletes before yielding to clients."""
REPLICA_POLL_INTERVAL_S = 0.25
"""The interval at which a replica checks whether it has become the primary, and must delete expired keys."""
IDLE_EXPIRY_INTERVAL_S = 10.0
"""Seconds between active expiry cycles while no key has an expiration time."""
EXPIRY_INTERVAL_S = 0.1
"""Seconds between active expiry cycles. An expired key is hidden but uses memory until it is deleted."""

_log = logging.getLogger(__name__)


class Node(NodeBase):
    """A cache node, which executes client commands on its keyspace."""

    guard: SlowPath

    def __init__(
        self, clock: Clock, random: Randomness, databases: int = 16, requests: RedisProtocol | None = None
    ) -> None:
        """Creates a node. Without `requests`, it has a request pipeline of its own, without interceptors."""
        super().__init__(clock, random, databases, requests)
        self.guard = SlowPath(self)
        self._memory: MemoryLimiter | None = None
        usages = self.keyspace.statistics.usages
        self._direct_commands = {name: (command, usages[command.name]) for name, command in SIMPLE_COMMANDS.items()}
        self._fast_paths = {name: (run, usages[SIMPLE_COMMANDS[name].name]) for name, run in FAST_PATHS.items()}
        self.direct_commands = self._direct_commands
        """Commands that bypass `SlowPath` for a plain client. Empty while every command needs the slow path, or while
        other nodes serve some shards.
        """
        self.fast_paths: Mapping[bytes, tuple[FastPathHandler, CommandStats]] = self._fast_paths
        """Commands with a fast path that bypasses `run` if this node serves their keys."""
        self._slow_us = 0.0
        """The duration in microseconds at or above which a command is recorded in the slow log or latency monitor."""
        self._blocked = BlockedCommands(self.keyspace.blocked_keys)
        self._expiry: asyncio.TimerHandle | None = None
        """The timer of the next active expiry cycle, or None while the node is stopped."""
        self._is_expiry_idle = False
        """Whether active expiry uses its idle interval, because there is no expiration time and no memory limit."""
        self.journal: Callable[[list[Effect]], None] | None = None
        """The callback that receives the writes to replicate, or None if they are not recorded."""
        self.on_partial_failure: Callable[[], None] = lambda: None
        """Called when a command fails midway, leaving changes that will not be replicated."""
        self.is_replicated = False
        """Whether replication is enabled. If so, the node is a replica whenever `journal` is None."""
        self._last_id = 0
        for name, listener in (
            ("requirepass", self._apply_requirepass),
            ("notify-keyspace-events", self.refresh_fast_path),
            ("slowlog-log-slower-than", self.refresh_fast_path),
            ("latency-monitor-threshold", self.refresh_fast_path),
            ("maxmemory", self._apply_maxmemory),
            ("maxmemory-policy", self._apply_maxmemory),
            ("maxmemory-samples", self._apply_maxmemory),
            ("slowlog-max-len", lambda: self.slow_log.trim(self.settings.get_int("slowlog-max-len"))),
            (
                "tracking-table-max-keys",
                lambda: self.tracker.evict_oldest_keys(self.settings.get_int("tracking-table-max-keys")),
            ),
        ):
            self.settings.listeners[name] = listener
        self.requests.pipeline.activity_observers.append(self.refresh_fast_path)
        self.refresh_fast_path()

    @property
    def is_primary(self) -> bool:
        return self.journal is not None or not self.is_replicated

    def next_client_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def _apply_requirepass(self) -> None:
        password = self.settings.get_text("requirepass")
        self.users.set_user(b"default", [b"resetpass", b">" + password if password else b"nopass"])

    def _apply_maxmemory(self) -> None:
        maximum = self.settings.get_int("maxmemory")
        keyspace = self.keyspace
        memory = self._memory
        policy = self.settings.get_text("maxmemory-policy")
        samples = self.settings.get_int("maxmemory-samples")
        if memory is None or memory.policy != policy or not maximum:
            memory = MemoryLimiter(keyspace, policy, self.random) if maximum else None
            self._memory = keyspace.memory = memory
        if memory is not None:
            memory.maximum = maximum
            memory.samples = samples
        keyspace.on_access = memory.on_access if memory is not None else None
        self._resume_active_expiry()

    # ---- running

    def set_full_disk_reason(self, reason: str) -> None:
        """Rejects the commands that can store more data, or accepts them again if `reason` is empty."""
        self.full_disk_error = f"MISCONF {reason}" if reason else ""
        self.refresh_fast_path()

    def refresh_fast_path(self) -> None:
        listeners: list[KeyspaceListener] = [self.tracker.on_key_changed] if self.tracker.clients else []
        events = self.settings.get_text("notify-keyspace-events").decode()
        published = self.channels.keyspace_event_listener(events)
        self.keyspace.missed_keys = [] if "m" in events and published is not None else None
        if published is not None:
            listeners.append(published)
        if not listeners:
            self.keyspace.listener = None
        elif len(listeners) == 1:
            self.keyspace.listener = listeners[0]
        else:
            self.keyspace.listener = _chain_listeners(*listeners)
        slow_log_us = self.settings.get_int("slowlog-log-slower-than")
        latency_monitor_us = self.settings.get_int("latency-monitor-threshold") * 1000
        self._slow_us = float("inf")
        if slow_log_us >= 0:
            self._slow_us = slow_log_us
        if latency_monitor_us:
            self._slow_us = min(self._slow_us, latency_monitor_us)
        needs_slow_path = self.guard.is_forced or self._slow_us < TIME_ALL_BELOW_US or "m" in events
        needs_slow_path = needs_slow_path or bool(self.full_disk_error)
        self.direct_commands = (
            {} if needs_slow_path or self.keyspace.served_shards is not None else self._direct_commands
        )
        self.fast_paths = {} if needs_slow_path else self._fast_paths

    def run(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a client's command, and serves the clients that it unblocks. Raises CommandError."""
        if session.cluster is None:
            return self.run_locally(session, argv)
        return cluster_mode.run_in_cluster_mode(self, session, argv)

    def admits(self, session: Session, argv: Argv) -> bool:
        """Returns whether `run_locally` would execute or queue a command instead of rejecting it."""
        return self.guard.admits(session, argv)

    def run_locally(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        direct_command = self.direct_commands.get(argv[0])
        if direct_command is None:
            return self.guard.run(session, argv)
        if not session.modes.is_plain:
            user = session.modes.restricted_user
            if user is None:
                return self.guard.run(session, argv)
            check_keys = user.key_checks.get(argv[0])
            is_allowed = check_keys(argv) if check_keys else argv[0] in user.unchecked_commands
            if not is_allowed:
                return self.guard.run(session, argv)
        command, usage = direct_command
        if not command.words_min <= len(argv) <= command.words_max:
            return self.guard.run(session, argv)
        session.command = command.name
        reply = self._execute_timed(session, command, usage, argv)
        keyspace = self.keyspace
        if keyspace.ready or keyspace.effects:
            self.flush_effects()
        return reply

    def execute(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        reply = self._execute_timed(session, command, self.keyspace.statistics.usages[command.name], argv)
        missed = self.keyspace.missed_keys
        listener = self.keyspace.listener
        if missed and listener is not None:
            self.keyspace.missed_keys = []
            if "readonly" in command.flags:
                for database, key in missed:
                    listener(database, key, "m", "keymiss")
        return reply

    def _execute_timed(
        self, session: Session, command: Command, usage: CommandStats, argv: Argv
    ) -> "Reply | BlockOnKeys":
        """Runs a command and updates its statistics. Times only a sample of fast commands, to save clock reads."""
        try:
            skips_timing = usage.calls & command.untimed and self.direct_commands
            if skips_timing:
                reply = self.call(session, command, argv) if command.has_effects else command.run(session, argv)
                usage.calls += 1
                return reply
            began_s = self.clock.monotonic_s()
            reply = self.call(session, command, argv)
        except OutOfMemory:
            usage.rejected += 1
            raise
        except CommandError:
            usage.calls += 1
            usage.failed += 1
            raise
        if type(reply) is BlockOnKeys:
            return reply
        usage.calls += 1
        took_us = (self.clock.monotonic_s() - began_s) * 1e6
        usage.record_duration(took_us)
        if took_us >= self._slow_us:
            self._record_slow_command(session, command, argv, took_us)
        return reply

    def _record_slow_command(self, session: Session, command: Command, argv: Argv, took_us: float) -> None:
        now_s = self.keyspace.now_s
        settings = self.settings
        if 0 <= settings.get_int("slowlog-log-slower-than") <= took_us and "skip_slowlog" not in command.flags:
            self.slow_log.add(now_s, took_us, redact_secrets(command, argv), session.address, session.name)
            self.slow_log.trim(settings.get_int("slowlog-max-len"))
        self._record_latency_spike("fast-command" if "fast" in command.flags else "command", took_us / 1000)

    def _record_latency_spike(self, event: str, took_ms: float) -> None:
        if 0 < self.settings.get_int("latency-monitor-threshold") <= took_ms:
            self.spikes.add(event, self.keyspace.now_s, int(took_ms))

    def finish_async_command(self, session: Session, argv: Argv, reply: Reply, took_s: float) -> None:
        command = lookup_command(argv)
        took_us = took_s * 1e6
        waiting = self.waiting.get(session.id)
        assert command is not None
        usage = self.keyspace.statistics.usages[command.name]
        usage.calls += 1
        if isinstance(reply, CommandError):
            usage.failed += 1
        usage.record_duration(took_us)
        if took_us >= self._slow_us:
            self._record_slow_command(session, command, argv, took_us)
        self.keyspace.update_time()
        self.flush_effects()
        if waiting is not None and not waiting.reply.done():
            self._unblock_with_reply(waiting, reply)

    def start(self) -> None:
        """Starts active expiry: the periodic background removal of expired keys."""
        if self._expiry is None:
            self.keyspace.on_first_deadline = self._resume_active_expiry
            self.run_active_expiry()

    def _resume_active_expiry(self) -> None:
        if self._is_expiry_idle and self._expiry is not None:
            self._is_expiry_idle = False
            self._expiry.cancel()
            self._expiry = asyncio.get_running_loop().call_later(EXPIRY_INTERVAL_S, self.run_active_expiry)

    def run_active_expiry(self) -> None:
        """Deletes a batch of expired keys, and reschedules itself: immediately if more have expired.

        Without expiration times and a memory limit, it pauses until `_resume_active_expiry`.
        """
        self._is_expiry_idle = self._memory is None and not self.keyspace.has_deadlines
        if self._is_expiry_idle:
            self._expiry = asyncio.get_running_loop().call_later(
                aligned_delay_s(IDLE_EXPIRY_INTERVAL_S), self.run_active_expiry
            )
            return
        has_more = self._expire_batch()
        interval_s = EXPIRY_INTERVAL_S if self.is_primary else REPLICA_POLL_INTERVAL_S
        delay_s = 0 if has_more else aligned_delay_s(interval_s)
        self._expiry = asyncio.get_running_loop().call_later(delay_s, self.run_active_expiry)

    async def expire_all_due(self) -> None:
        """Deletes all expired keys and hash fields now."""
        while self._expire_batch():  # noqa: ASYNC110 - it lets clients run between two batches
            await asyncio.sleep(0)

    def _expire_batch(self) -> bool:
        """Deletes a batch of expired keys, and evicts keys if the memory is full. Returns whether more may be due."""
        if not self.is_primary or self.keyspace.is_expiry_paused or self.busy_script is not None:
            return False
        self.keyspace.update_time()
        began_s = self.clock.monotonic_s()
        has_more = self.keyspace.expire_due(EXPIRY_BATCH_MAX)
        self._record_latency_spike("expire-cycle", (self.clock.monotonic_s() - began_s) * 1000)
        if self._memory is not None:
            has_more |= self._memory.evict_if_full()
        self.flush_effects()
        return has_more

    def stop(self) -> None:
        """Stops the background deletion of expired keys (active expiry)."""
        if self._expiry is not None:
            self._expiry.cancel()
            self._expiry = None

    def flush_effects(self) -> None:
        if self.busy_script is not None:
            return
        keyspace = self.keyspace
        if keyspace.ready:
            self._serve_blocked_clients()
        if keyspace.effects and self.journal is not None:
            effects, keyspace.effects = keyspace.effects, []
            self.journal(effects)

    def call(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        keyspace = self.keyspace
        if not command.has_effects:
            reply = command.run(session, argv)
        else:
            changes = keyspace.changes
            hits = keyspace.hits
            misses = keyspace.misses
            number = session.database.number
            if keyspace.served_shards is not None:
                for key in command.keys_of(argv):
                    if not keyspace.is_key_writable(session.database, key):
                        raise CommandError("TRYAGAIN a key has moved to another node")
            if keyspace.views:
                keyspace.save_before_write(command.keys_of(argv))
            if keyspace.rewrites:
                keyspace.rewrites.clear()
            try:
                if self._memory is None:
                    reply = command.run(session, argv)
                else:
                    reply = self._run_with_memory_accounting(self._memory, session, command, argv)
            except CommandError:
                raise
            except Exception:
                self.on_partial_failure()
                raise
            # Only read-only commands count hits and misses.
            keyspace.hits = hits
            keyspace.misses = misses
            if keyspace.changes != changes:
                keyspace.statistics.writes += 1
                if keyspace.effects is not None:
                    replicated = keyspace.rewrites or (argv,)
                    keyspace.effects += [(number, effect_argv) for effect_argv in replicated]
        if type(reply) is BlockOnKeys and not session.may_wait:
            return reply.otherwise
        return reply

    def _run_with_memory_accounting(
        self, memory: MemoryLimiter, session: Session, command: Command, argv: Argv
    ) -> "Reply | BlockOnKeys":
        """Runs a write command with memory accounting. The primary evicts keys first if necessary."""
        if session.may_wait and memory.is_full and self.is_primary:  # Scripts and transactions check before they start.
            memory.evict_if_full()
            if memory.is_exhausted and "denyoom" in command.flags:
                raise OutOfMemory
        if memory.is_measuring:
            return command.run(session, argv)  # The enclosing script or transaction measures its keys.
        changes = self.keyspace.changes
        keys = command.keys_of(argv)
        before = memory.size_of_keys(keys)
        memory.is_measuring = True
        try:
            return command.run(session, argv)
        finally:
            memory.is_measuring = False
            if keys:
                memory.used += memory.size_of_keys(keys) - before
            elif changes != self.keyspace.changes:
                memory.recompute_memory_usage()

    def set_journal(self, journal: Callable[[list[Effect]], None] | None) -> None:
        """Sets the callback that receives the writes to replicate, in one call per command, transaction or script
        together with the commands that it unblocks.
        """
        self.journal = journal
        self.keyspace.effects = None if journal is None else []

    def remove_session(self, session: Session) -> None:
        self.sessions.pop(session.id, None)
        self.reset_session(session)

    # ---- Blocking

    def block(
        self, session: Session, argv: Argv, wait: BlockOnKeys, reply: "asyncio.Future[Reply] | None" = None
    ) -> "asyncio.Future[Reply]":
        """Blocks a command and returns a future for its reply. Canceling the future abandons the command."""
        loop = asyncio.get_running_loop()
        if reply is not None and wait.reply is not None:  # A paused command now waits for a future of its own.
            _chain_futures(wait.reply, reply)
        reply = reply or wait.reply or loop.create_future()
        waiting = WaitingCommand(session, wait.again or argv, wait, reply)
        waiting.places += [(session.database.number, key) for key in dict.fromkeys(wait.keys)]
        self._blocked.add(waiting)
        self.waiting[session.id] = waiting
        timer = loop.call_later(wait.timeout_s, self.unblock, session.id) if wait.timeout_s else None

        def on_done(_: object) -> None:
            if timer is not None:
                timer.cancel()
            self._remove_blocked_command(waiting)
            if wait.reply is not None and not reply.cancelled() and reply.exception() is None:
                # `calls` omits such a command. The primary counts a forwarded one.
                is_forwarded = session.cluster is not None and isinstance(reply.result(), EncodedReply)
                usage = self.keyspace.statistics.usages[session.command]
                if not is_forwarded:
                    usage.request_offset += 1

        reply.add_done_callback(on_done)
        return reply

    def unblock(self, session_id: int, error: CommandError | None = None) -> bool:
        waiting = self.waiting.get(session_id)
        if waiting is None or waiting.reply.done() or waiting.wait.is_paused:
            return False
        usage = self.keyspace.statistics.usages[waiting.session.command]
        usage.calls += 1
        if error is not None or waiting.wait.reply is not None:
            usage.request_offset -= 1  # The reply is counted when it is delivered.
        self._unblock_with_reply(waiting, waiting.wait.otherwise if error is None else error)
        return True

    def retry_paused_commands(self) -> None:
        self.keyspace.update_time()
        retries = [
            waiting
            for waiting in self.waiting.values()
            if waiting.wait.is_paused or not self._serves_all_keys(waiting.places)
        ]
        for waiting in retries:
            if waiting.reply.done():
                continue  # Its client has just disconnected.
            self._remove_blocked_command(waiting)
            try:
                reply = self.run(waiting.session, waiting.words)
            except CommandError as error:
                self._unblock_with_reply(waiting, error)
                continue
            if isinstance(reply, BlockOnKeys):
                self.block(waiting.session, waiting.words, reply, waiting.reply)
            else:
                self._unblock_with_reply(waiting, reply)

    def _serves_all_keys(self, places: Sequence[DbKey]) -> bool:
        keyspace = self.keyspace
        return keyspace.served_shards is None or all(
            keyspace.is_key_writable(keyspace.databases[number], key) for number, key in places
        )

    def _serve_blocked_clients(self) -> None:
        """Retries the commands blocked on changed keys, including keys that the retries change."""
        ready = self.keyspace.ready
        tracker = self.tracker
        current_client = tracker.current_client
        while ready:
            db_key = next(iter(ready))
            del ready[db_key]
            if not self.guard.are_pops_suspended:
                for waiting, reply in self._blocked.retry_for_key(db_key, self._retry):
                    self._unblock_with_reply(waiting, reply)
        tracker.current_client = current_client
        tracker.waiter = None

    def _retry(self, waiting: WaitingCommand) -> "Reply | BlockOnKeys":
        self.tracker.current_client = self.tracker.waiter = waiting.session
        command = self.guard.validate(waiting.session, waiting.words, "toplevel")
        return self.execute(waiting.session, command, waiting.words)

    def _unblock_with_reply(self, waiting: WaitingCommand, reply: Reply) -> None:
        self._remove_blocked_command(waiting)
        if waiting.wait.is_silent:
            if isinstance(reply, CommandError):
                self.requests.report_error(waiting.session, waiting.words, str(reply))
            reply = MultiReply()
        if isinstance(reply, CommandError):
            waiting.reply.set_exception(reply)
        else:
            waiting.reply.set_result(reply)

    def _remove_blocked_command(self, waiting: WaitingCommand) -> None:
        self._blocked.remove(waiting)
        if self.waiting.get(waiting.session.id) is waiting:
            del self.waiting[waiting.session.id]


def _chain_futures(source: "asyncio.Future[Reply]", target: "asyncio.Future[Reply]") -> None:
    """Copies the result of `source` to `target`, and cancels `source` if `target` finishes first."""

    def copy_result(_: object) -> None:
        if source.cancelled():
            target.cancel()
            return
        error = source.exception()
        if target.done():
            return
        if error is not None:
            target.set_exception(error)
        else:
            target.set_result(source.result())

    source.add_done_callback(copy_result)
    target.add_done_callback(lambda _: source.cancel())


def _chain_listeners(one: KeyspaceListener, other: KeyspaceListener) -> KeyspaceListener:
    def notify_both(database: Database, key: bytes, kind: str, event: str) -> None:
        one(database, key, kind, event)
        other(database, key, kind, event)

    return notify_both
