"""The workload with which `orrery chaos` checks a backup of the cache."""

from contextlib import closing

from plugin.chaos.restore_check import CALL_S_MAX, RestoreCheck, describe_missing
from services.cache.operations.login import with_password
from services.cache.protocol.client import Client, NoReply, Reply

KEYS = 16
"""The number of sets, over which consecutive numbers are spread."""


class CacheRestoreCheck(RestoreCheck):
    """Adds each number to one of several sets. The restored sets are those of one moment, so they have no gap."""

    errors = (NoReply,)

    async def write(self, number: int) -> None:
        reply = await self._execute("SADD", self._keys[number % KEYS], number)
        if not isinstance(reply, int):
            raise NoReply(str(reply))

    async def find_problem(self) -> str:
        reply = await self._execute("SUNION", *self._keys)
        if not isinstance(reply, list):
            raise NoReply(str(reply))
        restored = {int(member) for member in reply if isinstance(member, bytes)}
        earlier = range(max(restored, default=0))
        return self.missing_writes(restored) or describe_missing("members before the last restored", earlier, restored)

    async def clean_up(self) -> None:
        await self._execute("UNLINK", *self._keys)

    @property
    def _keys(self) -> list[str]:
        return [f"{self.name}-{number}" for number in range(KEYS)]

    async def _execute(self, *command: str | int) -> Reply:
        with closing(await Client.connect(with_password(self.site).runtime, self.address("cache"))) as client:
            return await client.execute(command, within_s=CALL_S_MAX)


RESTORE_CHECK = CacheRestoreCheck
