"""`orrery recover` for a service whose shards are on different nodes, on the logs of stopped nodes."""

import asyncio
from pathlib import Path

import pytest

from cluster.placement.survivors import Survivor
from cluster.raft.core.types import Configuration, SnapshotMeta
from cluster.replica.bootstrap import BootstrapState, write_bootstrap_log
from cluster.service.members import member_id
from orrery.backup.service import service_backup
from orrery.maintenance.recover_shards import _recover
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from runtime.real import real_runtime

NODES = [f"documents-{number}" for number in range(1, 5)]


def test_a_corrupt_log_counts_as_lost(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The survivor's groups also get the service's recovery commands."""
    directory = ClusterDirectory(str(tmp_path))
    state = ClusterState("127.0.0.1", 20_000, "standard", "token", {name: NodeState("documents") for name in NODES})
    ids = {name: member_id(state.cluster_token, name) for name in NODES}
    meta = SnapshotMeta(0, 1, Configuration(frozenset(ids.values())))
    seeds = [BootstrapState(group, meta, None, [b"command"]) for group in (1, 2)]
    survivor, corrupt = NODES[:2]

    async def recover() -> Survivor:
        for name in (survivor, corrupt):
            directory.data_path(name).mkdir(parents=True)
            await write_bootstrap_log(real_runtime(str(directory.data_path(name))), ids[name], seeds)
        (directory.data_path(corrupt) / "raft/incarnation").write_bytes(b"corrupt")
        await _recover(directory, state, "documents", dict.fromkeys(NODES, "noon"), yes=True)
        return await Survivor.read(ids[survivor], real_runtime(str(directory.data_path(survivor))))

    logs = asyncio.run(recover()).logs
    assert f"The log of {corrupt} is corrupt" in capsys.readouterr().out
    for group in (1, 2):
        assert logs[group].configuration.voters == {ids[survivor]}
        commands = service_backup("documents").recovery_entries(group, logs[group].term)
        assert [logs[group].entries_after(1)[0].data] == commands
