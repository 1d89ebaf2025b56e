"""Process identity on systems without /proc."""

import os
import shutil

import pytest

from plugin.local import liveness
from plugin.local.liveness import process_start_time


@pytest.mark.skipif(shutil.which("ps") is None, reason="needs ps")
def test_without_proc_the_identity_does_not_depend_on_the_time_zone(monkeypatch):
    monkeypatch.setattr(liveness, "_IS_LINUX", False)
    monkeypatch.setenv("TZ", "AAA+5")
    start = process_start_time(os.getpid())
    monkeypatch.setenv("TZ", "BBB-9")
    assert start is not None
    # Linux's ps derives the time from the boot time, which can move by a second.
    assert process_start_time(os.getpid()).split(":")[0] == start.split(":")[0]
