"""The keeper runs commands, and leaves no process behind."""

import asyncio
import fcntl
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from plugin.local.liveness import process_start_time
from runtime.real import keeper as keeper_module
from runtime.real import keeper_process
from runtime.real.keeper import Keeper, unprivileged_account

ENVIRONMENT = {"PATH": os.defpath}
on_linux = pytest.mark.skipif(not Path("/proc/self").exists(), reason="requires /proc and a subreaper")


@asynccontextmanager
async def started(directory, shared=()):
    lines = asyncio.Queue()
    keeper = Keeper(unprivileged_account("nobody"), lines.put_nowait)
    try:
        await keeper.start(str(directory / "lock"), shared)
        yield keeper, lines
    finally:
        await keeper.close()


async def test_commands_get_their_input_and_report_their_exit_codes(tmp_path):
    async with started(tmp_path) as (keeper, lines):
        keeper.spawn(["sh", "-c", "cat >&2; id -u >&2; exit 3"], ENVIRONMENT, stdin="input\n")
        assert await keeper.wait() == 3
        assert [await lines.get(), await lines.get()] == ["input", str(keeper.account.uid)]
        keeper.spawn([str(tmp_path / "missing")], ENVIRONMENT)
        assert await keeper.wait() == 127
        assert "cannot run" in await lines.get()
        keeper.spawn(["sleep", "60"], ENVIRONMENT)
        await keeper.stop(signal.SIGTERM, 30)
        assert await keeper.wait() == -signal.SIGTERM
    assert keeper.account.uid != 0
    assert not Path(keeper.temporary_directory).exists()


@pytest.mark.slow
@on_linux
async def test_a_daemon_ends_with_its_command(tmp_path):
    async with started(tmp_path) as (keeper, lines):
        # A shell's background job ignores SIGQUIT, so this also needs the SIGKILL that follows it.
        keeper.spawn(["sh", "-c", "setsid sleep 60 & echo $! >&2"], ENVIRONMENT)
        assert await keeper.wait() == 0
        assert process_start_time(int(await lines.get())) is None


@on_linux
async def test_a_shared_directory_is_accessible_below_a_private_one(tmp_path):
    (shared := tmp_path / "private" / "shared").mkdir(parents=True)
    shared.chmod(0o755)
    shared.parent.chmod(0o700)
    async with started(tmp_path, [str(shared)]) as (keeper, _):
        keeper.spawn(["ls", keeper.path(str(shared)) + "/"], ENVIRONMENT)
        assert await keeper.wait() == 0


async def test_the_temporary_directory_is_protected_from_cleaners(tmp_path):
    async with started(tmp_path) as (keeper, _):
        descriptor = os.open(keeper.temporary_directory, os.O_RDONLY)
        with pytest.raises(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(descriptor)
    os.utime(tmp_path / "lock", (0, 0))
    keeper_process.touch_files(str(tmp_path))
    assert (tmp_path / "lock").stat().st_atime > 0


async def test_a_second_keeper_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(keeper_module, "LOCK_S_MAX", 0.05)
    async with started(tmp_path):
        with pytest.raises(OSError, match="another process uses the data directory"):
            async with started(tmp_path):
                pass


@pytest.mark.slow
async def test_descendants_are_found_with_and_without_proc(tmp_path, monkeypatch):
    async with started(tmp_path) as (keeper, lines):
        keeper.spawn(["sh", "-c", "echo $$ >&2; exec sleep 60"], ENVIRONMENT)
        pid = int(await lines.get())
        found = keeper_process.descendants(os.getpid())
        with monkeypatch.context() as patch:
            patch.setattr(os.path, "exists", lambda _: False)
            assert pid in set(keeper_process.descendants(os.getpid())) & set(found)
    assert process_start_time(pid) is None
