"""Converts between etcd's requests and responses and the history format (docs/checkers.md, `kv`)."""

from typing import Any

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from lab.checkers.history import Json


def prefix_range_request(prefix: str, **options: Any) -> pb.RangeRequest:
    """Returns a request for all keys with a prefix."""
    return pb.RangeRequest(key=prefix.encode(), range_end=prefix_end(prefix.encode()), **options)


def to_get_result(found: KeyValue | None, revision: int | None, *, versions: bool) -> Json:
    """Converts a get's result to the history format. `revision` is the revision from the response header."""
    result: dict[str, Json] = {"value": None if found is None else found.value.decode()}
    if found is not None:
        result |= {"create_revision": found.create_revision, "mod_revision": found.mod_revision}
        if versions:
            result["version"] = found.version
    if revision is not None:
        result["revision"] = revision
    return result


def build_equality_compare(key: str, target: str, operand: int | str) -> pb.Compare:
    """Builds an etcd transaction comparison that tests for equality."""
    value = operand.encode() if isinstance(operand, str) else operand
    kind = pb.Compare.CompareTarget.Value(target.removesuffix("_revision").upper())
    compare = pb.Compare(result=pb.Compare.EQUAL, target=kind, key=key.encode())
    setattr(compare, target, value)
    return compare


def put_op(key: str, value: str, lease: int = 0) -> pb.RequestOp:
    """Returns a put operation for a transaction."""
    return pb.RequestOp(request_put=pb.PutRequest(key=key.encode(), value=value.encode(), lease=lease))


def get_op(key: str) -> pb.RequestOp:
    """Builds the etcd RequestOp that reads one key in a transaction."""
    return pb.RequestOp(request_range=pb.RangeRequest(key=key.encode()))


def delete_op(key: str) -> pb.RequestOp:
    """Returns a delete operation for a transaction."""
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key.encode()))


def to_request_op(step: Any) -> pb.RequestOp:
    """Converts a history's `["put", key, value]`, `["get", key]` or `["delete", key]` to an operation."""
    name, key, *value = step
    if name == "put":
        return put_op(key, *value)
    if name == "get":
        return get_op(key)
    return delete_op(key)


def to_txn_request(value: Any) -> pb.TxnRequest:
    """Converts a history's `txn` to a request. All its comparisons test equality."""
    return pb.TxnRequest(
        compare=[build_equality_compare(key, target, operand) for key, target, _, operand in value.get("compare", ())],
        success=[to_request_op(step) for step in value.get("then", ())],
        failure=[to_request_op(step) for step in value.get("else", ())],
    )


def to_txn_result(answer: pb.TxnResponse, *, versions: bool) -> Json:
    """Converts an etcd TxnResponse to the JSON form in which the simulation records results."""
    results: list[Json] = []
    for response in answer.responses:
        if response.HasField("response_range"):
            pairs = response.response_range.kvs
            pair = pairs[0] if pairs else None
            results.append(to_get_result(pair, revision=None, versions=versions))
        elif response.HasField("response_delete_range"):
            results.append({"deleted": response.response_delete_range.deleted})
        else:
            results.append(None)
    return {"succeeded": answer.succeeded, "revision": answer.header.revision, "results": results}
