"""A replica decodes a large change of the catalog in steps, and applies it atomically."""

import msgspec
import pytest

from cluster.replica import CommandRefused
from cluster.replica.command_machine import StructStateMachine
from services.search.catalog.model import DECODED_BYTES_PER_STEP, Catalog, ChangeCatalog, Index


def encode_change(indexes):
    """Returns the command as every release writes it."""
    return msgspec.msgpack.encode({"type": "ChangeCatalog", "version": 0, "indexes": indexes, "templates": {}})


def test_a_large_change_is_decoded_in_steps_and_takes_effect_in_the_last():
    mappings = {"_meta": {"text": "x" * DECODED_BYTES_PER_STEP}}
    indexes = {name: Index(name, at, 0, {}, mappings) for at, name in enumerate("abcd")}
    state = Catalog(0, old := {"old": Index("old", 9, 0, {}, {})})
    command = msgspec.msgpack.decode(data := encode_change({"old": None} | indexes), type=ChangeCatalog)
    assert msgspec.msgpack.encode(command) == data
    assert [(state.version, state.indexes == old) for _ in command.apply(state)] == [(0, True)] * 3
    assert state == Catalog(1, indexes)


def test_a_small_change_is_applied_at_once():
    machine = StructStateMachine(Catalog())
    indexes = {"a": Index("a", 1, 0, {}, {})}
    assert machine.apply([(1, encode_change(indexes)), (2, encode_change(indexes))]) == [True, False]
    assert machine.state == Catalog(1, indexes)


@pytest.mark.parametrize("entry", [7, {"name": "b"}])
def test_a_change_with_an_undecodable_entry_has_no_effect(entry):
    machine = StructStateMachine(Catalog())
    (result,) = machine.apply([(1, encode_change({"a": Index("a", 1, 0, {}, {}), "b": entry}))])
    assert (type(result), machine.state) == (CommandRefused, Catalog())
