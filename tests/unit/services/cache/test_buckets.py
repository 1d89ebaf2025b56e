"""Tests the buckets that adjacent slots share while they hold few keys."""

from services.cache.keyspace.buckets import KEYS_MAX, SHARED_SLOTS_MAX, distinct_buckets, slots_sharing_bucket
from services.cache.keyspace.slots import SLOTS, slot_of
from tests.unit.services.cache.client import Client

KEYS = 20_000


def test_buckets_split_without_losing_keys(client: Client) -> None:
    database = client.node.keyspace.databases[0]
    tagged = {b"{tag}%d" % number for number in range(3 * KEYS_MAX)}
    for key in tagged:
        client("SET", key, 1)
    assert set(database.slot_contents(slot_of(b"tag"))) == tagged
    assert len(slots_sharing_bucket(database.slots, slot_of(b"tag"))) == 1

    before = set[bytes](tagged)
    first = True
    scanned = set[bytes]()
    cursor = b"0"
    for number in range(KEYS):
        client("SET", b"%d" % number, number)
        if first or (cursor != b"0" and number % 20 == 0):
            cursor, found = client("SCAN", cursor, "COUNT", 50)
            scanned = scanned | set(found)
            first = False
    assert cursor == b"0"
    assert before <= scanned

    held = list(distinct_buckets(database.slots))
    assert sum(len(bucket) for _, bucket in held) == len(database) == KEYS + len(tagged)
    assert SLOTS // SHARED_SLOTS_MAX < len(held) < KEYS // KEYS_MAX * 2
    assert all(slot_of(key) in slots_sharing_bucket(database.slots, slot) for slot, bucket in held for key in bucket)
    client("FLUSHALL")  # Otherwise the fixture's replica check is slow.
