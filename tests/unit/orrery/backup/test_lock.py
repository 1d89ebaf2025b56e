"""The repository lock: exclusion, renewal, and what a process may do after it has lost the lock."""

import asyncio
import json
import os
import socket
import time

import pytest

from orrery.backup import lock as module
from orrery.backup.lock import LEASE_S, LOCK_FILE, LockLost, RepositoryLock, hold_lock
from orrery.backup.repository import Repository
from orrery.backup.storage import FolderStorage
from plugin.errors import OperatorError
from plugin.local.liveness import process_start_time
from tests.unit.orrery.backup.fake_cluster import back_up
from tests.unit.orrery.backup.memory_storage import MemoryStorage


def old_lease(host="elsewhere", start="", age_s=0.0):
    """Returns a lock file as release 0.3 writes it."""
    return json.dumps({"host": host, "pid": os.getpid(), "start": start, "told_s": time.time() - age_s}).encode()


@pytest.mark.parametrize(
    "earlier",
    [None, b"not JSON", old_lease(age_s=LEASE_S + 1), old_lease(age_s=-1e9)],
    ids=["none", "bad", "expired", "future"],
)
async def test_one_of_many_simultaneous_processes_gets_the_lock(tmp_path, earlier):
    if earlier is not None:
        await FolderStorage(tmp_path).put(LOCK_FILE, earlier)
    locks = [RepositoryLock(FolderStorage(tmp_path)) for _ in range(6)]
    errors = await asyncio.gather(*(lock.acquire() for lock in locks), return_exceptions=True)
    assert errors.count(None) == 1
    assert all(f"process {os.getpid()}" in str(error) for error in errors if error is not None)
    await locks[errors.index(None)].release()
    await RepositoryLock(FolderStorage(tmp_path)).acquire()


async def test_a_lease_on_this_machine_lasts_as_long_as_its_process():
    host = socket.gethostname()
    await RepositoryLock(MemoryStorage({LOCK_FILE: old_lease(host, "an earlier process")})).acquire()
    for lease in (old_lease(host, process_start_time(os.getpid()), age_s=10 * LEASE_S), old_lease()):
        with pytest.raises(OperatorError, match="another backup"):
            await RepositoryLock(MemoryStorage({LOCK_FILE: lease})).acquire()


async def test_a_process_in_another_container_is_not_assumed_dead():
    lease = json.loads(old_lease(socket.gethostname(), "invisible")) | {"pid_namespace": "pid:[1]"}
    with pytest.raises(OperatorError, match="another backup"):
        await RepositoryLock(MemoryStorage({LOCK_FILE: json.dumps(lease).encode()})).acquire()


async def test_renewal_survives_failed_requests_and_lost_responses(monkeypatch):
    monkeypatch.setattr(module, "RENEW_S", 0.001)
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    storage = MemoryStorage()
    script = ["fail", "fail", "lose", "fail"]
    renewed = asyncio.Event()

    async def before(operation, name):
        if script[:1] == ["fail"]:
            raise OSError(script.pop(0))

    async def after(operation, name):
        if script:
            raise OSError(script.pop(0))
        renewed.set()

    async with hold_lock(storage) as lock:
        storage.before = before
        storage.after = after
        await renewed.wait()
        await lock.renew()


async def test_former_holder_does_not_touch_successor_lease():
    storage = MemoryStorage()
    async with hold_lock(storage) as lock:
        storage.files[LOCK_FILE] = successor = old_lease()
        for call in (lock.renew, lock.ensure_held):
            with pytest.raises(LockLost):
                await call()
    assert storage.files[LOCK_FILE] == successor


@pytest.mark.parametrize(
    ("moment", "message", "manifests"),
    [("orrery-chunks/", "has taken over", 1), ("orrery-copies/2", "orrery backup verify", 2)],
    ids=["before the commit", "during the commit"],
)
async def test_a_backup_that_lost_the_lock_fails_and_deletes_nothing(moment, message, manifests):
    storage = MemoryStorage()
    repository = Repository(storage)
    await back_up(repository, {"kv/state": b"old"})
    existing = set(storage.files)

    async def after(operation, name):
        if name.startswith(moment):
            storage.files[LOCK_FILE] = old_lease()

    storage.after = after
    with pytest.raises(OperatorError, match=message):
        await back_up(repository, {"kv/state": b"new"}, keep=1)
    assert existing <= set(storage.files)
    assert len(await repository.list_names()) == manifests


async def test_a_suspended_process_does_not_resume_garbage_collection(capsys):
    uncommitted = f"orrery-chunks/ab/{'ab' * 32}"
    storage = MemoryStorage()
    clock = [time.time()]

    async def before(operation, name):
        if (operation, name) == ("list", "orrery-chunks") and any(file.endswith(".json") for file in storage.files):
            clock[0] += 2 * LEASE_S
            storage.files |= {LOCK_FILE: old_lease(), uncommitted: b"of the successor"}

    storage.before = before
    await back_up(Repository(storage), {"kv/state": b"state"}, now_s=lambda: clock[0])
    assert uncommitted in storage.files
    assert "is complete, but" in capsys.readouterr().err
