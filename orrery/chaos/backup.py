"""Takes a backup under the traffic and faults of a chaos run, restores it into a second cluster, and checks that."""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from cluster.deployment.catalog import SERVICES, import_service_module, services_with_module
from lab.sim.scenario_config import InvariantViolation
from orrery.addresses.port_ranges import reserve_ports
from orrery.chaos.runner import FAULT_INTERVAL_S, POLL_INTERVAL_S, STEADY_S_MAX, RecoveryFailed, RestoreResult
from orrery.supervision.layout import PORT_SPAN
from plugin.chaos.restore_check import RestoreCheck
from plugin.chaos.traffic import ClusterAccess
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState

PART = "operations.restore_check"
STEADY_WRITES = 5
"""Writes that each service must acknowledge before the backup begins."""
ATTEMPTS_WITHOUT_FAULTS = 2
"""A backup may fail during a fault, for example without a quorum. It is repeated this often after the last fault."""
START_S_MAX = 300.0
"""Maximum seconds for the restored cluster to start, while the original still runs on the same machine."""
CLEAN_S_MAX = 30.0

ClusterAccessFactory = Callable[[ClusterDirectory, ClusterState, str], ClusterAccess]


class BackupCheck:
    """The backup of one chaos run."""

    def __init__(
        self,
        directory: ClusterDirectory,
        site: ClusterAccess,
        services: Sequence[str],
        scratch: Path,
        log: Callable[[str], None],
    ) -> None:
        """Prepares the check. `scratch` is an empty directory for the repository and the restored cluster."""
        self._directory = directory
        self._site = site
        self._log = log
        self._repository = str(scratch / "repository")
        self._restored = ClusterDirectory(str(scratch / "restored"))
        self._checks: dict[str, RestoreCheck] = {
            name: import_service_module(name, PART).RESTORE_CHECK(site)
            for name in services_with_module(PART)
            if name in services
        }
        targets = [target for name in self._checks for target in SERVICES[name].refers_to if target in site.addresses]
        self._services = ",".join(dict.fromkeys([*self._checks, *targets]))
        self._is_complete = False
        self.may_begin: Callable[[], bool] = lambda: True
        """A callback that delays the backup while it returns False and faults are still being injected."""

    async def back_up_during(self, inject_faults: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Starts the checks' clients, and takes a backup while `inject_faults` runs. Raises RecoveryFailed."""
        checks = self._checks.values()
        if not checks:
            return await inject_faults()
        tasks: list[asyncio.Task[None]] = []
        try:
            try:
                async with asyncio.timeout(STEADY_S_MAX):
                    await asyncio.gather(*(check.retry(check.prepare) for check in checks))
                tasks += [asyncio.create_task(client) for check in checks for client in check.clients()]
                for count in range(1, STEADY_WRITES + 1):
                    async with asyncio.timeout(STEADY_S_MAX):
                        while any(check.acknowledged < count for check in checks):  # noqa: ASYNC110
                            await asyncio.sleep(POLL_INTERVAL_S)
            except TimeoutError:
                slow = ", ".join(name for name, check in self._checks.items() if check.acknowledged < STEADY_WRITES)
                raise RecoveryFailed(f"{slow} did not acknowledge the writes before the backup in time") from None
            faults = asyncio.create_task(inject_faults())
            backup = asyncio.create_task(self._back_up(faults))
            tasks += [faults, backup]
            await faults
            await backup
            _, late = await asyncio.wait(tasks, timeout=STEADY_S_MAX)
            if late:
                raise RecoveryFailed(f"{len(late)} clients of the backup check are still waiting for a response")
            await asyncio.gather(*tasks)
            self._is_complete = True
        except InvariantViolation as error:
            raise RecoveryFailed(str(error)) from error
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _back_up(self, faults: "asyncio.Task[None]") -> None:
        """Repeats the backup until it succeeds, and then stops the checks' clients. Raises RecoveryFailed."""
        await asyncio.sleep(FAULT_INTERVAL_S)  # The backup begins with the first fault.
        while not self.may_begin() and not faults.done():  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL_S)
        attempts_left = ATTEMPTS_WITHOUT_FAULTS
        while True:
            is_under_faults = not faults.done()
            if not is_under_faults:
                attempts_left -= 1
            self._log("backup started")
            for check in self._checks.values():
                check.on_backup_started()
            try:
                await _run_orrery(self._directory, "backup", self._repository, "--services", self._services)
                break
            except OperatorError as error:
                if not attempts_left:
                    raise RecoveryFailed(str(error)) from error
                if is_under_faults:
                    self._log("backup interrupted, which is expected during faults; retrying")
                else:
                    self._log(f"retrying the backup: {error}")
        self._log("backup completed")
        for check in self._checks.values():
            check.on_backup_completed()
            check.stop()

    async def restore_and_verify(self, access: ClusterAccessFactory) -> dict[str, RestoreResult]:
        """Returns the result of each service, or none if there is no backup. Raises OperatorError."""
        if not self._is_complete:
            return {}
        self._log("restoring the backup into a second cluster")
        with reserve_ports("127.0.0.1", PORT_SPAN) as port_base:
            options = "--services", self._services, "--port-base", str(port_base)
            await _run_orrery(self._restored, "restore", self._repository, *options)
            state = self._restored.require_state()
            check_classes = [
                import_service_module(name, PART).RESTORE_CHECK
                for name in services_with_module(PART)
                if name in state.services
            ]
            settings = [f"--set={setting}" for check_class in check_classes for setting in check_class.isolation]
            try:
                await _run_orrery(self._restored, "up", "--detach", "--timeout", f"{START_S_MAX:g}", *settings)
                self._log("checking the restored cluster")
                site = access(self._restored, self._restored.require_state(), self._site.run)
                results = await asyncio.gather(*(check.verify(site) for check in self._checks.values()))
            finally:
                await _run_orrery(self._restored, "down")
        return {name: RestoreResult(*result) for name, result in zip(self._checks, results, strict=True)}

    async def clean_up(self) -> None:
        """Removes the checks' data from the original cluster, as far as it responds."""

        async def clean_up(check: RestoreCheck) -> None:
            with suppress(*check.failures):
                async with asyncio.timeout(CLEAN_S_MAX):
                    await check.clean_up()

        await asyncio.gather(*map(clean_up, self._checks.values()))


async def _run_orrery(directory: ClusterDirectory, *argv: str) -> None:
    """Runs `orrery` in a subprocess, and terminates it if this call is cancelled. Raises OperatorError."""
    # Without -P, a module in the working directory, such as an application's `plugin.py`, would replace a layer.
    command = [sys.executable, "-P", "-m", "orrery.main", *argv, "--data-dir", str(directory.root)]
    process = await asyncio.create_subprocess_exec(
        *command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, start_new_session=True
    )
    try:
        _, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    if process.returncode:
        _, _, reason = errors.decode(errors="replace").strip().rpartition("\n")  # The last line.
        raise OperatorError(f"`orrery {argv[0]}` failed: {reason}")
