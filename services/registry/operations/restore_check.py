"""The workload with which `orrery chaos` checks a backup of the registry."""

from contextlib import suppress

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from plugin.chaos.restore_check import CALL_S_MAX, RestoreCheck, describe_missing
from services.registry.operations.consul_client import FAILURES, ConsulClient


class RegistryRestoreCheck(RestoreCheck):
    """Registers one instance per number, and locks one Consul key per number with the same session."""

    pause_s = 0.3
    _session = ""

    async def prepare(self) -> None:
        self._session = await ConsulClient(self.site).create_session(self.name)

    async def write(self, number: int) -> None:
        instance = pb.Instance(service=self.name, id=f"{self.name}-{number}", address="127.0.0.1", port=1)
        async with self.channel("registry") as channel:
            await RegistryStub(channel).Register(pb.RegisterRequest(instance=instance), timeout=CALL_S_MAX)
        await ConsulClient(self.site).put(f"{self.name}/{number}", str(number), f"acquire={self._session}")

    async def find_problem(self) -> str:
        async with self.channel("registry") as channel:
            request = pb.ListInstancesRequest(service=self.name)
            response = await RegistryStub(channel).ListInstances(request, timeout=CALL_S_MAX)
        problem = self.missing_writes({int(each.instance.id.rpartition("-")[2]) for each in response.endpoints})
        return problem or await self._find_consul_problem()

    async def _find_consul_problem(self) -> str:
        consul = ConsulClient(self.site)
        if not await consul.request("GET", f"session/info/{self._session}?consistent"):
            return "the Consul session is missing"
        entries = await consul.request("GET", f"kv/{self.name}/?recurse&consistent") or []
        locked = {int(entry["Key"].rpartition("/")[2]) for entry in entries if entry.get("Session") == self._session}
        return describe_missing("locked Consul keys", range(self.required), locked)

    async def clean_up(self) -> None:
        with suppress(*FAILURES):
            await ConsulClient(self.site).delete_all(self.name)
        async with self.channel("registry") as channel:
            for number in range(self.acknowledged):
                request = pb.DeregisterRequest(id=f"{self.name}-{number}")
                await RegistryStub(channel).Deregister(request, timeout=CALL_S_MAX)


RESTORE_CHECK = RegistryRestoreCheck
