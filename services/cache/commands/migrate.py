"""MIGRATE: transfers keys to any Redis-compatible server.

Keys are deleted only after the target has stored them. Other clients are not blocked, and keys that they modify during
the transfer are sent again.
"""

import asyncio
from typing import cast
from weakref import WeakKeyDictionary

from services.cache.commands.table import COMMANDS, Argv, BlockOnKeys, command
from services.cache.commands.transactions import watch
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.client import Client, NoReply
from services.cache.protocol.reply import SYNTAX, CommandError, Reply
from services.cache.rdb.values import encode_dump

DEFAULT_TIMEOUT_MS = 1000
KEPT_S = 10.0
"""The idle timeout in seconds of a cached MIGRATE connection."""
ATTEMPTS_MAX = 10
POLL_INTERVAL_S = 0.01
AUTH_OPTION_ARITY = {b"AUTH": 1, b"AUTH2": 2}


class MigrateConnectionCache:
    """The cached connections to the target servers of MIGRATE."""

    def __init__(self) -> None:
        self.idle: dict[tuple[str, int], tuple[Client, asyncio.TimerHandle]] = {}
        self.tasks: set[asyncio.Task[None]] = set()

    async def acquire(self, node: NodeBase, address: tuple[str, int]) -> Client:
        """Returns a cached or new connection. Raises OSError."""
        cached = self.idle.pop(address, None)
        if cached is not None:
            idle_client, close_timer = cached
            close_timer.cancel()
            if not idle_client.is_lost:
                return idle_client
        assert node.net is not None
        _, client = await node.net.connect(Client, *address)
        assert isinstance(client, Client)
        return client

    def release(self, address: tuple[str, int], client: Client) -> None:
        """Keeps an idle MIGRATE connection for reuse, and closes it if it stays unused for KEPT_S seconds."""
        self._close(address)
        self.idle[address] = client, asyncio.get_running_loop().call_later(KEPT_S, self._close, address)

    def _close(self, address: tuple[str, int]) -> None:
        if address in self.idle:
            client, timer = self.idle.pop(address)
            timer.cancel()
            client.close()


_connections: "WeakKeyDictionary[NodeBase, MigrateConnectionCache]" = WeakKeyDictionary()


def cached_connection_count(node: NodeBase) -> int:
    """Returns the number of idle MIGRATE connections that the node has cached."""
    return len(_connections[node].idle) if node in _connections else 0


def _extract_migrate_keys(argv: Argv) -> list[bytes]:
    """Returns the key argument or, if that is empty, the keys after the KEYS option."""
    position = 6
    while position < len(argv) and not argv[3]:
        option = argv[position].upper()
        if option == b"KEYS":
            return list(argv[position + 1 :])
        position += 1 + AUTH_OPTION_ARITY.get(option, 0)
    return [argv[3]]


@command("MIGRATE", -6, "write movablekeys", "generic", keys=(3, 3, 1), find_keys=_extract_migrate_keys)
def migrate(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Moves keys to another server, or copies them with COPY."""
    options = set[bytes]()
    setup_commands = list[Argv]()
    rest = list(argv[:5:-1])  # The options, reversed so that `pop` returns them in order.
    while rest:
        option = rest.pop().upper()
        if option in {b"COPY", b"REPLACE"}:
            options.add(option)
        elif option in AUTH_OPTION_ARITY and len(rest) >= AUTH_OPTION_ARITY[option]:
            credentials = [rest.pop() for _ in range(AUTH_OPTION_ARITY[option])]
            setup_commands = [[b"AUTH", *credentials]]
        elif option != b"KEYS":
            raise CommandError(SYNTAX)
        elif argv[3]:
            raise CommandError("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string")
        else:
            rest.clear()
    timeout_ms = parse_integer(argv[5])
    database_index = parse_integer(argv[4])
    keys = [key for key in dict.fromkeys(_extract_migrate_keys(argv)) if session.database.lookup(key) is not None]
    if not keys:
        return "NOKEY"
    if session.node.net is None or not session.may_wait:
        raise CommandError("ERR MIGRATE is not allowed in transactions and scripts")
    address = argv[1].decode("utf-8", "surrogateescape"), parse_integer(argv[2])
    setup_commands.append([b"SELECT", b"%d" % database_index])
    timeout_s = (timeout_ms if timeout_ms > 0 else DEFAULT_TIMEOUT_MS) / 1000
    connections = _connections.setdefault(session.node, MigrateConnectionCache())

    async def run_transfer() -> None:
        node = session.node
        began_s = node.clock.monotonic_s()
        reply = cast("Reply", "OK")
        try:
            async with asyncio.timeout(timeout_s):
                client = await connections.acquire(node, address)
            await _transfer_keys(session, client, setup_commands, keys, options, timeout_s)
            connections.release(address, client)
        except (OSError, TimeoutError):
            reply = CommandError("IOERR error or timeout writing to target instance")
        except NoReply:
            reply = CommandError("IOERR error or timeout reading to target instance")
        except CommandError as error:
            reply = error
        node.finish_async_command(session, argv, reply, node.clock.monotonic_s() - began_s)

    task = asyncio.get_running_loop().create_task(run_transfer())
    connections.tasks.add(task)
    task.add_done_callback(connections.tasks.discard)
    return BlockOnKeys((), 0)


async def _transfer_keys(
    session: Session,
    client: Client,
    setup_commands: list[Argv],
    keys: list[bytes],
    options: set[bytes],
    timeout_s: float,
) -> None:
    """Sends keys to the target server. Raises NoReply, or CommandError if the target replies with an error."""
    node = session.node
    database = session.database
    watcher = Session(session.node, 0)
    watcher.database = database
    restore_options = [b"REPLACE"] if b"REPLACE" in options else []
    for _ in range(ATTEMPTS_MAX):
        session.keyspace.update_time()
        watch(watcher, [b"WATCH", *keys])
        restore_commands = []
        for key in keys:
            value = database.peek(key)
            deadline_ms = database.deadlines.get(key)
            if value is not None:
                ttl_ms = 0 if deadline_ms is None else max(int(deadline_ms) - session.keyspace.now_ms, 1)
                restore_commands.append([b"RESTORE", key, b"%d" % ttl_ms, encode_dump(value), *restore_options])
        try:
            replies = await client.execute_all(*setup_commands, *restore_commands, within_s=timeout_s)
            while node.busy_script is not None:  # noqa: ASYNC110  # Slow scripts are rare.
                await asyncio.sleep(POLL_INTERVAL_S)
            is_changed = watcher.is_watched_key_changed
        finally:
            watcher.unwatch_all()
        restore_replies = replies[len(setup_commands) :]
        stored_keys = [
            key for (_, key, *_), reply in zip(restore_commands, restore_replies, strict=True) if reply == b"OK"
        ]
        may_delete = b"COPY" not in options and not is_changed
        if may_delete and stored_keys and node.is_primary:
            node.call(session, COMMANDS[b"DEL"], [b"DEL", *stored_keys])
        for target_reply in replies:
            if isinstance(target_reply, Exception):
                client.close()
                raise CommandError(f"ERR Target instance replied with error: {target_reply}")
        if b"COPY" in options or not is_changed:
            return
        restore_options = [b"REPLACE"]
    raise CommandError("IOERR the keys change faster than they can be sent")
