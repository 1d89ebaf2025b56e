"""The identity of a cluster: a random ID that the first backup assigns and that a restore does not carry over.

It is stored in kv's system group, where a backup finds it both through `--data-dir` and through `--registry`. A local
cluster, which may have no kv, also keeps it in each member's data directory. It ends with the data in both places, so a
cluster that is rebuilt on empty disks gets a new one, even with the same keys and token.
"""

import asyncio
import secrets
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from cluster.deployment.topology import Node
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from cluster.service.data_directory import FILE as OWNER_FILE
from plugin.backup.source import RPC_TIMEOUT_S, PeerClient, PeerReplicaHost
from plugin.backup.system_keys import IDENTITY_KEY
from plugin.errors import OperatorError
from plugin.local.state import write_atomically
from runtime import Net
from runtime.terminal import print_error

FILE = "cluster-identity"
KV = "kv"
IDENTITY_BYTES = 8


def cluster_identity(nodes: Sequence[Node], net: Net, data_dirs: Sequence[Path] = ()) -> str:
    """Returns the cluster's ID, assigning one if it has none, or "" if the ID cannot be determined now.

    `data_dirs` are the data directories of a local cluster's processes, which cache the ID.
    """
    files = [directory / FILE for directory in data_dirs if (directory / OWNER_FILE).exists()]
    stored = {file: file.read_text(errors="replace") for file in files if file.exists()}
    known = next(iter(stored.values()), "")
    identity = known or secrets.token_hex(IDENTITY_BYTES)
    if any(node.service.name == KV for node in nodes):
        try:
            # The caller may be inside an event loop.
            with ThreadPoolExecutor(1) as pool:
                identity = pool.submit(asyncio.run, _get_or_store_identity(nodes, net, identity)).result()
        except OperatorError as error:
            if not known:
                print_error(f"warning: the cluster's identity is unknown: {error}")
            return known
    for file in files:
        if stored.get(file) != identity:
            with suppress(OSError):  # A full disk must not prevent a backup.
                write_atomically(file, identity)
    return identity


async def _get_or_store_identity(nodes: Sequence[Node], net: Net, candidate: str) -> str:
    """Returns the cluster identity in kv, first storing `candidate` if there is none. Raises OperatorError."""
    read = pb.RangeRequest(key=IDENTITY_KEY)
    create = pb.TxnRequest(
        compare=[pb.Compare(key=IDENTITY_KEY, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=IDENTITY_KEY, value=candidate.encode()))],
    )

    async def try_member(member: PeerReplicaHost) -> str:
        # Read first: kv rejects writes while its disks are full.
        while not (found := await KVStub(member.channel).Range(read, timeout=RPC_TIMEOUT_S)).kvs:
            await KVStub(member.channel).Txn(create, timeout=RPC_TIMEOUT_S)
        return found.kvs[0].value.decode()

    source = PeerClient.for_service(KV, nodes, net)
    try:
        return await source.call_any_member(try_member)
    finally:
        await source.close()
