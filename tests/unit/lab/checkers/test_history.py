import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lab.checkers.history import (
    NEVER,
    History,
    HistoryLimits,
    HistoryRecorder,
    HistoryUnreadable,
    canonical_json,
    open_recorder,
    pair_events,
    parse_events,
    read_history,
)


def history(*lines: str, limits: HistoryLimits | None = None) -> History:
    return pair_events(parse_events((line.encode() + b"\n" for line in lines), limits))


def test_an_invocation_is_joined_with_its_completion() -> None:
    [write, read] = history(
        '{"process": 0, "type": "invoke", "f": "write", "key": "a", "value": 1, "time": 5, "index": 0}',
        '{"process": 1, "type": "invoke", "f": "read", "key": "a", "time": 6, "index": 1}',
        "",
        '{"process": 0, "type": "ok", "f": "write", "key": "a", "value": 1, "time": 9, "index": 2}',
        '{"process": 1, "type": "ok", "f": "read", "value": 1, "time": 12, "index": 7}',
    ).operations
    assert (write.number, write.invoked, write.completed, write.invoked_ns, write.completed_ns) == (0, 1, 4, 5, 9)
    assert (read.outcome, read.input, read.output, read.key, read.line_range) == ("ok", None, 1, "a", "lines 2-5")
    assert not write.precedes(read)


def test_info_and_missing_completions_are_indeterminate() -> None:
    info, missing = history(
        '{"process": 0, "type": "invoke", "f": "write", "value": 1}',
        '{"process": 0, "type": "info", "f": "write", "value": 1, "error": "timed out"}',
        '{"process": 0, "type": "invoke", "f": "write", "value": 2}',
    ).operations
    assert (info.outcome, info.completed) == (missing.outcome, missing.completed) == ("info", NEVER)
    assert not info.precedes(missing)
    assert missing.line_range == "line 3, no answer"


def test_nemesis_events_are_skipped() -> None:
    assert len(history('{"process": "nemesis", "type": "info", "f": "cut", "value": ["a", "b"]}')) == 0


@pytest.mark.parametrize(
    ("lines", "where", "what"),
    [
        (["{"], 1, "not a valid JSON event"),
        (["[1]"], 1, "Expected `object`"),
        (
            ['{"process": 0, "type": "invoke", "f": "r"}', '{"process": 0, "type": "invoke", "f": "r"}'],
            2,
            "an open operation from line 1",
        ),
        (['{"process": 0, "type": "ok", "f": "r"}'], 1, "has no invocation"),
        (['{"process": 0, "type": "invoke", "f": "r"}', '{"process": 0, "type": "ok", "f": "w"}'], 2, "completes r"),
        (['{"process": 0, "type": "done", "f": "r"}'], 1, r"\$.type"),
        (['{"process": null, "type": "invoke", "f": "r"}'], 1, r"\$.process"),
        (['{"process": true, "type": "invoke", "f": "r"}'], 1, r"\$.process"),
        (['{"process": 0, "type": "invoke", "f": ""}'], 1, r"\$.f"),
        (['{"process": 0, "type": "invoke", "f": "r", "key": [1]}'], 1, r"\$.key"),
        (['{"process": 0, "type": "invoke", "f": "r", "time": 0.5}'], 1, r"\$.time"),
        (['{"process": 0, "type": "invoke", "f": "r", "valeu": 1}'], 1, "unknown field `valeu`"),
        (
            [
                '{"process": 0, "type": "invoke", "f": "r", "index": 3}',
                '{"process": 0, "type": "ok", "f": "r", "index": 3}',
            ],
            2,
            "index",
        ),
        (['{"process": 0, "type": "invoke", "f": "r", "value": ' + "[" * 13 + "]" * 13 + "}"], 1, "nested"),
        (['{"process": 0, "type": "invoke", "f": "r", "value": ' + "[" * 100_000 + "}"], 1, "not a valid JSON event"),
    ],
)
def test_parse_error_names_line(lines: list[str], where: int, what: str) -> None:
    with pytest.raises(HistoryUnreadable, match=what) as caught:
        history(*lines)
    assert caught.value.line == where


def test_size_limits_are_enforced() -> None:
    line = '{"process": "nemesis", "type": "info", "f": "x"}'
    with pytest.raises(HistoryUnreadable, match="longer than 10 bytes"):
        history(line, limits=HistoryLimits(line_bytes_max=10))
    with pytest.raises(HistoryUnreadable, match="line 3: the history is larger"):
        history(*[line] * 3, limits=HistoryLimits(file_bytes_max=2 * len(line) + 2))
    with pytest.raises(HistoryUnreadable, match="line 2: more than 1 events"):
        history(line, line, limits=HistoryLimits(events_max=1))


def test_oversized_line_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "long.jsonl"
    file.write_bytes(b"x" * 5_000_000)
    with pytest.raises(HistoryUnreadable, match="longer than"):
        read_history(file)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.text(max_size=3), lambda part: st.lists(part, max_size=3)
)
fields = st.fixed_dictionaries(
    {},
    optional={
        "process": st.integers(0, 2) | json_values,
        "type": st.sampled_from(["invoke", "ok", "fail", "info"]) | json_values,
        "f": st.sampled_from(["read", "write"]) | json_values,
        "key": json_values,
        "value": json_values,
        "time": json_values,
        "index": json_values,
    },
)


@settings(deadline=None)
@given(st.lists(st.binary(max_size=40) | fields.map(lambda line: json.dumps(line).encode()), max_size=8))
def test_any_bytes_are_read_or_refused(lines: list[bytes]) -> None:
    refused_at = 1
    found = 0
    try:
        found = len(pair_events(parse_events(lines)))
    except HistoryUnreadable as error:
        refused_at = error.line
    assert 1 <= refused_at <= max(1, len(lines))
    assert found <= len(lines)


def test_recording_is_flushed_per_line_and_round_trips(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    times = iter(range(100, 1000, 100))
    with open_recorder(file, lambda: next(times)) as recorder:
        write = recorder.invoke(0, "write", "a", {"x": [1]})
        assert file.read_bytes().count(b"\n") == 1
        read = recorder.invoke(1, "read", "a")
        recorder.record_fault("cut", ["n1", "n2"])
        recorder.ok(write)
        recorder.fail(read, error="refused")
        recorder.info(recorder.invoke(1, "write", "a", 2))
        assert file.read_bytes().count(b"\n") == 7
    first, second, third = read_history(file).operations
    assert (first.outcome, first.input, first.invoked_ns, first.completed_ns) == ("ok", {"x": [1]}, 100, 400)
    assert (second.outcome, third.outcome) == ("fail", "info")
    with pytest.raises(FileExistsError), open_recorder(file, lambda: 0):
        pass


def test_recorder_rejects_unpaired_events() -> None:
    recorder = HistoryRecorder(lambda line: None, lambda: 0)
    call = recorder.invoke(0, "read")
    with pytest.raises(ValueError, match="operation open"):
        recorder.invoke(0, "read")
    recorder.ok(call)
    with pytest.raises(ValueError, match="no open operation"):
        recorder.ok(call)


def test_canonical_form_distinguishes_equal_python_values() -> None:
    assert len({canonical_json(1), canonical_json(True), canonical_json(1.0), canonical_json("1")}) == 4
    assert canonical_json({"b": 1, "a": 2}) == canonical_json({"a": 2, "b": 1})
