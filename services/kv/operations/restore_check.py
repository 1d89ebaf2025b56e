"""The workload with which `orrery chaos` checks a backup of kv."""

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from plugin.chaos.restore_check import CALL_S_MAX, RestoreCheck, describe_missing


class KvRestoreCheck(RestoreCheck):
    """Writes one key per number. The restored keys are those of one revision, so they have no gap."""

    @property
    def _prefix(self) -> bytes:
        return f"{self.name}/".encode()

    async def write(self, number: int) -> None:
        async with self.channel("kv") as channel:
            request = PutRequest(key=self._prefix + b"%d" % number, value=b"%d" % number)
            await KVStub(channel).Put(request, timeout=CALL_S_MAX)

    async def find_problem(self) -> str:
        async with self.channel("kv") as channel:
            request = RangeRequest(key=self._prefix, range_end=prefix_end(self._prefix))
            restored = {int(pair.value) for pair in (await KVStub(channel).Range(request, timeout=CALL_S_MAX)).kvs}
        earlier = range(max(restored, default=0))
        return self.missing_writes(restored) or describe_missing("keys before the last restored", earlier, restored)

    async def clean_up(self) -> None:
        async with self.channel("kv") as channel:
            request = DeleteRangeRequest(key=self._prefix, range_end=prefix_end(self._prefix))
            await KVStub(channel).DeleteRange(request, timeout=CALL_S_MAX)


RESTORE_CHECK = KvRestoreCheck
