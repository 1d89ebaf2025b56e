"""`make release-programs` skips a path that a release lacks, so it would not notice a misspelled one."""

import subprocess

import pytest

from tests.upgrade.release import COMMITS, ROOT, release_skip_reason
from tests.upgrade.release_programs import APPLICATION_TESTS, CONFORMANCE_TESTS, RELEASES, SAMPLE_PROJECTS


def test_the_newest_release_has_every_listed_path() -> None:
    newest = RELEASES[-1]
    if reason := release_skip_reason(newest):
        pytest.skip(reason)
    listed = set(SAMPLE_PROJECTS)
    listed.update(f"tests/conformance/{name}" for name in CONFORMANCE_TESTS)
    listed.update(f"tests/programs/{name}" for name in APPLICATION_TESTS)
    command = ("git", "ls-tree", "-r", "-t", "--name-only", COMMITS[newest])
    present = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert listed.difference(present) == set()
