"""Merged layers against a model that applies them one by one, oldest first."""

from collections.abc import AsyncIterator
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage.engine import NoMergeOperator
from storage.lsm.columns import NOT_FOUND, Entry, ExpiringValue, KeyEntryColumns, MergeOperands, NotFound
from storage.lsm.lookup import RunLookup, SortedRun, find_in_layers, visible_value
from storage.lsm.merge import MergePurpose, merge_column_batches, merge_layers
from storage.lsm.statistics import Counters
from storage.lsm.table_reader import TableReader
from storage.merge_operators import AppendOperator
from tests.unit.storage.lsm.table_files import Tables, columns_of, comparable, run_sync

NOW_MS = 1000
KEYS = [bytes([97 + number // 3, 97 + number % 3]) for number in range(12)]
keys_strategy = st.sampled_from(KEYS)
entry_strategy: st.SearchStrategy[Entry] = st.one_of(
    st.binary(min_size=1, max_size=3),
    st.none(),
    st.lists(st.binary(max_size=2), min_size=1, max_size=3).map(MergeOperands),
    st.builds(ExpiringValue, st.binary(max_size=2), st.sampled_from([1, NOW_MS, NOW_MS + 1])),
)
pairs_strategy: st.SearchStrategy[dict[bytes, Entry]] = st.one_of(
    st.dictionaries(keys_strategy, entry_strategy, max_size=10),
    st.dictionaries(keys_strategy, st.binary(min_size=1, max_size=3), max_size=10),
)
ranges_strategy: st.SearchStrategy[list[tuple[bytes, bytes]]] = st.one_of(
    st.just([]), st.lists(st.tuples(keys_strategy, keys_strategy), max_size=2)
)
Layers = list[tuple[dict[bytes, Entry], list[tuple[bytes, bytes]]]]
layers_strategy: st.SearchStrategy[Layers] = st.lists(st.tuples(pairs_strategy, ranges_strategy), max_size=5)
bound = st.one_of(st.none(), keys_strategy)


def model_of(layers: Layers) -> dict[bytes, Entry]:
    """Returns the combined entry of each key. `layers` is ordered newest first."""
    model: dict[bytes, Entry] = {}
    for pairs, ranges in reversed(layers):
        for key in KEYS:
            if any(low <= key < high for low, high in ranges):
                model[key] = None
        for key, entry in pairs.items():
            if not isinstance(entry, MergeOperands) or key not in model:
                model[key] = entry
                continue
            older = model[key]
            if isinstance(older, MergeOperands):
                model[key] = MergeOperands(older.operands + entry.operands)
            elif isinstance(older, ExpiringValue):
                model[key] = ExpiringValue(older.value + b"".join(entry.operands), older.expires_ms)
            else:
                model[key] = (older or b"") + b"".join(entry.operands)
    return model


def resolve_entries(model: dict[bytes, Entry], purpose: MergePurpose) -> dict[bytes, object]:
    settled: dict[bytes, object] = {}
    for key, entry in model.items():
        if isinstance(entry, ExpiringValue):
            entry = None if entry.expires_ms <= NOW_MS else entry.value if purpose is MergePurpose.READ else entry
        if isinstance(entry, MergeOperands):
            joined = b"".join(entry.operands)
            entry = MergeOperands([joined]) if purpose is MergePurpose.MIDDLE else joined
        if entry is not None or purpose is MergePurpose.MIDDLE:
            settled[key] = comparable(entry)
    return settled


async def open_layers(tables: Tables, layers: Layers) -> list[TableReader]:
    # Small blocks produce a wide variety of merge windows.
    return [await tables.make(pairs, ranges, block_bytes=20) for pairs, ranges in layers]


@settings(max_examples=250, deadline=None)
@given(layers_strategy, bound, bound, st.booleans())
def test_merged_scan_matches_model(layers: Layers, low: bytes | None, high: bytes | None, reverse: bool) -> None:
    async def play() -> None:
        readers = await open_layers(Tables(), layers)
        expected = [
            (key, value)
            for key, value in sorted(resolve_entries(model_of(layers), MergePurpose.READ).items())
            if (low is None or low <= key) and (high is None or key < high)
        ]
        found: list[tuple[bytes, object]] = []
        for pairs in merge_layers(readers, low, high, reverse=reverse, operator=AppendOperator(), now_ms=NOW_MS):
            found += pairs
        assert found == (expected[::-1] if reverse else expected)

    run_sync(play())


@settings(max_examples=250, deadline=None)
@given(layers_strategy, st.sampled_from([MergePurpose.BOTTOM, MergePurpose.MIDDLE]), st.integers(0, 5))
def test_partial_compaction_preserves_reads(layers: Layers, purpose: MergePurpose, split: int) -> None:
    """Compacts the upper layers, or the lower ones for BOTTOM, and compares reads before and after."""

    async def play() -> None:
        tables = Tables()
        upper = layers[:split]
        lower = layers[split:]
        chosen = upper if purpose is MergePurpose.MIDDLE else lower
        readers = await open_layers(tables, chosen)
        ranges = [reader.range_deletes for reader in readers]
        made: dict[bytes, Entry] = {}
        async for columns in merge_column_batches(
            [reader.iter_chunks() for reader in readers],
            ranges,
            purpose=purpose,
            operator=AppendOperator(),
            now_ms=NOW_MS,
        ):
            assert columns.plain == all(isinstance(entry, bytes) for entry in columns.entries)
            made.update(zip(columns.keys, columns.entries, strict=True))
        kept = [pair for each in ranges for pair in each] if purpose is MergePurpose.MIDDLE else []
        compacted: Layers = [(made, kept), *lower] if purpose is MergePurpose.MIDDLE else [*upper, (made, [])]
        if purpose is MergePurpose.BOTTOM:
            assert not any(entry is None or isinstance(entry, MergeOperands) for entry in made.values())
        # Operands above an entry that expired at the bottom lose their base value: see `stack`.
        expired = {key for pairs, _ in lower for key, entry in pairs.items() if isinstance(entry, ExpiringValue)}
        before = resolve_entries(model_of(layers), MergePurpose.READ)
        after = resolve_entries(model_of(compacted), MergePurpose.READ)
        assert {key: value for key, value in after.items() if key not in expired} == {
            key: value for key, value in before.items() if key not in expired
        }

    run_sync(play())


@settings(max_examples=200, deadline=None)
@given(layers_strategy)
def test_lookup(layers: Layers) -> None:
    async def play() -> None:
        readers = await open_layers(Tables(), layers)
        model = model_of(layers)
        lookup = RunLookup([SortedRun([reader]) for reader in readers], AppendOperator(), Counters())
        for key in [*KEYS, b"zz"]:
            expected = comparable(model[key]) if key in model else NOT_FOUND
            for answer in (find_in_layers(readers, key, AppendOperator()), lookup.find(key)):
                assert (answer if answer is NOT_FOUND else comparable(answer)) == expected
                assert visible_value(answer, AppendOperator(), NOW_MS) == resolve_entries(model, MergePurpose.READ).get(
                    key
                )

    run_sync(play())


@settings(max_examples=100, deadline=None)
@given(pairs_strategy, st.sets(st.integers(1, 11), max_size=3), bound, bound, ranges_strategy)
def test_a_run_reads_as_one_table(
    pairs: dict[bytes, Entry],
    cuts: set[int],
    low: bytes | None,
    high: bytes | None,
    ranges: list[tuple[bytes, bytes]],
) -> None:
    async def play() -> None:
        tables = Tables()
        whole = await tables.make(pairs, ranges, block_bytes=20)
        edges = [b"", *(KEYS[cut] for cut in sorted(cuts)), b"\xff"]
        parts = [
            await tables.make(
                {key: entry for key, entry in pairs.items() if start <= key < end},
                ranges if start == b"" else [],
                block_bytes=20,
            )
            for start, end in pairwise(edges)
        ]
        run = SortedRun(parts)
        assert run.range_deletes == whole.range_deletes

        def seen(answer: Entry | NotFound) -> object:
            return answer if answer is NOT_FOUND else comparable(answer)

        assert [seen(run.find(key)) for key in KEYS] == [seen(whole.find(key)) for key in KEYS]
        for reverse in (False, True):
            found = [key for columns in columns_of(run, low, high, reverse=reverse) for key in columns.keys]
            assert sorted(found) == [key for columns in columns_of(whole, low, high) for key in columns.keys]

    run_sync(play())


async def test_overlapping_tables_cannot_form_run() -> None:
    tables = Tables()
    one = await tables.make({b"a": b"1", b"c": b"2"})
    other = await tables.make({b"b": b"3"})
    with pytest.raises(ValueError, match="overlap"):
        SortedRun([one, other])


async def test_operands_without_operator_raise() -> None:
    table = await Tables().make({b"a": MergeOperands([b"1"])})
    with pytest.raises(NoMergeOperator):
        list(merge_layers([table], None, None, operator=None, now_ms=0))
    with pytest.raises(NoMergeOperator):
        visible_value(find_in_layers([table], b"a", None), None, 0)


async def test_windows_of_one_layer_pass_through() -> None:
    """The lists of non-overlapping layers are passed through without copying."""
    one = KeyEntryColumns([b"a", b"b"], [b"1", b"2"], True)
    other = KeyEntryColumns([b"c"], [b"3"], True)

    async def stream(*parts: KeyEntryColumns) -> AsyncIterator[KeyEntryColumns]:
        for part in parts:
            yield part

    merged = [
        columns
        async for columns in merge_column_batches(
            [stream(other), stream(one)], [[], []], purpose=MergePurpose.MIDDLE, operator=None, now_ms=0
        )
    ]
    assert [columns.keys for columns in merged] == [[b"a", b"b"], [b"c"]]
    assert merged[0].keys is one.keys
    assert merged[1].entries is other.entries


async def test_range_delete_hides_base_value_from_operands() -> None:
    tables = Tables()
    newer = await tables.make({b"k": MergeOperands([b"new"])}, [(b"a", b"z")])
    older = await tables.make({b"k": b"old", b"l": b"old"})
    for find in (
        RunLookup([SortedRun([newer]), SortedRun([older])], AppendOperator(), Counters()).find,
        lambda key: find_in_layers([newer, older], key, AppendOperator()),
    ):
        assert find(b"k") == b"new"
        assert find(b"l") is None
    (pairs,) = merge_layers([newer, older], None, None, operator=AppendOperator(), now_ms=0)
    assert list(pairs) == [(b"k", b"new")]
