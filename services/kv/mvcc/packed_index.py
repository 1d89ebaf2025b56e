"""A packed form of the key index that takes a fifth of the memory, used for cold keys and on disk."""

from collections.abc import Iterator
from operator import attrgetter

import msgspec

from services.kv.mvcc.history import KeyHistory
from structures.btree import BTree

_lease_of = attrgetter("lease")
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[list[bytes], list[KeyHistory]]).decode


class PackedKeys(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A run of adjacent keys and their histories, packed into bytes. Implements `structures.btree.PackedPairs`."""

    first: bytes
    count: int
    is_leased: bool
    data: bytes

    def unpack(self) -> tuple[list[bytes], list[KeyHistory]]:
        return _decode(self.data)


def pack_leaves(tree: BTree[bytes, KeyHistory], bound: bytes) -> Iterator[PackedKeys]:
    """Yields each leaf of `tree` in serialized form, with the key histories up to `bound`, the revision at which the
    tree was cloned. Attributes may reflect later writes. Unchanged leaves also stay packed in the tree.
    """
    for leaf in tree.leaves():
        if isinstance(leaf.packed, PackedKeys):
            yield leaf.packed
            continue
        keys = leaf.keys
        histories = leaf.values
        if not keys:
            return  # The tree is empty.
        # A key whose history was compacted since the clone may have no records left.
        is_present = max([history.records[-1] if history.records else bound for history in histories]) < bound
        if not is_present:
            histories = [history.copy_with_records_before(bound) for history in histories]
            keys = [key for key, history in zip(keys, histories, strict=True) if history.records]
            histories = [history for history in histories if history.records]
        if keys:
            is_leased = any(map(_lease_of, histories))
            packed = PackedKeys(keys[0], len(keys), is_leased, _encode((keys, histories)))
            if is_present:
                leaf.pack(packed)
            yield packed
