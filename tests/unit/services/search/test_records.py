"""The stored format of documents, and the purging of tombstones."""

from services.search.store.records import DropShard, PurgeTombstones, Records, Write, WriteDocuments, shard_key
from storage.memory.engine import MemoryEngine

KEY = shard_key(1, 2)


def apply(*commands):
    state = Records(MemoryEngine())
    for index, command in enumerate(commands, 1):
        state.begin_command(index)
        command.apply(state)
        state.commit_command()
    return state


def stored(state):
    return {key.replace(KEY, b"/"): value.hex() for key, value in state.scan(b"a", b"z")}


def test_records_have_the_recorded_bytes():
    state = apply(WriteDocuments(KEY, 7, [Write("a", b"{}", "r"), Write("b", b"")], refresh=True))
    assert KEY.hex() == "000000000000000102"
    assert stored(state) == {
        b"d/a": "9401010102",
        b"d/b": "9401010200",
        b"h/": "9701020207010200",
        b"s/\0\0\0\0\0\0\0\1": "9601a1610101a172c4027b7d",
        b"s/\0\0\0\0\0\0\0\2": "9601a1620102c0c400",
        b"t/\0\0\0\0\0\0\0\2": "62",
    }


def test_purge_keeps_recreated_documents_and_the_last_change():
    writes = [Write("purged", b""), Write("recreated", b""), Write("recreated", b"{}"), Write("last", b"")]
    commands = WriteDocuments(KEY, 1, writes), PurgeTombstones(KEY, 100)
    state = apply(*commands)
    assert [change.id for change in state.changes(KEY, 0, 10, 1000)] == ["recreated", "last"]
    assert state.document(KEY, "recreated").version == 2
    assert state.header(KEY).purged == 1
    assert b"d/purged" not in stored(state)
    assert not stored(apply(*commands, DropShard(KEY), PurgeTombstones(KEY, 100)))
