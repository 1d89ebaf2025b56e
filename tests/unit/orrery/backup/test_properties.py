"""Two clusters back up into one repository while processes crash or are suspended, requests fail and files rot.

Checked after every round:

- A backup that reported success restores exactly, unless `verify` reports damage.
- `verify` names only files that the test has damaged, so no backup or prune ever damages another backup.
- A new backup is intact even if the files that it could reuse were damaged.
- A backup disappears only if its cluster has KEEP newer backups of each of its services.

The processes are tasks whose storage operations interleave in a seeded order.
"""

import asyncio
import itertools
import random

import pytest

from orrery.backup import files as files_module
from orrery.backup import lock, retention, transaction
from orrery.backup.lock import LEASE_S, LOCK_FILE, Lease
from orrery.backup.repository import Repository, manifest_path, next_backup_name
from plugin.backup.files import DamagedBackup
from plugin.errors import OperatorError
from tests.unit.orrery.backup.fake_cluster import back_up, read_back, verify_errors
from tests.unit.orrery.backup.memory_storage import MemoryStorage

pytestmark = pytest.mark.slow

ROUNDS = 20
KEEP = 2
SEEDS = range(8)
SERVICES = ("kv", "objects")


class Process(MemoryStorage):
    """The storage as one process sees it."""

    def __init__(self, world):
        super().__init__(world.files)
        self.world = world
        rng = world.rng
        self.fault = rng.choice([None, None, None, "crash", "errors", "suspension"])
        self.countdown = rng.randrange(1, 70)

    async def before(self, operation, name):
        for _ in range(self.world.rng.randrange(3)):
            await asyncio.sleep(0)
        self.countdown -= 1
        if self.fault == "crash" and self.countdown <= 0:
            raise OSError("the process has been killed")
        if self.fault == "errors" and self.world.rng.random() < 0.02:
            raise OSError("the request failed")
        # Storage cannot fence a deletion that is already on its way; docs/backup.md states this limit.
        if self.fault == "suspension" and self.countdown <= 0 and operation != "remove":
            self.fault = None
            self.world.now_s += LEASE_S + 1
            await self.world.run_backup()

    async def after(self, operation, name):
        if self.fault == "errors" and self.world.rng.random() < 0.05:
            raise OSError("the response was lost")


