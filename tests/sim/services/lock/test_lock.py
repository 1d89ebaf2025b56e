from pathlib import Path

import pytest

from lab.checkers.history import read_history
from lab.sim.single_run import run_seed


def test_stale_holders_are_fenced(tmp_path: Path) -> None:
    """Stale lock holders do attempt writes, and fencing rejects them."""
    for seed in range(2, 7):
        (path,) = run_seed("lock-late", seed, histories_dir=tmp_path).histories
        writes = [each for each in read_history(path).operations if each.f == "fenced-write"]
        assert sum(write.outcome == "ok" for write in writes) > 20
        if any(write.outcome == "fail" for write in writes):
            return
    pytest.fail("no client wrote late")
