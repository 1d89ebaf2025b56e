"""The common names that can identify a user."""

from argparse import Namespace

import pytest

from orrery.users.certificates import check_common_name
from orrery.users.edits import list_rows
from plugin.errors import OperatorError
from runtime.real import SystemClock
from tests.unit.cluster.users.local_users import LocalUsers


def test_a_stored_assignment_of_a_gateway_certificate_is_ignored(capsys: pytest.CaptureFixture[str]) -> None:
    users = LocalUsers("kv", SystemClock())
    users.set_user("ann")
    users.commit(lambda change: change.update_user("ann", certificates=("gateway-1", "gateway-team")))
    assert users.access.find_certificate("gateway-1") is None
    assert users.access.find_certificate("gateway-team") is not None
    list_rows(Namespace(action="list"), users.directory)
    assert "gateway-1 of the user ann is ignored" in capsys.readouterr().err


def test_only_the_names_of_nodes_are_rejected() -> None:
    for name in "scheduler", "search-api", "shop-1":
        check_common_name(name)
    for name in "gateway", "gateway-1", "kv-2", "console":
        with pytest.raises(OperatorError, match="own processes"):
            check_common_name(name)
