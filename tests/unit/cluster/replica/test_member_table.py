"""Tests of the member table: changes, duplicate log entries and snapshots."""

import pytest
from hypothesis import given

from cluster.replica import member_table
from cluster.replica.commands import CommandRefused
from cluster.replica.member_table import AddMember, MemberEntry, MemberTable, RemoveMember, SetInitialMembers
from tests.unit.mutations import mutations_of

ANN = MemberEntry("ann", "a:1")
BOB = MemberEntry("bob", "b:1")


def bootstrapped_table() -> MemberTable:
    table = MemberTable()
    for founders in {1: ANN, 2: BOB}, {1: ANN}:
        SetInitialMembers(founders).apply(table)
    return table


def test_add_update_and_remove_are_idempotent() -> None:
    table = bootstrapped_table()
    for address in "c:1", "c:1", "c:2":
        assert AddMember("cid", address, 3).apply(table) == 3
    assert AddMember("cid", "c:2", 4).apply(table) == 3
    for _ in range(2):
        RemoveMember(1).apply(table)
    assert table == MemberTable({2: BOB, 3: MemberEntry("cid", "c:2")}, {1: "ann"})


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (AddMember("cid", "b:1", 3), "AddressTaken"),
        (AddMember("ann", "a:1", 1), "MemberRemoved"),
        (RemoveMember(3), "NoSuchMember"),
        (RemoveMember(2), "LastMember"),
    ],
)
def test_invalid_change_is_rejected_without_effect(change: AddMember | RemoveMember, code: str) -> None:
    table = bootstrapped_table()
    RemoveMember(1).apply(table)
    with pytest.raises(CommandRefused, match=code):
        change.apply(table)
    assert table == MemberTable({2: BOB}, {1: "ann"})
    with pytest.raises(CommandRefused):
        change.apply(MemberTable())


def test_encoding_is_empty_initially_and_splits_from_suffix() -> None:
    assert MemberTable().encode() == b""
    for table in MemberTable(), bootstrapped_table():
        assert MemberTable.decode_prefix(table.encode() + b"rest") == (table, b"rest")


def test_damaged_bytes_are_refused_with_value_error() -> None:
    encoded = bootstrapped_table().encode()
    for length in range(len(member_table._MAGIC), len(encoded)):
        with pytest.raises(ValueError, match="not a table of members"):
            MemberTable.decode_prefix(encoded[:length])


@given(mutations_of(bootstrapped_table().encode()))
def test_mutated_bytes_raise_only_value_error(data: bytes) -> None:
    try:
        MemberTable.decode_prefix(data)
    except ValueError:
        pass
