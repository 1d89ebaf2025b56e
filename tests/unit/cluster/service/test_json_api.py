import asyncio
import http.client
import json
import pkgutil
from collections.abc import AsyncIterator
from importlib import import_module
from typing import Any

import grpc
import pytest

import cluster.pb.orrery as apis
from cluster.pb.orrery.rpctest.v1 import transcoding_pb2
from cluster.pb.orrery.rpctest.v1.transcoding_pb2 import Every
from cluster.pb.orrery.rpctest.v1.transcoding_pb2_grpc import TranscodingServicer, add_TranscodingServicer_to_server
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.service.port import GrpcPort
from net.http import HttpLimits, Request, Response
from net.rpc.factories import RpcOptions
from net.rpc.response_budget import ResponseBudget
from net.rpc.transcoding import service_http_bindings
from runtime.real import EventLoopNet, SystemClock
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.free_ports import free_port


class Servicer(TranscodingServicer):
    async def Whole(self, request: Every, context: Any) -> Every:
        if request.names:
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such name")
        return request


async def page(request: Request) -> Response:
    return Response(200, b'"a page"')


@pytest.fixture
async def port() -> AsyncIterator[str]:
    address = f"127.0.0.1:{free_port()}"
    interceptor = GrpcInterceptor(new_pipeline(), SystemClock())
    served = GrpcPort(
        EventLoopNet(),
        SystemClock(),
        interceptor,
        ResponseBudget(),
        address,
        [transcoding_pb2.DESCRIPTOR],
        json_path="/v1/",
        http=(page, HttpLimits()),
    )
    add_TranscodingServicer_to_server(Servicer(), served.server)  # type: ignore[abstract]
    await served.start()
    yield address
    await served.stop(0)
    counted = interceptor.series.get("/orrery.rpctest.v1.Transcoding/Whole")
    assert counted is not None
    assert counted.started == counted.succeeded + sum(counted.failed.values())


async def request_json(address: str, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Any]:
    def send() -> tuple[int, Any]:
        connection = http.client.HTTPConnection(address, timeout=10)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            return answer.status, json.loads(answer.read())
        finally:
            connection.close()

    return await asyncio.to_thread(send)


async def test_annotated_methods_are_served_with_default_values(port: str) -> None:
    status, answer = await request_json(port, "POST", "/v1/whole", {"string_value": "a"})
    assert (status, answer["string_value"], answer["int64_value"], answer["names"]) == (200, "a", "0", [])
    assert not answer.keys() & {"nested", "maybe", "first"}, "what is absent is not empty"


async def test_errors_are_json(port: str) -> None:
    for method, path, status, code in (
        ("GET", "/v1/whole?names=a", 404, 5),
        ("GET", "/v1/none", 404, 5),
        ("PUT", "/v1/whole", 405, 12),
        ("GET", "/v1/numbers/a", 400, 3),
        ("GET", "/v1/numbers/1", 501, 12),
    ):
        answered, error = await request_json(port, method, path)
        assert (answered, error["code"]) == (status, code), path


async def test_oversized_request_is_rejected_in_json() -> None:
    address = f"127.0.0.1:{free_port()}"
    served = GrpcPort(
        EventLoopNet(),
        SystemClock(),
        None,
        ResponseBudget(),
        address,
        [transcoding_pb2.DESCRIPTOR],
        options=RpcOptions(message_bytes_max=1000),
        json_path="/v1/",
    )
    await served.start()
    answered, error = await request_json(address, "POST", "/v1/whole", "a" * 100_000)
    assert (answered, error["status"]) == (413, "RESOURCE_EXHAUSTED")
    await served.stop(0)


async def test_other_paths_reach_service_http_handler(port: str) -> None:
    assert await request_json(port, "GET", "/") == (200, "a page")


async def test_foreign_host_and_origin_are_rejected(port: str) -> None:
    def status(**headers: str) -> int:
        connection = http.client.HTTPConnection(port, timeout=10)
        connection.request("GET", "/v1/whole", headers=headers)
        status = connection.getresponse().status
        connection.close()
        return status

    assert await asyncio.to_thread(status, host="evil.example") == 421
    assert await asyncio.to_thread(status, origin="http://evil.example") == 403
    assert await asyncio.to_thread(status, host="localhost:1") == 200


def test_paths_begin_with_the_name_of_their_service() -> None:
    found = set()
    for module in pkgutil.walk_packages(apis.__path__, f"{apis.__name__}."):
        if module.name.endswith("_pb2") and ".rpctest." not in module.name:
            api = import_module(module.name).DESCRIPTOR
            name = api.name.split("/")[1]
            paths = [
                binding.template.text
                for each in api.services_by_name.values()
                for binding in service_http_bindings(each)
            ]
            assert all(path.startswith(f"/v1/{name}/") for path in paths), paths
            found |= {name} if paths else set()
    assert {"lock", "registry", "broker"} <= found


async def test_the_root_of_the_json_api_does_not_go_to_the_other_handler(port: str) -> None:
    for path in "/v1", "/v1?a=b":
        assert (await request_json(port, "GET", path))[1]["status"] == "NOT_FOUND"
    assert await request_json(port, "GET", "/v10") == (200, "a page")
