"""The workload with which `orrery chaos` checks a backup of the registry."""

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from plugin.chaos.restore_check import CALL_S_MAX, RestoreCheck


class RegistryRestoreCheck(RestoreCheck):
    """Registers one instance per number."""

    pause_s = 0.3

    async def write(self, number: int) -> None:
        instance = pb.Instance(service=self.name, id=f"{self.name}-{number}", address="127.0.0.1", port=1)
        async with self.channel("registry") as channel:
            await RegistryStub(channel).Register(pb.RegisterRequest(instance=instance), timeout=CALL_S_MAX)

    async def find_problem(self) -> str:
        async with self.channel("registry") as channel:
            request = pb.ListInstancesRequest(service=self.name)
            response = await RegistryStub(channel).ListInstances(request, timeout=CALL_S_MAX)
        return self.missing_writes({int(each.instance.id.rpartition("-")[2]) for each in response.endpoints})

    async def clean_up(self) -> None:
        async with self.channel("registry") as channel:
            for number in range(self.acknowledged):
                request = pb.DeregisterRequest(id=f"{self.name}-{number}")
                await RegistryStub(channel).Deregister(request, timeout=CALL_S_MAX)


RESTORE_CHECK = RegistryRestoreCheck
