"""Diagnostic commands: SLOWLOG, LATENCY, MEMORY and MONITOR."""

from runtime.memory import release_free_memory
from services.cache.commands.info import peak_rss_bytes, resident_bytes
from services.cache.commands.table import SUBCOMMANDS, Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.memory import KEY_BYTES, estimated_size
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply, VerbatimString

_FLAGS = "admin noscript loading stale"


@command("SLOWLOG GET", -2, "admin loading stale", "server")
def slowlog_get(session: Session, argv: Argv) -> Reply:
    """Returns the most recent slow log entries (default 10; -1 for all)."""
    count = parse_integer(argv[2], "ERR count should be greater than or equal to -1") if len(argv) > 2 else 10
    if count < -1:
        raise CommandError("ERR count should be greater than or equal to -1")
    entries = list(session.node.slow_log.entries)
    if count >= 0:
        entries = entries[:count]
    return [
        [entry.number, entry.at_s, entry.took_us, entry.words, entry.address.encode(), entry.client_name]
        for entry in entries
    ]


@command("SLOWLOG LEN", 2, "admin loading stale", "server")
def slowlog_len(session: Session, _: Argv) -> Reply:
    """Returns the number of entries in the slow log."""
    return len(session.node.slow_log.entries)


@command("SLOWLOG RESET", 2, "admin loading stale", "server")
def slowlog_reset(session: Session, _: Argv) -> Reply:
    """Clears the slow log."""
    session.node.slow_log.entries.clear()
    return "OK"


@command("LATENCY LATEST", 2, _FLAGS, "server")
def latency_latest(session: Session, _: Argv) -> Reply:
    """Returns the time and duration of each event's latest latency spike, and its all-time maximum."""
    spikes = session.node.spikes
    return [[event.encode(), *times[-1], spikes.longest_ms[event]] for event, times in spikes.by_event.items()]


@command("LATENCY HISTORY", 3, _FLAGS, "server")
def latency_history(session: Session, argv: Argv) -> Reply:
    """Returns the timestamps and durations of an event's latency spikes."""
    event = argv[2].decode("latin-1")
    return [list(spike) for spike in session.node.spikes.by_event.get(event, ())]


@command("LATENCY RESET", -2, _FLAGS, "server")
def latency_reset(session: Session, argv: Argv) -> Reply:
    """Clears the latency history of the given events or of all, and returns the number of events cleared."""
    by_event = session.node.spikes.by_event
    events = [word.decode("latin-1") for word in argv[2:]] or list(by_event)
    return sum(by_event.pop(event, None) is not None for event in events)


@command("LATENCY GRAPH", 3, _FLAGS, "server")
def latency_graph(session: Session, argv: Argv) -> Reply:
    """Returns an ASCII graph of an event's latency spikes."""
    spikes = session.node.spikes
    event = argv[2].decode("utf-8", "surrogateescape")
    times = [took_ms for _, took_ms in spikes.by_event.get(event, ())]
    if not times:
        raise CommandError(f"ERR No samples available for event '{event}'")
    high = max(times)
    low = min(times)
    lines = [f"{event} - high {high} ms, low {low} ms (all time high {spikes.longest_ms[event]} ms)", "-" * 80]
    lines += [f"{took_ms:8} ms {'#' * (60 * took_ms // max(high, 1))}" for took_ms in times]
    return VerbatimString("\n".join(lines).encode())


@command("LATENCY DOCTOR", 2, _FLAGS, "server")
def latency_doctor(session: Session, _: Argv) -> Reply:
    """Returns a human-readable latency report."""
    node = session.node
    if not node.settings.get_int("latency-monitor-threshold"):
        return VerbatimString(b"Nothing is measured: CONFIG SET latency-monitor-threshold <milliseconds> begins.\n")
    lines = []
    for event, spikes in node.spikes.by_event.items():
        average_ms = sum(took_ms for _, took_ms in spikes) // len(spikes)
        longest_ms = node.spikes.longest_ms[event]
        lines.append(f"{event}: {len(spikes)} spikes, {average_ms} ms on average, {longest_ms} ms at most.\n")
    report = "".join(lines) or "Nothing took longer than latency-monitor-threshold.\n"
    return VerbatimString(report.encode())


@command("LATENCY HISTOGRAM", -2, _FLAGS, "server")
def latency_histogram(session: Session, argv: Argv) -> Reply:
    """Returns a cumulative latency histogram per command. Only a sample of the fast calls is timed."""
    usages = session.keyspace.statistics.usages
    names = sorted(usages)
    if len(argv) > 2:
        names = []
        for word in argv[2:]:
            name = word.lower().decode("latin-1")
            names.append(name)
            names += [f"{name}|{subcommand}" for subcommand in SUBCOMMANDS.get(name, ())]
    return {
        name.encode(): {b"calls": usages[name].calls, b"histogram_usec": dict(usages[name].cumulative_histogram())}  # type: ignore[arg-type]  # Redis has integers there.
        for name in names
        if name in usages and usages[name].calls
    }


@command("MEMORY USAGE", -3, "readonly", "server", keys=(2, 2, 1))
def memory_usage(session: Session, argv: Argv) -> Reply:
    """Estimates the bytes that a key counts toward maxmemory; SAMPLES is ignored."""
    if len(argv) > 3:
        is_samples_option = len(argv) == 5 and argv[3].upper() == b"SAMPLES"
        if not is_samples_option or parse_integer(argv[4]) < 0:
            raise CommandError(SYNTAX)
    value = session.database.peek(argv[2])
    return None if value is None else KEY_BYTES + len(argv[2]) + estimated_size(value)


@command("MEMORY STATS", 2, "", "server")
def memory_stats(session: Session, _: Argv) -> Reply:
    """Returns memory usage statistics."""
    databases = session.keyspace.databases
    used = resident_bytes()
    keys = sum(map(len, databases))
    return {
        b"peak.allocated": peak_rss_bytes(),
        b"total.allocated": used,
        b"keys.count": keys,
        b"keys.bytes-per-key": used // keys if keys else 0,
        **{b"db.%d" % database.number: {b"keys.count": len(database)} for database in databases if len(database)},
    }


@command("MEMORY DOCTOR", 2, "", "server")
def memory_doctor(session: Session, _: Argv) -> Reply:
    """Returns a human-readable memory report."""
    used = resident_bytes()
    peak = peak_rss_bytes()
    if peak > 3 * used // 2:
        return VerbatimString(
            b"At its peak the process used %d%% more memory than now.\n" % (100 * (peak - used) // used)
        )
    return VerbatimString(b"The process uses about as much memory as it ever did: %d MB.\n" % (used >> 20))


@command("MEMORY MALLOC-STATS", 2, "", "server")
def memory_malloc_stats(_: Session, __: Argv) -> Reply:
    """Reports that allocator statistics are not supported."""
    return b"Stats not supported for the current allocator"


@command("MEMORY PURGE", 2, "", "server")
def memory_purge(_: Session, __: Argv) -> Reply:
    """Releases free memory to the operating system."""
    release_free_memory()
    return "OK"


@command("MONITOR", 1, _FLAGS, "server")
def monitor(session: Session, _: Argv) -> Reply:
    """Streams executed commands to this connection until it closes or sends RESET."""
    session.node.guard.monitors[session] = None
    session.node.refresh_fast_path()
    return "OK"
