"""Detects CPU use that would distort a benchmark, before it starts and while it runs.

All shares are fractions of the capacity of all cores.
"""

import os
import time
from collections import defaultdict
from collections.abc import Callable, Mapping

from bench.procfs import ProcessStat, descendants, machine_ticks

SHARE_MAX = 0.05
"""The tolerated background load before a benchmark, and on average during it."""
BURST_SHARE_MAX = 0.25
BURST_SAMPLES = 5
"""The window for BURST_SHARE_MAX. A short burst can distort one workload without raising the average much."""
SAMPLE_S = 1.0
IDLE_SAMPLES_MAX = 20


class MachineBusy(Exception):
    """Other processes use too much CPU time for a valid result."""


def sample_busy_share() -> float:
    """Returns the machine's CPU utilization over the next SAMPLE_S seconds."""
    busy_before, total_before = machine_ticks()
    time.sleep(SAMPLE_S)
    busy, total = machine_ticks()
    return (busy - busy_before) / max(1, total - total_before)


def wait_until_idle(sample: Callable[[], float] = sample_busy_share) -> None:
    """Returns after the first idle sample. Raises MachineBusy if there is none among IDLE_SAMPLES_MAX."""
    share = 1.0
    for _ in range(IDLE_SAMPLES_MAX):
        if (share := sample()) <= SHARE_MAX:
            return
    raise MachineBusy(f"the machine is busy: CPU use is {share:.0%}, the limit is {SHARE_MAX:.0%}; stop other programs")


class BackgroundLoad:
    """Accumulates the CPU time of the processes outside a benchmark's process tree.

    Kernel threads are ignored, because they do the benchmark's disk and network I/O. A process that starts and exits
    between two samples is counted through its parent's total for reaped children.
    """

    def __init__(self, root_pid: int, processes: Mapping[int, ProcessStat], now_s: float, cores: int) -> None:
        self._root_pid = root_pid
        self._cores = cores
        self._previous = processes
        self._previous_others = self._other_pids(processes)
        self._exited_cpu_s = 0.0
        """CPU time of exited processes that is already counted, and will appear again in a parent's total."""
        self._cpu_s_by_name: dict[str, float] = defaultdict(float)
        self._samples = [(now_s, 0.0)]
        """The time and the cumulative background CPU seconds of each sample."""

    def _other_pids(self, processes: Mapping[int, ProcessStat]) -> set[int]:
        # If a parent exits while /proc is read, its children cannot be attributed until the next sample.
        unattributed = {pid for pid, stat in processes.items() if stat.parent_pid and stat.parent_pid not in processes}
        # The calling process is excluded because it reaps the benchmark, and thereby inherits its CPU time.
        excluded = {os.getpid()}
        for root_pid in (self._root_pid, *unattributed):
            excluded |= {root_pid, *descendants(root_pid, processes)}
        return {pid for pid, stat in processes.items() if pid not in excluded and not stat.is_kernel_thread}

    def add_sample(self, processes: Mapping[int, ProcessStat], now_s: float) -> None:
        for pid in self._previous_others - processes.keys():
            self._exited_cpu_s += self._previous[pid].cpu_s + self._previous[pid].children_cpu_s
        others = self._other_pids(processes)
        for pid in others:
            stat = processes[pid]
            before = self._previous.get(pid)
            if before is None or before.start_ticks != stat.start_ticks:
                before = stat._replace(cpu_s=0.0, children_cpu_s=0.0)
            reaped_s = stat.children_cpu_s - before.children_cpu_s
            counted_s = min(reaped_s, self._exited_cpu_s)
            self._exited_cpu_s -= counted_s
            self._cpu_s_by_name[stat.name] += stat.cpu_s - before.cpu_s + reaped_s - counted_s
        self._previous = processes
        self._previous_others = others
        self._samples.append((now_s, sum(self._cpu_s_by_name.values())))

    def _share(self, first: tuple[float, float], last: tuple[float, float]) -> float:
        return (last[1] - first[1]) / (max(last[0] - first[0], SAMPLE_S) * self._cores)

    @property
    def average_share(self) -> float:
        return self._share(self._samples[0], self._samples[-1])

    def check(self) -> None:
        """Raises MachineBusy, naming the busiest processes, if the average or a burst exceeds its limit."""
        burst_share = max(map(self._share, self._samples, self._samples[BURST_SAMPLES:]), default=0.0)
        if self.average_share > SHARE_MAX or burst_share > BURST_SHARE_MAX:
            ranking = sorted(self._cpu_s_by_name.items(), key=lambda item: -item[1])
            busiest = ", ".join(f"{name} {cpu_s:.1f} s" for name, cpu_s in ranking[:3])
            raise MachineBusy(
                f"other processes used {self.average_share:.0%} of the CPU on average (limit {SHARE_MAX:.0%}) and "
                f"{burst_share:.0%} at peak (limit {BURST_SHARE_MAX:.0%}): {busiest}"
            )
