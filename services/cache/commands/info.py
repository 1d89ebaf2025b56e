"""The INFO command."""

import os
import platform
import resource
import sys
from collections.abc import Callable, Mapping
from typing import TypeAlias

from services.cache.commands.connection import VERSION
from services.cache.commands.migrate import cached_connection_count
from services.cache.commands.role import replication_info_fields
from services.cache.commands.scripts import script_load_commands
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.reply import Reply, VerbatimString

Fields: TypeAlias = Mapping[str, object]


def _server_section(node: NodeBase) -> Fields:
    uptime_s = int(node.clock.monotonic_s() - node.started_s)
    return {
        "redis_version": VERSION,
        "redis_git_sha1": "00000000",
        "redis_mode": "standalone",
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64,
        "multiplexing_api": "epoll",
        "process_id": os.getpid(),
        "run_id": node.run_id,
        "tcp_port": node.settings.get_int("port"),
        "server_time_usec": int(node.clock.wall_s() * 1_000_000),
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86400,
        "hz": node.settings.get_int("hz"),
        "executable": sys.executable,
        "config_file": "",
    }


def _clients_section(node: NodeBase) -> Fields:
    # XREADGROUP also unblocks when its key is deleted.
    group_readers = [waiting for waiting in node.waiting.values() if waiting.words[0].upper() == b"XREADGROUP"]
    return {
        "connected_clients": len(node.sessions),
        "cluster_connections": 0,
        "maxclients": node.settings.get_int("maxclients"),
        "blocked_clients": len(node.waiting),
        "tracking_clients": len(node.tracker.clients),
        "pubsub_clients": sum(session.modes.is_subscriber for session in node.sessions.values()),
        "watching_clients": sum(bool(session.watched) for session in node.sessions.values()),
        "total_watched_keys": len(node.keyspace.watchers),
        "total_blocking_keys": len(node.keyspace.blocked_keys),
        "total_blocking_keys_on_nokey": len({place for waiting in group_readers for place in waiting.places}),
    }


def _memory_section(node: NodeBase) -> Fields:
    peak = peak_rss_bytes()
    resident = resident_bytes()
    maximum = node.settings.get_int("maxmemory")
    # With `maxmemory`, report the memory that counts toward it: the keyspace.
    used = resident if node.keyspace.memory is None else node.keyspace.memory.used
    return {
        "used_memory": used,
        "used_memory_human": _format_bytes(used),
        "used_memory_rss": resident,
        "used_memory_rss_human": _format_bytes(resident),
        "used_memory_peak": peak,
        "used_memory_peak_human": _format_bytes(peak),
        "maxmemory": maximum,
        "maxmemory_human": _format_bytes(maximum),
        "maxmemory_policy": node.settings.get_text("maxmemory-policy").decode(),
        "mem_fragmentation_ratio": "1.00",
        "mem_not_counted_for_evict": 0,
        "lazyfree_pending_objects": 0,
        "number_of_cached_scripts": len(script_load_commands(node)),
        "lazyfreed_objects": 0,
        "mem_allocator": "libc",
    }


def peak_rss_bytes() -> int:
    """Returns the peak RSS of the process."""
    peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak_kib * 1024


def resident_bytes() -> int:
    """Returns the current RSS of the process, or the peak RSS if that is unavailable."""
    try:
        with open("/proc/self/statm", "rb") as statm:  # noqa: PTH123  # Not a disk file.
            resident_pages = int(statm.read().split()[1])
            return resident_pages * resource.getpagesize()
    except OSError:
        return peak_rss_bytes()


