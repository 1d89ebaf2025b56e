"""Final checks: compares replicas, deletes everything, and checks for leaked data."""

import asyncio
from contextlib import suppress
from itertools import count, groupby

import grpc.aio

from cluster.pb.orrery.objects.v1.objects_pb2 import DrivesRequest, Finding, RepairRequest, VerifyRequest
from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminStub
from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import GuaranteeViolation, InvariantViolation
from net.s3.signature import Credentials
from runtime import Runtime
from services.objects.config import REPLICAS_MIN
from services.objects.metadata.interface import ShardState
from services.objects.simulation.client import KEY, RETRY_DELAY_S, IndefiniteError, S3Client, S3RejectedError
from services.objects.xml_documents import parse

CLOCK_JUMP_S = 2 * 24 * 3600.0
"""A clock jump in seconds that is longer than every grace period of the object store."""
GONE_S_MAX = 300.0
POLL_INTERVAL_S = 5.0
POLLS_PER_CLOCK_STEP = 8
PERMANENT_KEY_PREFIXES = frozenset({b"s", b"c", b"w"})
"""First key bytes of records that may remain without buckets: users and drives, counters, and scan progress."""


def _replica_states(cluster: SimCluster) -> dict[int, dict[str, ShardState]]:
    """Returns the state of each replica that serves requests, by shard number and node."""
    states: dict[int, dict[str, ShardState]] = {}
    for node, service in cluster.services.items():
        for number in range(service.replicas.shard_count):
            by_node = states.setdefault(number, {})
            if (shard := service.replicas.shards.local(number)) is not None:
                by_node[node] = shard.state
    return states


async def compare_replicas(cluster: SimCluster) -> None:
    """Waits until all replicas of each shard have the same applied index, then checks that their records match."""
    for number in _replica_states(cluster):
        while True:
            states = _replica_states(cluster)[number]
            if len(states) >= REPLICAS_MIN and len({state.index for state in states.values()}) == 1:
                break
            await asyncio.sleep(0.01)
        records = {node: dict(state.scan(b"", b"\xff")) for node, state in states.items()}
        (first, expected), *others = records.items()
        for node, actual in others:
            if actual != expected:
                keys = sorted(key for key in actual.keys() | expected.keys() if actual.get(key) != expected.get(key))
                raise InvariantViolation("convergence", f"shard {number}: {first} and {node} differ in {keys[:3]}")


async def wait_until_repaired(cluster: SimCluster, runtime: Runtime) -> None:
    """Runs repairs until verification finds no fault except orphaned fragments, both before and after a repair."""
    admin = AdminStub(cluster.channel(runtime, cluster.members[0].name, "grpc"))

    async def is_repair_complete() -> bool:
        kinds = {
            response.finding.kind async for response in admin.Verify(VerifyRequest()) if response.HasField("finding")
        }
        return kinds <= {Finding.ORPHANED}

    while True:
        with suppress(grpc.aio.AioRpcError):
            was_complete = await is_repair_complete()
            progress = [response async for response in admin.Repair(RepairRequest())]
            if was_complete and not progress[-1].lacking and await is_repair_complete():
                return
        await asyncio.sleep(RETRY_DELAY_S)


async def delete_everything(
    nodes: list[str], buckets: tuple[str, ...], runtime: Runtime, credentials: Credentials = KEY
) -> None:
    """Empties and deletes buckets."""
    s3 = S3Client(runtime, credentials)
    for bucket in buckets:
        while True:
            try:
                await _delete_bucket_and_contents(s3, nodes[0], bucket)
                break
            except (S3RejectedError, IndefiniteError) as error:
                if isinstance(error, S3RejectedError) and error.code == "NoSuchBucket":
                    break
                await asyncio.sleep(RETRY_DELAY_S)


async def _delete_bucket_and_contents(s3: S3Client, node: str, bucket: str) -> None:
    """Deletes one page of a bucket's versions and uploads, and then the bucket."""
    reply = await s3(node, "GET", f"/{bucket}?versions")
    versions = parse(reply.body, "ListVersionsResult")
    for version in (*versions.find_all("Version"), *versions.find_all("DeleteMarker")):
        await s3(node, "DELETE", f"/{bucket}/{version.child_text('Key')}?versionId={version.child_text('VersionId')}")
    reply = await s3(node, "GET", f"/{bucket}?uploads")
    uploads = parse(reply.body, "ListMultipartUploadsResult")
    for upload in uploads.find_all("Upload"):
        await s3(node, "DELETE", f"/{bucket}/{upload.child_text('Key')}?uploadId={upload.child_text('UploadId')}")
    await s3(node, "DELETE", f"/{bucket}")


async def wait_until_garbage_collected(cluster: SimCluster, runtime: Runtime) -> None:
    """Advances the clocks by days and waits until all garbage is collected. Raises GuaranteeViolation."""
    admin = AdminStub(cluster.channel(runtime, cluster.members[0].name, "grpc"))
    leaks: list[str] = []
    try:
        async with asyncio.timeout(GONE_S_MAX):
            for poll in count():
                if poll % POLLS_PER_CLOCK_STEP == 0:
                    # Step repeatedly, because running repairs create garbage too, but leave the nodes half a minute to
                    # agree on the time.
                    for host in (*cluster.members, *cluster.clients):
                        host.clock.step(CLOCK_JUMP_S)
                await asyncio.sleep(POLL_INTERVAL_S)
                leaks = _describe_leaked_records(cluster)
                try:
                    drives = (await admin.Drives(DrivesRequest(), timeout=5)).drives
                except grpc.aio.AioRpcError as error:
                    leaks.append(f"cannot query the drives: {error.details()}")
                    continue
                leaks += [
                    f"{drive.shards} shards on drive {drive.number} in state {drive.state}"
                    for drive in drives
                    if drive.shards
                ]
                if not leaks:
                    return
    except TimeoutError:
        raise GuaranteeViolation(f"unreferenced data was not collected: {'; '.join(leaks[:5])}") from None


def _describe_leaked_records(cluster: SimCluster) -> list[str]:
    leaks: list[str] = []
    for number, states in _replica_states(cluster).items():
        for node, state in states.items():
            rows = [key for key, _ in state.scan(b"", b"\xff") if key[:1] not in PERMANENT_KEY_PREFIXES]
            for _, group in groupby(rows, lambda key: key[:1]):
                keys = list(group)
                leaks.append(f"{len(keys)} records such as {keys[0]!r} in shard {number} of {node}")
    return leaks
