"""Compares JSON transcoding with google.protobuf.json_format, then measures complete requests.

Run: .venv/bin/python -m bench.transcoding
"""

import asyncio
import json
import time
from collections.abc import Callable
from typing import Any

import grpc
from google.protobuf import json_format

from cluster.pb.etcd.etcdserverpb import rpc_pb2
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeResponse, ResponseHeader, TxnRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from net.http import Headers, Request
from net.rpc.in_process import InProcessServer
from net.rpc.transcoding import Transcoder
from net.rpc.transcoding.decoding import JsonDecoder, parse_json
from net.rpc.transcoding.encoding import JsonEncoder

RANGE = RangeResponse(
    header=ResponseHeader(cluster_id=2**63, member_id=2**62, revision=12345, raft_term=7),
    kvs=[
        KeyValue(key=b"key/%d" % number, value=b"v" * 100, create_revision=5, mod_revision=number + 6, version=9)
        for number in range(10)
    ],
    count=10,
)
TXN = json.dumps(
    {
        "compare": [{"key": "YQ==", "target": "MOD", "mod_revision": "17", "result": "EQUAL"}],
        "success": [{"request_put": {"key": "YQ==", "value": "djEyMzQ1Njc4OTA=", "lease": "7587"}}],
        "failure": [{"request_range": {"key": "YQ=="}}],
    }
)
SECONDS = 0.5


def rate(work: Callable[[], object]) -> float:
    """Returns calls per second, best of three."""
    best = 0.0
    for _ in range(3):
        done = 0
        start = time.perf_counter()
        while (elapsed_s := time.perf_counter() - start) < SECONDS:
            for _ in range(50):
                work()
            done += 50
        best = max(best, done / elapsed_s)
    return best


def measure_encoding() -> tuple[float, float]:
    encoder = JsonEncoder()

    def baseline() -> object:
        return json.dumps(json_format.MessageToDict(RANGE, preserving_proto_field_name=True), separators=(",", ":"))

    assert json.loads(encoder.encode(RANGE)) == json.loads(str(baseline()))
    return rate(lambda: encoder.encode(RANGE)), rate(baseline)


def measure_decoding() -> tuple[float, float]:
    decoder = JsonDecoder()

    def orrery() -> TxnRequest:
        message = TxnRequest()
        decoder.decode_into(message, parse_json(TXN)[0])
        return message

    def baseline() -> TxnRequest:
        return json_format.ParseDict(json.loads(TXN), TxnRequest(), ignore_unknown_fields=True)

    assert orrery() == baseline()
    return rate(orrery), rate(baseline)


async def measure_requests() -> float:
    async def handle_txn(request: Any, context: Any) -> RangeResponse:
        return RANGE

    calls = InProcessServer()
    handler = grpc.unary_unary_rpc_method_handler(handle_txn)
    calls.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("etcdserverpb.KV", {"Txn": handler}),))
    transcoder = Transcoder(rpc_pb2.DESCRIPTOR.services_by_name.values(), calls)
    request = Request("POST", "/v3/kv/txn", Headers((("host", "a"),)), TXN.encode(), "1.1", "127.0.0.1:9")
    best = 0.0
    for _ in range(3):
        done = 0
        start = time.perf_counter()
        while (elapsed_s := time.perf_counter() - start) < SECONDS:
            for _ in range(50):
                await transcoder(request)
            done += 50
        best = max(best, done / elapsed_s)
    return best


if __name__ == "__main__":
    for name, (orrery, baseline) in (
        ("encode 10 key-value pairs", measure_encoding()),
        ("decode a transaction", measure_decoding()),
    ):
        print(f"{name:26} {orrery:9,.0f}/s   json_format {baseline:9,.0f}/s   {orrery / baseline:.1f}x")
    print(f"{'complete requests':26} {asyncio.run(measure_requests()):9,.0f}/s")
