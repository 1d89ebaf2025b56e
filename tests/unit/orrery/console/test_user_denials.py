"""The console reads with the operator's token, so it must apply a user's denials itself."""

from base64 import b64encode
from pathlib import Path

import pytest

from cluster.users.records import Grant
from orrery.console.users import ConsoleUsers
from runtime.real import EventLoopNet, SystemClock
from tests.unit.cluster.users.local_users import LocalUsers


@pytest.mark.parametrize(("action", "may_read"), [("read", False), ("describe", False), ("delete", True)])
async def test_denial_that_hides_a_topic_hides_the_brokers_data(tmp_path: Path, action: str, may_read: bool) -> None:
    users = LocalUsers("console", SystemClock())
    users.set_user(
        "ann", Grant("broker", ("read",)), Grant("broker", (action,), deny=True, kind="topic").for_name(b"t")
    )
    (tmp_path / "keys").write_bytes(b64encode(b"k" * 32))
    console = ConsoleUsers(str(tmp_path / "keys"), ["kv.test:1"], EventLoopNet(), cluster="c", has_tls=False)
    console._access.install(users.directory)
    assert console.allows(console._access.principal(users.directory.users["ann"]), "read", "broker") == may_read
