"""Tests the keys that the request log shows for a transaction."""

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from cluster.pipeline import ClientRequest
from services.kv.permissions import PERMISSIONS
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline


def describe(transaction: TxnRequest) -> ClientRequest:
    Recorder(pipeline := new_pipeline())
    request = ClientRequest(pipeline.protocol("etcd").operation("Txn", PERMISSIONS["KV/Txn"]), "")
    request.describe(transaction)
    return request


def put(key: bytes) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key))


def test_keys_come_from_comparisons_and_nested_branches():
    nested = RequestOp(request_txn=TxnRequest(failure=[put(b"c")]))
    transaction = TxnRequest(compare=[Compare(key=b"a")], success=[put(b"a"), put(b"b")], failure=[nested])
    assert describe(transaction).resources == (b"a", b"b", b"c")


def test_omitted_comparisons_are_indicated():
    assert describe(TxnRequest(compare=[Compare(key=b"%d" % number) for number in range(17)])).has_more_resources


def test_operations_without_keys_count_toward_the_limit():
    empty = RequestOp(request_txn=TxnRequest())
    assert describe(TxnRequest(success=[put(b"first"), *[empty] * 1000, put(b"last")])).resources == (b"first",)
