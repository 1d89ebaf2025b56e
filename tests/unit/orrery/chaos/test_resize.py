"""`orrery chaos --grow-to`: the membership changes, and their order relative to a fault."""

import random
import threading
from types import SimpleNamespace

import pytest

from orrery.chaos import resize
from orrery.chaos.plan import Fault
from plugin.errors import OperatorError


def test_services_grow_and_shrink_by_the_same_number_of_nodes() -> None:
    services = resize.resized_services(["kv", "documents"], 6)
    assert list(map(str, resize.additions(services, 6))) == ["add documents"] * 3
    leaving = {change.leaving for change in resize.removals(services, 6, random.Random(1))}
    assert len(leaving & {f"documents-{number}" for number in range(1, 7)}) == 3


@pytest.mark.parametrize(
    ("service", "size", "message"),
    [("kv", 6, "needs a service whose replicas move"), ("search", 3, "from 4 to 9"), ("objects", 10, "from 4 to 9")],
)
def test_impossible_size_is_rejected(service: str, size: int, message: str) -> None:
    with pytest.raises(OperatorError, match=message):
        resize.resized_services([service], size)


def test_removal_runs_during_the_fault_and_is_repeated_if_it_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    events = []
    is_struck = threading.Event()
    nodes = {"search-2": None}

    def run_orrery(directory: object, *argv: str) -> None:
        if "healed" in events and "failed" in events:
            events.append(" ".join(argv))
            return
        assert is_struck.wait(10)
        events.append("failed")
        raise OperatorError("no leader")

    monkeypatch.setattr(resize, "run_orrery", run_orrery)
    fault = Fault(lambda *_: is_struck.set(), lambda *_: events.append("healed"))
    fault = resize.during_change(fault, resize.MemberChange("search", "search-2"))
    directory = SimpleNamespace(require_state=lambda: SimpleNamespace(nodes=nodes))
    fault.strike(directory, ["search-1"])
    fault.heal(directory, ["search-1"])
    assert (sorted(events[:2]), events[2:]) == (["failed", "healed"], ["remove search-2"])
