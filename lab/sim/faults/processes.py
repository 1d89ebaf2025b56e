"""Faults that kill or pause processes. Healing resumes them, or restarts them on their existing disks."""

from collections.abc import Callable
from functools import partial

from lab.sim.faults.nemesis import Cluster, FaultTarget, MemberNemesis, boot_if_down
from runtime.sim import SimHost


class Kill(MemberNemesis):
    """Kills a process like `kill -9`: the disk keeps all data, and the kernel closes the connections."""

    name = "kill"

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.kill()
        return partial(boot_if_down, cluster, member)


class PowerLoss(MemberNemesis):
    """Cuts the power: the disk keeps a seeded part of the unsynced data, and peers are not notified."""

    name = "power-loss"

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.crash()
        return partial(boot_if_down, cluster, member)


class CrashAtFailpoint(MemberNemesis):
    """Cuts a member's power when it next hits a failpoint, in the middle of an operation. If it does not hit the
    failpoint, it crashes when the fault ends.
    """

    name = "crash-at"

    def __init__(self, failpoint: str, target: FaultTarget = "one") -> None:
        super().__init__("one" if target in ("minority", "all") else target)
        self._failpoint = failpoint

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        incarnation = member.boots
        cluster.world.sites.arm(member, self._failpoint)

        def heal() -> None:
            cluster.world.sites.disarm(self._failpoint)
            if member.process is not None and member.boots == incarnation:
                member.crash()
            boot_if_down(cluster, member)

        return heal


class Pause(MemberNemesis):
    """Pauses a process like SIGSTOP. Its kernel still receives data, and its clock keeps running."""

    name = "pause"

    def _inject_into_member(self, cluster: Cluster, member: SimHost) -> Callable[[], object]:
        member.pause()
        return member.resume
