"""The console records history while no browser is connected, and a new page starts from that history."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.pipeline import FAILED
from cluster.pipeline.core import HEALTH
from orrery.console import history as module
from orrery.console import samples
from orrery.console.clusters import LocalCluster
from orrery.console.history import HistoryWriter
from orrery.console.observer import ClusterObserver
from orrery.console.sampler import HistorySampler
from plugin.local.state import ClusterDirectory
from tests.unit.orrery.console.test_console import Cluster


def test_each_history_file_starts_with_full_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LINES_MAX", 3)
    path = tmp_path / "history"
    # The second writer simulates a new process that continues the first one's file.
    for first, writer in ((0, HistoryWriter(path)), (4, HistoryWriter(path))):
        for number in range(first, first + 4):
            writer.append({"at_s": number}, {"cuts": []})
    older, newer = ([json.loads(line) for line in file.read_text().splitlines()] for file in HistoryWriter(path).files)
    assert [line["moment"]["at_s"] for line in older + newer] == [3, 4, 5, 6, 7]
    assert ["cuts" in line for line in older + newer] == [True, True, False, True, False]


def test_the_idle_sampler_uses_the_labels_of_the_pipeline_without_importing_it() -> None:
    assert (samples.FAILED, samples.HEALTH) == (FAILED, HEALTH)
    program = "import sys, orrery.console.sampler; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"asyncio", "ssl", "cluster.pipeline"}.intersection(modules)


def test_history_records_kills_without_viewers(cluster: Cluster) -> None:
    assert cluster.up() == 0
    directory = ClusterDirectory(str(cluster.directory.root))
    sampler = HistorySampler(directory.state_file, directory.console_targets_path, directory.console_history)
    sampler.record_sample()
    sampler.record_sample()
    assert cluster.run("kill", "kv-2") == 0
    sampler.record_sample()
    with directory.console_history.open("a") as file:
        file.write('{"moment": {"at_')  # A torn write, as on a full disk.
    moments, changes = ClusterObserver(LocalCluster(directory)).load_history()
    assert len(moments) == 3
    assert [[process.state for process in each.processes] for each in changes] == [
        ["running", "running", "running"],
        ["running", "killed", "running"],
    ]
