"""`orrery chaos`: injects faults under traffic and reports whether the cluster's guarantees held."""

import argparse
from collections.abc import Sequence

from cluster.deployment.catalog import services_with_module
from plugin.arguments import add_data_dir

FAULTS = ("kill", "pause", "partition", "one-way", "restart", "kill-all", "full-disk", "full-disks")


def add_arguments(chaos: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery chaos`."""
    add_data_dir(chaos, "the running cluster to use, and the place of the histories")
    chaos.description = (
        "Injects faults into a temporary cluster, or the running one that --data-dir or $ORRERY_DATA_DIR names, while"
        " clients write and read, heals each fault, and checks the client histories. It also takes a backup during the"
        " faults, and checks a temporary cluster that is restored from it. Test data has unique names and is removed"
        " afterwards, or by retention if the service cannot delete data."
    )
    known = ", ".join(services_with_module("operations.traffic"))
    default = "all of the cluster; a temporary cluster has no optional services"
    chaos.add_argument("services", nargs="*", metavar="SERVICE", help=f"{known} (default: {default})")
    chaos.add_argument(
        "--faults",
        metavar="A,B",
        default=",".join(FAULTS),
        help="any of %(default)s, kill-leader, restarts; on a temporary cluster also members (add and remove one),"
        " lose-disk (of one process) and wipe (all data of a service; the check should fail)",
    )
    chaos.add_argument("--duration", metavar="S", type=float, default=60.0, help="total seconds (default: %(default)g)")
    chaos.add_argument(
        "--hold", metavar="S", type=float, help="seconds per fault (default: 5, and more to outlast a leader's lease)"
    )
    chaos.add_argument(
        "--grow-to",
        metavar="N",
        type=int,
        help="on a temporary cluster, grow documents, search and objects to N nodes during the first faults, and shrink"
        " them to three during further faults after --duration",
    )
    chaos.add_argument("--seed", metavar="N", type=int, help="seed of the fault schedule (default: random)")
    chaos.add_argument("--no-backup", action="store_true", help="do not back up and restore the cluster")
    chaos.add_argument("--json", action="store_true", help="print JSON; progress goes to stderr")


def run(
    data_dir: str,
    services: Sequence[str],
    faults: str,
    duration: float,
    hold: float | None,
    seed: int | None,
    json: bool,
    no_backup: bool = False,
    grow_to: int | None = None,
) -> int:
    """Runs the chaos test and returns the exit code."""
    from orrery.chaos.run import run as run_chaos

    names = [name for name in faults.split(",") if name]
    return run_chaos(
        data_dir,
        services,
        names,
        duration_s=duration,
        hold_s=hold,
        seed=seed,
        as_json=json,
        checks_backup=not no_backup,
        grow_to=grow_to,
    )
