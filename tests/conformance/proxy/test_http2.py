"""HTTP/2 and gRPC clients use the gateway of a real cluster. Each test needs its tool, as in
`tests/conformance/rpc`.
"""

import asyncio
import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from cluster.pb.descriptors import FILES
from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc
from tests.conformance.clients import BUILD_DIR, build_or_skip, run_session
from tests.conformance.clusters import OrreryCluster, etcdctl_skip_reason
from tests.conformance.rpc.test_tools import run, run_h2spec, tool

CATALOG = "/registry/v1/catalog/services"


def etcdctl(gateway: str, *arguments: str) -> str:
    if reason := etcdctl_skip_reason():
        pytest.skip(reason)
    command = ["etcdctl", f"--endpoints={gateway}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout


def test_etcdctl(cluster: OrreryCluster) -> None:
    gateway = cluster.gateway_addresses[0]
    assert etcdctl(gateway, "put", "h2/a", "1") == "OK\n"
    assert etcdctl(gateway, "get", "h2/a") == "h2/a\n1\n"
    assert etcdctl(gateway, "lock", "h2/lock", "echo", "held") == "held\n"
    assert "kv-3" in etcdctl(gateway, "member", "list")
    lease = etcdctl(gateway, "lease", "grant", "60").split()[1]
    assert "keepalived" in etcdctl(gateway, "lease", "keep-alive", "--once", lease)


async def test_grpcio_with_streams_in_both_directions(cluster: OrreryCluster) -> None:
    gateway = cluster.gateway_addresses[1]
    async with grpc.aio.insecure_channel(gateway) as channel, asyncio.timeout(30):
        keys = rpc_pb2_grpc.KVStub(channel)
        watch: Any = rpc_pb2_grpc.WatchStub(channel).Watch()
        await watch.write(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"h2/w")))
        assert (await watch.read()).created
        for value in (b"1", b"2"):
            await keys.Put(rpc_pb2.PutRequest(key=b"h2/w", value=value))
            assert (await watch.read()).events[0].kv.value == value
        watch.cancel()
        with pytest.raises(grpc.aio.AioRpcError) as failed:
            await keys.Put(rpc_pb2.PutRequest(value=b"1"))
        assert failed.value.details() == "etcdserver: key is not provided"


async def test_grpcurl_by_reflection(cluster: OrreryCluster) -> None:
    ask = (tool("grpcurl"), "-plaintext")
    gateway = cluster.gateway_addresses[0]
    code, output = await run(*ask, gateway, "list")
    assert (code, {"etcdserverpb.KV", "orrery.lock.v1.Locks"} <= set(output.split())) == (0, True), output
    code, output = await run(*ask, "-d", '{"name": "h2"}', gateway, "orrery.lock.v1.Locks/Inspect")
    assert (code, json.loads(output)) == (0, {}), output


async def test_curl_with_prior_knowledge(cluster: OrreryCluster) -> None:
    url = f"http://{cluster.gateway_addresses[0]}{CATALOG}"
    code, output = await run(tool("curl"), "-sv", "--http2-prior-knowledge", url)
    assert (code, "HTTP/2 200" in output) == (0, True), output


async def test_h2load(cluster: OrreryCluster) -> None:
    url = f"http://{cluster.gateway_addresses[0]}{CATALOG}"
    code, output = await run(tool("h2load"), "-n", "2000", "-c", "5", "-m", "20", url)
    assert code == 0
    assert "2000 succeeded, 0 failed, 0 errored, 0 timeout" in output, output


async def test_h2spec(cluster: OrreryCluster) -> None:
    host, port = cluster.gateway_addresses[0].split(":")
    _, output = await run_h2spec(host, port, CATALOG)
    # The port serves both protocols, so an invalid preface gets an HTTP/1.1 response.
    failures = re.findall(r"^\s+× (.*)$", output, re.MULTILINE)
    assert failures == ["2: Sends invalid connection preface"], output
    assert re.search(r"\d{3} tests, \d{3} passed, 0 skipped, 1 failed", output), output


def test_grpc_web(cluster: OrreryCluster) -> None:
    folder = BUILD_DIR / "connect"
    shutil.copytree(Path(__file__).parent / "js", folder, dirs_exist_ok=True)
    build_or_skip("npm", "ci", "--no-audit", "--no-fund", folder=folder)
    (folder / "protos").write_bytes(FILES)
    results = run_session(["node", str(folder / "session.js")], cluster.gateway_addresses[0], str(folder / "protos"))
    assert set(results.values()) == {"ok"}, results
