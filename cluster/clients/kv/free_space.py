"""The condition with which a transaction in kv's system group requires free disk space.

The group accepts other writes on a full disk, because they keep the cluster's own processes registered.
"""

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb

HAS_FREE_SPACE = pb.Compare(key=b"/orrery/disk-full", target=pb.Compare.VERSION, result=pb.Compare.EQUAL, version=0)
"""The key never exists, so the comparison is true. On a full disk, kv rejects it with FAILED_PRECONDITION."""


def requires_free_space(request: pb.TxnRequest) -> bool:
    """Returns whether a transaction, or one in its success branch, has the condition HAS_FREE_SPACE."""
    if HAS_FREE_SPACE in request.compare:
        return True
    nested = (operation.request_txn for operation in request.success if operation.HasField("request_txn"))
    return any(map(requires_free_space, nested))
