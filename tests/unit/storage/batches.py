from storage.engine import WriteBatch
from storage.lsm.columns import ExpiringValue


def range_deletion(low: bytes, high: bytes) -> WriteBatch:
    """Returns a batch that deletes every key with low <= key < high."""
    batch = WriteBatch()
    batch.delete_range(low, high)
    return batch


def merge_batch(key: bytes, operand: bytes) -> WriteBatch:
    """Returns a batch that merges `operand` into the value of `key`."""
    batch = WriteBatch()
    batch.merge(key, operand)
    return batch


def expiring_batch(key: bytes, value: bytes, expires_ms: int) -> WriteBatch:
    """Returns a batch with an expiring value. No service writes one, but the LSM engine's table format has them."""
    batch = WriteBatch()
    batch.plain = False
    batch.operations.append((key, ExpiringValue(value, expires_ms)))
    return batch
