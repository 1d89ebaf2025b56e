"""SYNC and REPLCONF, as far as `redis-cli --rdb` needs them: the cache sends an RDB file, but no replication stream.

The file is a point-in-time view of all keys. It is encoded chunk by chunk as the client reads it, so other clients are
served meanwhile, and only keys that change before they are sent are copied.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from services.cache.commands.functions import library_sources
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.dispatch.session import NodeBase, Session
from services.cache.keyspace import buckets
from services.cache.keyspace.database import Database
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.protocol.reply import SYNTAX, CommandError, EncodedReply, MultiReply, Reply
from services.cache.rdb.crc64 import crc64
from services.cache.rdb.files import END_OF_FILE, encode_header, encode_key_prefix, encode_library, encode_select_db
from services.cache.rdb.values import VERSION_7_0, VERSION_7_4, encode_value_parts
from services.cache.values.hash import ExpiringHash

CHUNK_BYTES = 64 << 10
"""Bytes that are encoded between two iterations of the event loop."""
WRITE_BYTES_MAX = 1 << 20
STALLED_S_MAX = 60.0
"""Seconds without client reads after which an export is aborted, because an export delays active expiry."""
POLL_INTERVAL_S = 0.01

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _ExportState:
    """The state of a node's RDB exports."""

    options: dict[int, dict[bytes, bytes]] = field(default_factory=dict)
    """The REPLCONF options that each client has set for its next SYNC, by client ID."""
    task: "asyncio.Task[None] | None" = None
    """The task of the current or last export. A node runs one export at a time."""


_exports: "WeakKeyDictionary[NodeBase, _ExportState]" = WeakKeyDictionary()


@command("REPLCONF", -1, "admin noscript loading stale allow_busy", "server")
def configure_sync(session: Session, argv: Argv) -> Reply:
    """Sets options for the next SYNC of this connection."""
    if len(argv) % 2 == 0:
        raise CommandError(SYNTAX)
    exports = _exports.setdefault(session.node, _ExportState())
    # Drop the options of disconnected clients.
    exports.options = {
        client: options for client, options in exports.options.items() if client in session.node.sessions
    }
    options = exports.options.setdefault(session.id, {})
    for name, value in zip(map(bytes.lower, argv[1::2]), map(bytes.lower, argv[2::2]), strict=True):
        if name == b"ack":
            return MultiReply()  # Redis does not reply.
        if name == b"rdb-filter-only" and value not in {b"", b"functions"}:
            raise CommandError("ERR Unsupported rdb-filter-only option")
        if name in {b"rdb-only", b"rdb-filter-only"} or (name, value) == (b"capa", b"eof"):
            options[name] = value[:16]
        elif name not in {b"capa", b"listening-port", b"ip-address"}:
            raise CommandError(f"ERR Unrecognized REPLCONF option: {name[:128].decode('utf-8', 'surrogateescape')}")
    return "OK"


@command("SYNC", 1, "admin noscript no_async_loading no_multi", "server")
def export(session: Session, _: Argv) -> "Reply | BlockOnKeys":
    """Sends all keys and function libraries as an RDB file, for `redis-cli --rdb`."""
    session.reject_in_cluster_mode("SYNC")
    exports = _exports.setdefault(session.node, _ExportState())
    options = exports.options.get(session.id, {})
    if options.get(b"rdb-only") != b"1" or b"capa" not in options:
        raise CommandError("ERR the cache accepts no replicas; export its keys with redis-cli --rdb (6.2 or later)")
    if exports.task is not None and not exports.task.done():
        raise CommandError("ERR another export is in progress")
    loop = asyncio.get_running_loop()
    reply: asyncio.Future[Reply] = loop.create_future()
    task = exports.task = loop.create_task(_send_rdb(session, options.get(b"rdb-filter-only"), reply))
    task.add_done_callback(lambda _: _on_export_done(session, task, reply))
    reply.add_done_callback(lambda _: task.cancel())  # The reply is cancelled when the client disconnects.
    return BlockOnKeys((), 0, reply=reply)


def _on_export_done(session: Session, task: "asyncio.Task[None]", reply: "asyncio.Future[Reply]") -> None:
    """Closes the connection unless the whole RDB file was sent; that is the only way to signal a failure."""
    if not task.cancelled() and task.exception() is not None:
        _log.warning("an export was aborted", extra={"client": session.address, "reason": repr(task.exception())})
    if not reply.done():
        session.close()


async def _send_rdb(session: Session, rdb_filter: bytes | None, reply: "asyncio.Future[Reply]") -> None:
    """Streams the RDB file between two random EOF markers, because its size is not known in advance.

    `rdb_filter` is the `rdb-filter-only` option: None sends everything, `functions` sends only the function libraries,
    and an empty value sends an empty file.
    """
    includes_keys = rdb_filter is None
    includes_functions = rdb_filter != b""
    node = session.node
    while node.busy_script is not None or node.is_partly_applied:  # noqa: ASYNC110  # The view must not split a script.
        await asyncio.sleep(POLL_INTERVAL_S)
    node.keyspace.update_time()
    has_field_deadlines = includes_keys and any(map(_has_field_deadlines, node.keyspace.databases))
    header = [encode_header(VERSION_7_4 if has_field_deadlines else VERSION_7_0)]
    if includes_functions:
        header += map(encode_library, library_sources(node))
    keys = KeyspaceSnapshot(node.keyspace)
    now_ms = node.keyspace.now_ms
    eof_marker = node.random.bytes(20).hex().encode()
    try:
        checksum = b""
        await _write_chunk(session, b"$EOF:%b\r\n" % eof_marker)
        for chunk in _rdb_chunks(header, keys if includes_keys else None, now_ms):
            for start in range(0, len(chunk), WRITE_BYTES_MAX):
                part = chunk[start : start + WRITE_BYTES_MAX]
                checksum = crc64(part, checksum)
                await _write_chunk(session, part)
    finally:
        keys.close()
    if not reply.done():
        reply.set_result(EncodedReply(checksum + eof_marker))


def _has_field_deadlines(database: Database) -> bool:
    """Returns whether any hash has expiring fields. Checks the values, because the expiry index can be stale."""
    if not database.field_deadlines:
        return False
    for _, bucket in buckets.distinct_buckets(database.field_deadlines.buckets):
        for key in bucket.positions:
            if type(database.bucket_of(key).get(key)) is ExpiringHash:
                return True
    return False


async def _write_chunk(session: Session, data: bytes) -> None:
    async with asyncio.timeout(STALLED_S_MAX):
        await session.stream(data)
    await asyncio.sleep(0)


def _rdb_chunks(header: Sequence[bytes], keys: KeyspaceSnapshot | None, now_ms: int) -> Iterator[bytes]:
    """Yields an RDB file in chunks, without its checksum. Each value is encoded before a command can change it."""
    chunk = bytearray().join(header)
    selected = None
    if keys is not None:
        for database, key, deadline_ms, value in keys.items():
            if deadline_ms is not None and deadline_ms <= now_ms:
                continue
            if database != selected:
                selected = database
                chunk += encode_select_db(database)
            type_byte, *leading_parts, last_part = encode_value_parts(value)
            chunk += encode_key_prefix(key, deadline_ms, type_byte[0])
            chunk += b"".join(leading_parts)
            if len(last_part) >= CHUNK_BYTES:
                yield from (bytes(chunk), bytes(last_part))  # This copies only a mutable string, and before yielding.
                chunk = bytearray()
                continue
            chunk += last_part
            if len(chunk) >= CHUNK_BYTES:
                yield bytes(chunk)
                chunk = bytearray()
    yield bytes(chunk + END_OF_FILE)
