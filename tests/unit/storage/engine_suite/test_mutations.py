"""Mutation tests: the engine suite must fail when a safeguard is disabled."""

from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.errors import HypothesisException
from hypothesis.stateful import run_state_machine_as_test

from storage.btree.space import FREE, SpaceMap
from tests.unit.storage.engine_suite.durable import DurableEngineMachine
from tests.unit.storage.engine_suite.test_btree import BTreeMachine
from tests.unit.storage.engine_suite.test_lsm import LsmMachine

EXAMPLES_MAX = 100


def suite_fails(machine: type[DurableEngineMachine]) -> bool:
    """Returns whether the suite fails within EXAMPLES_MAX histories."""
    try:
        run_state_machine_as_test(
            machine,
            settings=settings(
                max_examples=EXAMPLES_MAX,
                stateful_step_count=50,
                deadline=None,
                derandomize=True,
                database=None,
                phases=[Phase.generate],
                report_multiple_bugs=False,
                suppress_health_check=list(HealthCheck),
            ),
        )
    except HypothesisException:
        raise
    except Exception:  # noqa: BLE001  # whichever way it shows
        return True
    return False


class LyingBTree(BTreeMachine):
    def __init__(self) -> None:
        super().__init__()
        self.disk.lie_about_sync = True


class LyingLsm(LsmMachine):
    def __init__(self) -> None:
        super().__init__()
        self.disk.lie_about_sync = True


@pytest.mark.slow
@pytest.mark.parametrize("machine", [LyingBTree, LyingLsm])
def test_suite_detects_disk_that_ignores_syncs(machine: type[DurableEngineMachine]) -> None:
    assert suite_fails(machine)


def test_suite_detects_immediate_page_reuse(monkeypatch: pytest.MonkeyPatch) -> None:
    free: Callable[..., None] = SpaceMap.free

    def free_at_once(self: SpaceMap, page: int, count: int = 1) -> None:
        free(self, page, count)
        self.state[page : page + count] = bytes((FREE,)) * count
        self.free_pages += count

    monkeypatch.setattr(SpaceMap, "free", free_at_once)
    assert suite_fails(BTreeMachine)


@pytest.mark.slow
def test_suite_detects_snapshots_that_pin_no_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    release: Callable[..., None] = SpaceMap.reclaim_through
    monkeypatch.setattr(SpaceMap, "reclaim_through", lambda self, commit: release(self, 1 << 62))
    assert suite_fails(BTreeMachine)
