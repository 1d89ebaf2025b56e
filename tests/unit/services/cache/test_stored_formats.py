"""Log entries and snapshots written by release 0.3 are readable, and this release writes the same entries."""

import asyncio
import json
from pathlib import Path

import msgspec
import pytest

import services.cache.main  # noqa: F401  # Defines all commands.
from cluster.replica.commands import StateCodec, encode
from services.cache.isolation.merging import OfflineLogEntry, decode_entry
from services.cache.node import Node
from services.cache.replication.snapshot import CacheStateMachine
from services.cache.replication.state import CacheState
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness

RECORDED = json.loads(Path(__file__).with_name("recorded_22bb1ed0.json").read_text())
EXPECTED = {
    "Reign": ("BeginEpoch", {"epoch": 7, "primary": 2, "address": "h:1"}),
    "Introduction": ("AnnounceAddresses", {"member": 2, "addresses": {"redis": "h:2"}, "incarnation": 9}),
    "Recall": ("RecallShards", {"shards": [1, 2]}),
    "Revoke": ("RevokeDelegation", {"delegation": -1}),
    "Reclaim": ("ReclaimShards", {"delegation": -2}),
    "Settled": ("AdvanceMergeWatermark", {"member": 2, "heard": 11}),
    "Effects": ("Effects", {"epoch": 7, "number": 1, "time": 12, "is_mark": True}),
    "Errand": ("ForwardedCommand", {"sender": 1, "number": 2, "protocol": 3, "epoch": 7}),
    "Answer": ("ForwardedReply", {"sender": 1, "number": 2, "data": b"+OK\r\n"}),
    "Hearing": ("SetPubSubInterest", {"member": 2, "has_subscribers": True}),
    "Compared": ("PrimaryDigests", {"mark": (7, 1), "branches": [b"ab"]}),
    "Offer": ("MergeOffer", {"member": 2}),
}


def decoded(tag):
    return StateCodec(CacheState).decode_command(bytes.fromhex(RECORDED["commands"][tag]))


@pytest.mark.parametrize("tag", RECORDED["commands"])
def test_a_recorded_command_decodes_and_keeps_its_tag_and_field_names(tag):
    command = decoded(tag)
    name, fields = EXPECTED[tag]
    assert type(command).__name__ == name
    assert {field: getattr(command, field) for field in fields} == fields
    recorded = msgspec.msgpack.decode(bytes.fromhex(RECORDED["commands"][tag]))
    assert recorded.items() <= msgspec.msgpack.decode(encode(command)).items()


def test_a_recorded_offline_log_entry_decodes():
    assert decode_entry(decoded("Offer").entries[0]) == OfflineLogEntry(5, 4, [(0, [b"DEL", b"k"])])


def test_a_recorded_snapshot_is_restored():
    clock = ManualClock()
    state = CacheState(Node(clock, SeededRandomness()), lambda: [1, 2, 3])

    async def chunks():
        for chunk in RECORDED["snapshot"]:
            yield bytes.fromhex(chunk)

    asyncio.run(CacheStateMachine(state).restore(chunks()))
    assert (state.epoch, state.primary, state.address, state.stream.number) == (7, 2, "h:1", 2)
    assert (state.incarnations, state.subscribed_members) == ({2: 9}, {2})
    delegation = state.delegations.by_id[-1]
    assert (delegation.member, delegation.incarnation, delegation.parts) == (3, 9, [b"\x91"])
    assert (state.progress.merged, state.progress.settled) == ({3: 4}, {2: 11})
    client = Client(state.node, clock)
    assert [client("GET", "k"), client("PEXPIRETIME", "k"), client("HGET", "h", "f")] == [b"v", 9999999999999, b"v"]
    assert [client("SISMEMBER", "s", "m"), client("ZSCORE", "z", "m"), client("XLEN", "x")] == [1, 1.5, 1]
