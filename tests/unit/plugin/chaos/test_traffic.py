"""The history file of a chaos run, and the downtime derived from it."""

from pathlib import Path

import pytest

from lab.checkers.history import read_history
from plugin.chaos.traffic import OperationHistoryFile


def test_events_are_written_immediately(tmp_path: Path) -> None:
    history = OperationHistoryFile(tmp_path / "history.jsonl")
    history.ok(history.invoke("client", "put", "a", 1), {"revision": 2})
    history.invoke("client", "put", "a", 2)
    assert [each.outcome for each in read_history(history.path).operations] == ["ok", "info"]
    with pytest.raises(FileExistsError):
        OperationHistoryFile(history.path)
    history.close()


def test_downtime_is_longest_gap_between_acknowledged_writes(tmp_path: Path) -> None:
    history = OperationHistoryFile(tmp_path / "history.jsonl")
    second = 1_000_000_000
    history.acknowledged_ns += [second * each for each in (1, 2, 6, 7)]
    assert history.longest_write_gap_s(0, 10 * second) == 4
    assert history.longest_write_gap_s(5 * second, 8 * second) == 1
    assert history.longest_write_gap_s(7 * second, 10 * second) == 3, "nobody was answered up to the end"
    before = len(history.acknowledged_ns)
    history.ok(history.invoke("client", "get", "a"))
    assert len(history.acknowledged_ns) == before, "who is cut off may still answer reads"
    history.close()