class World:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.passphrase = b"open sesame" if seed % 2 else None
        self.now_s = 1e9
        self.files = {}
        self.clusters = {"a": {}, "b": {}}
        self.succeeded = {}
        """The cluster and the files of each backup that reported success and has not expired."""
        self.committed = []
        """The name, cluster and services of every manifest that was ever seen, in order."""
        self.damaged = set()
        self.fresh = set()

    def repository(self, storage=None):
        return Repository(storage or MemoryStorage(self.files), self.passphrase)

    def change(self, files):
        """Both clusters use the same names, sizes and tokens, and sometimes the same content."""
        rng = self.rng
        for service in SERVICES:
            files[f"{service}/state"] = bytes([rng.randrange(4)]) * 300
        for name in [name for name in files if "blob" in name and rng.random() < 0.2]:
            files[name] = None
        files[f"objects/blob-{len(files)}"] = rng.randbytes(rng.choice([0, 100, 600]))

    async def run_backup(self):
        identity = self.rng.choice(list(self.clusters))
        self.change(self.clusters[identity])
        services = self.rng.choice([SERVICES, SERVICES, SERVICES[:1], SERVICES[1:]])
        files = {
            name: data
            for name, data in self.clusters[identity].items()
            if data is not None and name.startswith(services)
        }
        repository = self.repository(Process(self))
        keep = self.rng.choice([None, KEEP, KEEP])
        commit = repository.commit

        async def recording_commit(manifest, lock):
            self.committed.append((manifest.name, identity, services))
            await commit(manifest, lock)

        repository.commit = recording_commit
        try:
            manifest, _ = await back_up(repository, files, identity=identity, keep=keep, now_s=lambda: self.now_s)
        except (OSError, OperatorError):
            return
        self.succeeded[manifest.name] = identity, files
        self.fresh.add(manifest.name)

    def corrupt(self):
        # Random names would make the choice differ between runs, so this relies on the order of creation.
        names = [name for name in self.files if not name.endswith(".json") or self.rng.random() < 0.3]
        name = self.rng.choice(names or [LOCK_FILE])
        data = bytearray(self.files.get(name, b"") or b"?")
        data[int(self.rng.random() * (len(data) - 1))] ^= 1
        self.files[name] = self.rng.choice([bytes(data), bytes(data), bytes(data[: len(data) // 2])])
        if name == LOCK_FILE:
            self.files[name] = b"?"  # The effect of a flipped bit would depend on the host name and the process id.
        if name.startswith("orrery-chunks/") and self.rng.random() < 0.3:
            del self.files[name]
        self.damaged.add(name)

    async def check(self):
        repository = self.repository()
        names = await repository.list_names()
        errors = await verify_errors(repository) if names else {}
        for name, (identity, files) in list(self.succeeded.items()):
            if name not in names:
                position = [each[0] for each in self.committed].index(name)
                later = [services for _, cluster, services in self.committed[position + 1 :] if cluster == identity]
                for service in {file.partition("/")[0] for file in files}:
                    assert sum(service in services for services in later) >= KEEP, f"{name} expired too early"
                del self.succeeded[name]
            elif name in errors:
                assert name not in self.fresh, f"{name} was damaged from the start: {errors[name]}"
                assert all(error.split()[0] in self.damaged for error in errors[name]), errors[name]
                with pytest.raises(DamagedBackup):
                    await read_back(repository, name, files)
            else:
                assert await read_back(repository, name, files) == files, f"{name} restores other data"
        self.fresh.clear()
        # The operator removes unreadable manifests, which block garbage collection.
        for name in (await repository.read_catalog()).damaged:
            if self.rng.random() < 0.5:
                del self.files[manifest_path(name)]
                self.succeeded.pop(name, None)


async def run_scenario(seed):
    world = World(seed)
    for _ in range(ROUNDS):
        await asyncio.gather(*(world.run_backup() for _ in range(world.rng.choice([1, 1, 2, 3]))))
        await world.check()
        if world.rng.random() < 0.4:
            world.corrupt()
            await world.check()
        world.now_s += world.rng.choice([1, LEASE_S + 1, LEASE_S + 1])
    assert len(world.committed) >= 5, "too few backups to prove anything"


@pytest.fixture(autouse=True)
def separate_machines(monkeypatch):
    """Leases expire by the test's clock, although all tasks share one live process."""
    monkeypatch.setattr(Lease, "is_held", lambda lease, now_s: now_s - lease.renewed_s < LEASE_S)
    # A distinct second for each commit, so that the name of a failed commit is never used again.
    seconds = itertools.count(10**9)
    monkeypatch.setattr(transaction, "next_backup_name", lambda names, now_s: next_backup_name(names, next(seconds)))


@pytest.mark.parametrize("seed", SEEDS)
async def test_every_successful_backup_restores_or_verify_names_the_damage(seed):
    await run_scenario(seed)


async def do_nothing(*arguments):
    pass


async def trust_sizes(writer, chunk, real=files_module.ChunkedWriter._is_intact):
    writer._verifies = False
    return await real(writer, chunk)


MUTATIONS = {
    "there is no lock": [(lock.RepositoryLock, name, do_nothing) for name in ("acquire", "renew", "release")],
    "reused chunks are not verified": [(files_module.ChunkedWriter, "_is_intact", trust_sizes)],
    "files are reused across clusters": [(transaction, "_may_be_same_cluster", lambda *_: True)],
    "retention ignores clusters": [
        (transaction, "find_earlier_backups_of_cluster", lambda earlier, new: list(earlier))
    ],
    "garbage collection marks nothing": [(retention, "_mark_needed_files", do_nothing)],
}


@pytest.mark.parametrize("mutation", MUTATIONS)
async def test_the_checks_detect_a_missing_safeguard(mutation, monkeypatch):
    for patch in MUTATIONS[mutation]:
        monkeypatch.setattr(*patch)
    with pytest.raises(AssertionError, match=r"damaged from the start|orrery-chunks/|other data|too early"):  # noqa: PT012
        for seed in SEEDS:
            await run_scenario(seed)
