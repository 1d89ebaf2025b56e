"""Tests that a failpoint runs its action only while it is armed."""

from collections.abc import Iterator

import pytest

from runtime.failpoints import FailpointError, arm, disarm, disarm_all, failpoint, register

SITE = register("test.site")
OTHER = register("test.other")


@pytest.fixture(autouse=True)
def disarmed() -> Iterator[None]:
    yield
    disarm_all()


def test_action_runs_only_while_armed() -> None:
    done: list[str] = []

    def pass_both() -> list[str]:
        done.clear()
        failpoint(SITE)
        failpoint(OTHER)
        return done

    assert pass_both() == []
    arm(SITE, lambda: done.append("site"))
    assert pass_both() == ["site"]
    arm(OTHER, lambda: done.append("other"), skip=2)
    assert pass_both() == pass_both() == ["site"]
    assert pass_both() == ["site", "other"]
    disarm(SITE)
    disarm(SITE)
    assert pass_both() == ["other"]
    disarm_all()
    assert pass_both() == []


def test_unknown_failpoint_error_lists_known_ones() -> None:
    with pytest.raises(FailpointError, match=r"nope.*test\.other, .*test\.site"):
        arm("nope", lambda: None)
