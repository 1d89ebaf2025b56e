"""Safety mechanisms that `--without` disables, one at a time. The checkers must detect each omission."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from cluster.replica import ReplicaError
from cluster.replica.group_commit import Batcher
from lab.sim.scenario_config import Patch
from services.telemetry.records.scanning import BatchScanner
from services.telemetry.tsdb import commands
from services.telemetry.tsdb.commands import AppendSamples, BeginBlock, CommitBlock
from services.telemetry.tsdb.machine import TsdbMachine
from services.telemetry.tsdb.state import BATCH, TsdbState, record_key
from services.telemetry.tsdb.store import TimeSeriesStore

_submit = Batcher.submit
_restore = TsdbMachine.restore
_append = AppendSamples.apply
_begin_block = BeginBlock.apply
_commit_block = CommitBlock.apply


async def _submit_without_waiting(batcher: Batcher[Any, None], item: object, size: int) -> None:
    async def submit() -> None:
        with suppress(ReplicaError):
            await _submit(batcher, item, size)

    asyncio.get_running_loop().create_task(submit())


def _overwrite_frozen_head(command: BeginBlock, state: TsdbState) -> int:
    state.manifest.frozen_index = 0
    return _begin_block(command, state)


def _delete_all_batches(command: CommitBlock, state: TsdbState) -> None:
    """Commits a block and wrongly deletes all sample batches, even newer ones: a bug for mutation testing."""
    _commit_block(command, state)
    for index in state.batch_indexes:
        state.delete(record_key(BATCH, index))


def _append_without_delta_dedup(command: AppendSamples, state: TsdbState) -> dict[int, str]:
    """Injects a bug: forgets the time of each series' last delta, so that repeated deltas are added again."""
    state.totals.update({series_id: (-1, total) for series_id, (_, total) in state.totals.items()})
    return _append(command, state)


def _append_in_any_epoch(command: AppendSamples, state: TsdbState) -> dict[int, str]:
    """Applies an append without the epoch check that rejects series IDs looked up before a deletion."""
    with suppress(KeyError):
        return _append(replace(command, epoch=state.manifest.epoch), state)
    return {}


async def _restore_without_head(machine: TsdbMachine, chunks: AsyncIterator[bytes]) -> None:
    """Restores a snapshot but keeps the old head block: a deliberate bug for mutation testing."""
    old = machine.state
    await _restore(machine, chunks)
    machine.state.head = old.head


SAFEGUARDS: Mapping[str, Patch] = {
    "commit_before_ack": lambda: patch.object(Batcher, "submit", _submit_without_waiting),
    "metrics_read_barrier": lambda: patch.object(TimeSeriesStore, "read_barrier", AsyncMock(return_value=[])),
    "stale_read_warning": lambda: patch.object(BatchScanner, "add_warning", lambda *_: None),
    "block_fencing": lambda: patch.object(commands, "_require_pending_block", lambda *_: None),
    "resume_frozen_head": lambda: patch.object(BeginBlock, "apply", _overwrite_frozen_head),
    "keep_unsealed_batches": lambda: patch.object(CommitBlock, "apply", _delete_all_batches),
    "idempotent_deltas": lambda: patch.object(AppendSamples, "apply", _append_without_delta_dedup),
    "series_epoch": lambda: patch.object(AppendSamples, "apply", _append_in_any_epoch),
    "rebuild_head": lambda: patch.object(TsdbMachine, "restore", _restore_without_head),
}
"""`commit_before_ack`: a write is acknowledged only after its batch is committed. `metrics_read_barrier`: PromQL
queries wait for all acknowledged writes. `stale_read_warning`: a span or log query without a quorum carries a warning.
`block_fencing`: a superseded block cannot be written or committed. `resume_frozen_head`: a new leader finishes an
interrupted seal. `keep_unsealed_batches`: a seal deletes only the batches that it covers. `idempotent_deltas`: a
retried delta is counted once. `rebuild_head`: installing a snapshot rebuilds the head. `series_epoch`: a write
that refers to a deleted series is rejected and built again.
"""
