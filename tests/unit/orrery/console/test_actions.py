from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings

from net.http import HttpError
from orrery.console.actions import ActionRunner
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from tests.unit.mutations import mutations_of


@given(mutations_of(b'{"command":"partition","nodes":["n1"],"one_way":true}'))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
async def test_arbitrary_body_raises_only_client_errors(tmp_path: Path, body: bytes) -> None:
    """There is no cluster, so even valid actions fail."""
    with pytest.raises((HttpError, OperatorError)):
        await ActionRunner(ClusterDirectory(str(tmp_path))).run(body)
