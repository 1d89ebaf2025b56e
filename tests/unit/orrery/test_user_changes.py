"""The errors of `orrery users` while kv is unavailable, and the state file of a cluster with users."""

import json
from argparse import Namespace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from cluster.clients.kv import KvUnavailable
from orrery.users import session
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState


@pytest.mark.parametrize(
    ("definite", "error", "text"), [(True, KvUnavailable, "timeout"), (False, OperatorError, "may still take effect")]
)
async def test_an_unknown_outcome_is_reported(definite: bool, error: type[Exception], text: str) -> None:
    async def commit(*_: object, **__: object) -> None:
        raise KvUnavailable(grpc.StatusCode.UNAVAILABLE, "timeout", definite=definite)

    store: Any = SimpleNamespace(commit=commit)
    with pytest.raises(error, match=text):
        await session._change(Namespace(action="remove", json=False), store, None)


@pytest.mark.parametrize(("keys_file", "version"), [("", 1), ("membership.keys", 2)])
def test_released_versions_cannot_read_a_cluster_with_users(tmp_path: Path, keys_file: str, version: int) -> None:
    """Release 0.3 accepts format 1 and ignores unknown fields, so it would start the nodes without users."""
    directory = ClusterDirectory(str(tmp_path))
    directory.save(ClusterState("127.0.0.1", 20000, "small", "token", users_keys_file=keys_file))
    assert json.loads(directory.state_file.read_text())["format"] == version
    assert directory.require_state().users_keys_file == keys_file
