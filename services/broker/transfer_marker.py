"""Proves to a backup that nothing passed between the shards while it read them.

A hold can miss a broker that restarts or is unreachable. Whatever that broker proposes is
applied by all the others, so comparing two markers of any one broker detects it.
"""

from hashlib import blake2b

import msgspec

from services.broker.node import BrokerNode


class TransferMarker:
    """A value that changes when a transaction is decided or completed, or a moved message leaves its source queue."""

    def __init__(self, node: BrokerNode) -> None:
        self._node = node
        self._process = node.random.bytes(16)
        """Distinguishes the markers before and after a restart, which resets the counters."""

    async def read(self) -> bytes:
        """Returns the marker, which covers all commands that were committed before the call. Raises ReplicaError."""
        marker = blake2b(self._process, digest_size=16)
        for shard in self._node.shards:
            await shard.read_barrier()
            # Opening a transaction changes neither the number of the next undecided one nor `is_prepared`.
            transactions = [
                (each.current_or_next_transaction, each.is_prepared) for each in shard.transactions.ids.values()
            ]
            marker.update(msgspec.msgpack.encode((shard.queues.transfers, transactions)))
        return marker.digest()
