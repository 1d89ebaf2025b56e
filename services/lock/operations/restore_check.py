"""The workload with which `orrery chaos` checks the locks of a restored cluster."""

from cluster.clients.lock import LockError, Locks
from lab.sim.scenario_config import GuaranteeViolation
from plugin.chaos.restore_check import RestoreCheck

TTL_S = 3


class LockRestoreCheck(RestoreCheck):
    """Acquires a lock repeatedly. After a restore, it can be acquired with a higher fencing token than ever before."""

    errors = (LockError,)
    pause_s = 0.3
    _token = 0

    async def write(self, number: int) -> None:
        self._token = await self._acquire()

    async def find_problem(self) -> str:
        if (token := await self._acquire()) <= self._token:
            raise GuaranteeViolation(f"the fencing token {token} follows the original cluster's {self._token}")
        return ""

    async def _acquire(self) -> int:
        runtime = self.site.runtime
        endpoints = list(self.site.addresses["lock"])
        locks = Locks(endpoints, clock=runtime.clock, random=runtime.random, net=runtime.net, ttl_s=TTL_S)
        # A lock's keys in kv begin with its name and a slash, and kv's own check uses that prefix of `self.name`.
        async with locks, locks.hold(f"{self.name}-lock") as grant:
            return grant.token


RESTORE_CHECK = LockRestoreCheck