def _format_bytes(count: int) -> str:
    for unit, size in (("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)):
        if count >= size:
            return f"{count / size:.2f}{unit}"
    return f"{count}B"


def _persistence_section(node: NodeBase) -> Fields:
    return {
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": node.keyspace.statistics.writes,
        "rdb_bgsave_in_progress": 0,
        "aof_enabled": 0,
        "aof_rewrite_in_progress": 0,
        "aof_rewrite_scheduled": 0,
        "rdb_last_save_time": int(node.clock.wall_s()),
        "rdb_last_bgsave_status": "ok",
        "aof_last_bgrewrite_status": "ok",
        "aof_last_write_status": "ok",
    }


def _stats_section(node: NodeBase) -> Fields:
    counts = node.keyspace.statistics
    commands_per_s, received_per_s, sent_per_s = counts.throughput_rates(node.clock.monotonic_s())
    return {
        "total_connections_received": counts.connections,
        "total_commands_processed": counts.commands,
        "instantaneous_ops_per_sec": round(commands_per_s),
        "total_net_input_bytes": counts.received_bytes,
        "total_net_output_bytes": counts.sent_bytes,
        "instantaneous_input_kbps": f"{received_per_s / 1024:.2f}",
        "instantaneous_output_kbps": f"{sent_per_s / 1024:.2f}",
        "client_query_buffer_limit_disconnections": counts.input_limit_disconnections,
        "client_output_buffer_limit_disconnections": counts.output_limit_disconnections,
        "evicted_clients": counts.evicted_clients,
        "rejected_connections": counts.rejected_connections,
        "expired_keys": counts.expired,
        "expired_subkeys": counts.expired_fields,
        "evicted_keys": counts.evicted,
        "keyspace_hits": node.keyspace.hits,
        "keyspace_misses": node.keyspace.misses,
        "pubsub_channels": len(node.channels.plain.subscribers),
        "pubsub_patterns": len(node.channels.patterns.subscribers),
        "pubsubshard_channels": len(node.channels.sharded.subscribers),
        "migrate_cached_sockets": cached_connection_count(node),
        "total_error_replies": counts.errors.total(),
        "tracking_total_keys": len(node.tracker.readers),
        "tracking_total_items": sum(map(len, node.tracker.readers.values())),
        "tracking_total_prefixes": len(node.tracker.prefixes),
        **{f"acl_access_denied_{name}": counts.denied[reason] for name, reason in _DENIED.items()},
    }


def _cpu_section(_: NodeBase) -> Fields:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return {"used_cpu_sys": f"{used.ru_stime:.6f}", "used_cpu_user": f"{used.ru_utime:.6f}"}


def _errorstats_section(node: NodeBase) -> Fields:
    return {f"errorstat_{word}": f"count={count}" for word, count in sorted(node.keyspace.statistics.errors.items())}


def _commandstats_section(node: NodeBase) -> Fields:
    return {
        f"cmdstat_{name}": f"calls={usage.calls},usec={usage.usec_per_call * usage.calls:.0f},"
        f"usec_per_call={usage.usec_per_call:.2f},rejected_calls={usage.rejected},failed_calls={usage.failed}"
        for name, usage in sorted(node.keyspace.statistics.usages.items())
        if usage.calls or usage.rejected
    }


def _latencystats_section(node: NodeBase) -> Fields:
    return {
        f"latency_percentiles_usec_{name}": ",".join(
            f"p{percent:g}={usage.percentile(percent)}" for percent in (50, 99, 99.9)
        )
        for name, usage in sorted(node.keyspace.statistics.usages.items())
        if usage.timed and node.settings.get_text("latency-tracking") == b"yes"
    }


def _keyspace_section(node: NodeBase) -> Fields:
    return {
        f"db{database.number}": f"keys={len(database)},expires={len(database.deadlines)},avg_ttl=0"
        for database in node.keyspace.databases
        if len(database)
    }


_DENIED = {"auth": "auth", "cmd": "command", "key": "key", "channel": "channel"}
"""The reasons for an ACL denial, by the suffix of their INFO field."""
_NOT_BY_DEFAULT = {"commandstats", "latencystats"}
SECTIONS: dict[str, Callable[[NodeBase], Fields]] = {
    "server": _server_section,
    "clients": _clients_section,
    "memory": _memory_section,
    "persistence": _persistence_section,
    "stats": _stats_section,
    "replication": replication_info_fields,
    "cpu": _cpu_section,
    "modules": lambda _: {},
    "commandstats": _commandstats_section,
    "errorstats": _errorstats_section,
    "latencystats": _latencystats_section,
    "cluster": lambda _: {"cluster_enabled": 0},
    "keyspace": _keyspace_section,
}


def _section_fields(session: Session, name: str) -> Fields:
    """Returns the fields of the INFO section `name`, with addresses for the port that the client uses."""
    node = session.node
    view = session.cluster
    if view is not None and name == "replication":
        return replication_info_fields(node, "cluster")
    if view is not None and name == "server":
        endpoint = view.topology.endpoint(view.topology.own_id, "cluster")
        if endpoint:
            return {**_server_section(node), "tcp_port": endpoint.port}
    return SECTIONS[name](node)


@command("INFO", -1, "loading stale", "server")
def info(session: Session, argv: Argv) -> Reply:
    """Returns the state and statistics of the node, in sections."""
    wanted = {word.lower().decode("latin-1") for word in argv[1:]} or {"default"}
    if "default" in wanted:
        wanted |= SECTIONS.keys() - _NOT_BY_DEFAULT
    if wanted & {"all", "everything"}:
        wanted |= SECTIONS.keys()
    sections = []
    for name in SECTIONS:
        if name in wanted:
            lines = [f"{field}:{value}\r\n" for field, value in _section_fields(session, name).items()]
            sections.append(f"# {name.capitalize()}\r\n" + "".join(lines))
    return VerbatimString("\r\n".join(sections).encode())
