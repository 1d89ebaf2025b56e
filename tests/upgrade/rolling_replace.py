"""Replaces the processes of one release with those of another, under the workload of `orrery chaos`."""

import asyncio
import subprocess
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from cluster.deployment.catalog import services_with_module
from orrery.chaos.plan import START_S_MAX, Action, Fault
from orrery.chaos.run import local_cluster_access
from orrery.chaos.runner import ChaosOutcome, ChaosRun
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

RUN_S_MAX = 420.0
"""Ends a slow run before the timeout of test_rolling.py, which cancels all tasks at once and can hang a lock client."""
Step = tuple[Path, Sequence[str], Action]
"""A release's `orrery` executable, the nodes to restart with it, and the action that ends them: `stop` or `wipe`."""
TrafficFactory = Callable[[ClusterAccess, OperationHistoryFile], Traffic]


def replace_nodes(
    cluster: Path,
    services: Collection[str],
    steps: Sequence[Step],
    extra_traffic: Mapping[str, TrafficFactory] | None = None,
) -> ChaosOutcome:
    """Ends the nodes of each step, and restarts them with the step's release. After each step, the `services`
    must acknowledge writes. Finally, all data is read back through each process and the histories are checked.

    `extra_traffic` has further workloads, by the name of their history.
    """
    directory = ClusterDirectory(str(cluster))
    state = directory.require_state()
    histories = cluster / "histories"
    histories.mkdir()
    site = local_cluster_access(directory, state, "upgrade")
    run = ChaosRun(
        directory,
        site,
        [name for name in services_with_module("operations.traffic") if name in services],
        histories,
        print,
    )
    for name, make_traffic in (extra_traffic or {}).items():
        run.traffic.append(make_traffic(site, OperationHistoryFile(histories / f"{name}.jsonl")))

    async def run_steps() -> None:
        for orrery, nodes, end in steps:
            await run.inject_and_heal("replace", Fault(end, make_start_action(orrery)), list(nodes), hold_s=0.0)

    asyncio.run(asyncio.wait_for(run.run_under_traffic(run_steps), RUN_S_MAX))
    return run.check_histories()


def make_start_action(orrery: Path) -> Action:
    """Returns an action that starts nodes with the given `orrery` executable."""

    def start(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
        command = [str(orrery), "start", *nodes, "--wait", f"{START_S_MAX:g}", "--data-dir", str(directory.root)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise OperatorError(f"{orrery} did not start {' '.join(nodes)}: {done.stderr.strip()}")

    return start
