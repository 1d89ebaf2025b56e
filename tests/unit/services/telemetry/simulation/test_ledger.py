import pytest

from lab.sim.scenario_config import GuaranteeViolation
from services.telemetry.simulation.client import Record
from services.telemetry.simulation.ledger import Ledger

ACKNOWLEDGED = Record("log", "a", 1, 10)
UNCERTAIN = Record("log", "a", 2, 20)


@pytest.fixture
def ledger():
    ledger = Ledger()
    ledger.record_sent(ACKNOWLEDGED)
    ledger.record_sent(UNCERTAIN)
    ledger.record_acknowledged(ACKNOWLEDGED)
    return ledger


@pytest.mark.parametrize(
    ("returned", "message"),
    [
        ([UNCERTAIN], "did not return 1 durable"),
        ([ACKNOWLEDGED, ACKNOWLEDGED], "twice"),
        ([ACKNOWLEDGED._replace(value=11)], "11 instead of 10"),
        ([ACKNOWLEDGED, Record("log", "a", 3, 30)], "no client has sent"),
    ],
)
def test_lost_duplicated_changed_and_invented_records_are_violations(ledger, returned, message):
    with pytest.raises(GuaranteeViolation, match=message):
        ledger.check_read("node", ledger.required_records("log"), returned)


def test_an_unacknowledged_record_is_required_once_a_read_has_returned_it(ledger):
    ledger.check_read("node", ledger.required_records("log", "a"), [ACKNOWLEDGED])
    ledger.check_read("node", ledger.required_records("log", "a"), [ACKNOWLEDGED, UNCERTAIN])
    assert ledger.required_records("log", "a") == [ACKNOWLEDGED, UNCERTAIN]
    assert ledger.required_records("span") == []
