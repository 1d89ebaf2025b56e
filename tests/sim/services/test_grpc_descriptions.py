"""The resources that gRPC calls of the registry, lock and tables services name in the request pipeline."""

import asyncio

import grpc
import pytest

from cluster.pb.orrery.lock.v1 import lock_pb2, lock_pb2_grpc
from cluster.pb.orrery.registry.v1 import registry_pb2, registry_pb2_grpc
from cluster.pb.orrery.tables.v1 import mirrors_pb2
from cluster.pipeline import ClientRequest
from services.tables.permissions import PERMISSIONS
from tests.sim.services.test_grants import Session, simulate
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline


def test_registry_writes_name_their_resources_and_a_failed_heartbeat_is_partial() -> None:
    async def script(session: Session) -> None:
        stub = registry_pb2_grpc.RegistryStub(session.channel("ann"))
        recorder = Recorder(session.service.process.pipeline)
        await stub.Register(registry_pb2.RegisterRequest(instance={"service": "web", "id": "web-1", "port": 1}))
        await stub.Heartbeat(registry_pb2.HeartbeatRequest(beats=[{"check_id": "missing", "output": "value"}]))
        await stub.SetMaintenance(registry_pb2.SetMaintenanceRequest(instance_id="web-1", enabled=True))
        await stub.Deregister(registry_pb2.DeregisterRequest(id="web-1"))
        await asyncio.sleep(1)
        assert recorder.summary() == [
            ("Registry/Register", ["web", "web-1"], "ok", ""),
            ("Registry/Heartbeat", ["missing"], "partial", "NOT_FOUND"),
            ("Registry/SetMaintenance", ["web-1"], "ok", ""),
            ("Registry/Deregister", ["web-1"], "ok", ""),
        ]
        assert all(each.operation.is_write for each in recorder.requests)

    simulate("registry", script)


def test_the_messages_of_a_lock_session_name_their_locks() -> None:
    async def script(session: Session) -> None:
        recorder = Recorder(session.service.process.pipeline)
        stream = lock_pb2_grpc.LocksStub(session.channel("ann")).Session()
        acquire = {"name": "a", "hold_id": 1, "exclusive": {}}
        release = {"name": "a", "hold_id": 1}
        for number, action in enumerate(({"open": {"ttl_s": 10}}, {"acquire": acquire}, {"release": release}), 1):
            await stream.write(lock_pb2.SessionRequest(id=number, **action))
            await stream.read()
        assert [each[1] for each in recorder.summary()] == [[], ["a"], ["a"]]
        stream.cancel()

    simulate("lock", script)


def test_a_lock_session_reports_failed_requests_and_losses() -> None:
    async def script(session: Session) -> None:
        stream = lock_pb2_grpc.LocksStub(session.channel("ann")).Session()
        await stream.write(lock_pb2.SessionRequest(open={"ttl_s": 10}))
        await stream.read()
        recorder = Recorder(session.service.process.pipeline)
        acquire = {"name": "a", "hold_id": 1, "exclusive": {}}
        release = {"name": "b", "hold_id": 1}
        for number, action in enumerate(({"acquire": acquire}, {"release": release}), 1):
            await stream.write(lock_pb2.SessionRequest(id=number, **action))
            await stream.read()
        assert [(await stream.read()).WhichOneof("event") for _ in range(2)] == ["lost", "session_lost"]
        assert [each[1:] for each in recorder.summary() if each[3]] == [
            (["b"], "rejected", "NOT_FOUND"),
            (["a"], "rejected", "ABORTED"),
            ([], "rejected", "NOT_FOUND"),
        ]
        stream.cancel()

    simulate("lock", script)


def test_a_lock_that_is_not_free_is_a_client_error() -> None:
    async def script(session: Session) -> None:
        stub = lock_pb2_grpc.LocksStub(session.channel("ann"))
        pipeline = session.service.process.pipeline
        await stub.Acquire(lock_pb2.AcquireRequest(name="a"))
        recorder = Recorder(pipeline)
        with pytest.raises(grpc.aio.AioRpcError):
            await stub.Acquire(lock_pb2.AcquireRequest(name="a"))
        assert recorder.summary()[-1] == ("Locks/Acquire", ["a"], "rejected", "DEADLINE_EXCEEDED")
        (counts,) = (each for each in pipeline.protocol("grpc").own_counts() if each.operation == "Locks/Acquire")
        assert ("rejected", "DEADLINE_EXCEEDED", 1) in counts.results

    simulate("lock", script)


def test_a_stopped_mirror_names_its_table_although_its_namespace_is_checked() -> None:
    pipeline = new_pipeline()
    Recorder(pipeline)
    request = ClientRequest(pipeline.protocol("grpc").operation("StopMirror", PERMISSIONS["Mirrors/StopMirror"]), "")
    request.describe(mirrors_pb2.StopMirrorRequest(table="db.t"))
    assert request.resources == ("db.t",)


def test_a_new_mirror_names_its_table() -> None:
    find = PERMISSIONS["Mirrors/StartMirror"].resource
    assert [find(mirrors_pb2.Mirror(topic="a", table=table)) for table in ("", "db.t")] == ["topics.a", "db.t"]
