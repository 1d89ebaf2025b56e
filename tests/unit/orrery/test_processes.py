"""Forks on systems that lack Linux features."""

import os

import pytest

from orrery import processes


@pytest.mark.skipif(not os.path.exists("/proc/self/fd"), reason="needs /proc")
def test_a_fork_closes_descriptors_without_visiting_every_allowed_number(tmp_path, monkeypatch):
    ends, closerange = [], os.closerange
    monkeypatch.setattr(os, "sysconf", lambda _: 1 << 30)
    monkeypatch.setattr(os, "closerange", lambda first, end: (ends.append(end), closerange(first, min(end, 1 << 16))))
    with (tmp_path / "held").open("w") as held:

        def main():
            return int(ends[0] == 1 << 30 or os.path.exists(f"/proc/self/fd/{held.fileno()}"))

        assert processes.fork(main, tmp_path / "log", {}, tmp_path).wait() == 0
