"""Disk faults: slow I/O, failing syncs, full disks, bit rot and disk loss."""

from collections.abc import Callable
from functools import partial

from lab.sim.faults.nemesis import Cluster, FaultTarget, MemberNemesis, Nemesis, boot_if_down
from runtime.sim import SimDisk, SimHost

LOG_SUFFIX = ".wal"
"""The suffix of write-ahead log segments, whose names sort in log order."""


def heal_disk(host: SimHost) -> None:
    """Clears all faults of a host's disk. Lost or corrupted data is not restored."""
    disk = host.disk
    options = host.world.options
    disk.fail_syncs = disk.fail_reads = disk.fail_writes = 0
    disk.lie_about_sync = False
    disk.capacity_bytes = None
    disk.latency_s = options.disk_latency_s
    disk.sync_latency_s = options.sync_latency_s


class SlowDisk(MemberNemesis):
    """A fault that multiplies the latency of every disk operation by `factor`."""

    name = "slow-disk"

    def __init__(self, target: FaultTarget = "one", *, factor: float = 100.0) -> None:
        super().__init__(target)
        self._factor = factor

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        disk = member.disk
        options = cluster.world.options

        def scale_latency(factor: float, what: str) -> None:
            member.record_event(f"disk is {what}")
            disk.latency_s = options.disk_latency_s * factor
            disk.sync_latency_s = options.sync_latency_s * factor

        scale_latency(self._factor, f"slower by {self._factor:g}")
        return partial(scale_latency, 1.0, "as fast as before")


class FailingSync(MemberNemesis):
    """Fails the next sync. The process must exit because the disk's state is unknown. Healing restarts it."""

    name = "failing-sync"

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.record_event("the next sync will fail")
        disk = member.disk
        disk.fail_syncs = 1

        def heal() -> None:
            disk.fail_syncs = 0
            boot_if_down(cluster, member)

        return heal


class FullDisk(MemberNemesis):
    """Limits a disk's free space to `room_bytes`. Healing lifts the limit and restarts a process that exited."""

    name = "full-disk"

    def __init__(self, target: FaultTarget = "one", *, room_bytes: int = 4096) -> None:
        super().__init__(target)
        self._free_bytes = room_bytes

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.record_event(f"disk has {self._free_bytes} bytes free")
        disk = member.disk
        disk.capacity_bytes = disk.used_bytes + self._free_bytes

        def heal() -> None:
            member.record_event("disk has free space")
            disk.capacity_bytes = None
            boot_if_down(cluster, member)

        return heal


class WipeDisk(MemberNemesis):
    """Wipes the disks of a minority of members. Healing boots them on empty disks."""

    name = "wipe"

    def __init__(self) -> None:
        super().__init__("minority")

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.kill()
        member.wipe()
        return partial(boot_if_down, cluster, member)


class BitRot(Nemesis):
    """Flips one bit in a closed segment of a member's log, and restarts the member.

    The member must not serve from that log, since this is corruption and not a torn tail. Healing restores the bit if
    the file still exists and the process is down, as an external repair would. Has no effect without a closed segment.
    """

    name = "bit-rot"

    def __init__(self) -> None:
        super().__init__()
        self.corrupted_host: SimHost | None = None
        """The affected host while the fault is active."""
        self._path = ""
        self._bit = 0

    async def _strike(self, cluster: Cluster) -> None:
        random = cluster.world.random
        victims = [(member, path) for member in cluster.members for path in closed_segments(member.disk)]
        if not victims:
            return
        self.corrupted_host, self._path = random.choice(victims)
        self._bit = random.randrange(8 * len(self.corrupted_host.disk.content(self._path)))
        self.corrupted_host.kill()
        self.corrupted_host.record_event(f"bit {self._bit} of {self._path} flipped")
        self.corrupted_host.disk.flip_bit(self._path, self._bit)
        cluster.boot(self.corrupted_host)

    async def _heal(self, cluster: Cluster) -> None:
        rotten, self.corrupted_host = self.corrupted_host, None
        if rotten is None:
            return
        if rotten.process is None and self._path in rotten.disk.paths():
            rotten.record_event(f"bit {self._bit} of {self._path} restored")
            rotten.disk.flip_bit(self._path, self._bit)
        boot_if_down(cluster, rotten)


def closed_segments(disk: SimDisk) -> list[str]:
    """Returns the log segments that are no longer written: all but the last in each directory."""
    segments = [path for path in disk.paths() if path.endswith(LOG_SUFFIX)]
    last = {path.rpartition("/")[0]: path for path in segments}
    return [path for path in segments if last[path.rpartition("/")[0]] != path]
