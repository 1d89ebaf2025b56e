"""Reads process and CPU statistics from /proc (see proc(5))."""

import contextlib
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_PF_KTHREAD = 0x00200000


class ProcessStat(NamedTuple):
    name: str
    parent_pid: int
    start_ticks: int
    """The start time, which distinguishes two processes with the same PID."""
    cpu_s: float
    children_cpu_s: float = 0.0
    """The CPU time of the children that have exited and been reaped."""
    rss_mib: int = 0
    is_kernel_thread: bool = False


def process_stat(pid: int) -> ProcessStat:
    head, _, tail = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")
    fields = tail.split()
    return ProcessStat(
        name=head.partition("(")[2],
        parent_pid=int(fields[1]),
        start_ticks=int(fields[19]),
        cpu_s=(int(fields[11]) + int(fields[12])) / TICKS_PER_S,
        children_cpu_s=(int(fields[13]) + int(fields[14])) / TICKS_PER_S,
        rss_mib=int(fields[21]) * PAGE_BYTES >> 20,
        is_kernel_thread=bool(int(fields[6]) & _PF_KTHREAD),
    )


def cpu_seconds(pid: int) -> float:
    """Returns the user and system CPU time of a process."""
    return process_stat(pid).cpu_s


def precise_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process in nanosecond resolution. The clock ID is that of clock_getcpuclockid(3)."""
    return time.clock_gettime(~pid << 3 | 2)


def wakeups(pid: int) -> int:
    """Returns the number of voluntary context switches of the current threads of a process."""
    total = 0
    for status in Path(f"/proc/{pid}/task").glob("*/status"):
        with contextlib.suppress(OSError):  # The thread has exited since the listing.
            total += _read_field(status.read_text(), "voluntary_ctxt_switches")
    return total


class Memory(NamedTuple):
    pss_bytes: int
    """The proportional set size, in which a shared page is divided among the processes that map it."""
    rss_bytes: int


def memory(pid: int) -> Memory:
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
    return Memory(_read_field(rollup, "Pss") << 10, _read_field(rollup, "Rss") << 10)


def _read_field(text: str, name: str) -> int:
    return int(text.partition(f"\n{name}:")[2].split()[0])


def all_processes() -> dict[int, ProcessStat]:
    """Returns the statistics of every process by PID."""
    processes = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError, IndexError):  # The process has exited since the listing.
            processes[int(name)] = process_stat(int(name))
    return processes


def descendants(root_pid: int, processes: Mapping[int, ProcessStat]) -> set[int]:
    """Returns the PIDs of the children of `root_pid`, recursively."""
    pids: set[int] = set()
    parents = {root_pid}
    while parents := {pid for pid, stat in processes.items() if stat.parent_pid in parents} - pids:
        pids |= parents
    return pids


def machine_ticks() -> tuple[int, int]:
    """Returns the busy and the total clock ticks of all cores since boot. I/O wait counts as idle."""
    user, nice, system, idle, iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    busy = user + nice + system + irq + softirq
    return busy, busy + idle + iowait
