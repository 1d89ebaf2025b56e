"""The arguments of `orrery objects mirror`."""

import argparse
import os

JOBS = 16


def add_mirror_arguments(command: argparse.ArgumentParser) -> None:
    """Adds the options of `orrery objects mirror` to the parser."""
    command.add_argument("source", metavar="SOURCE", help="s3://BUCKET/PREFIX, or http://HOST:PORT/BUCKET/PREFIX")
    command.add_argument("target", metavar="TARGET", help="the same forms; the bucket must exist")
    command.add_argument("--delete", action="store_true", help="delete objects that exist only in the target")
    command.add_argument("--dry-run", action="store_true", help="print the changes without making them")
    command.add_argument("--by-time", action="store_true", help="ignore ETags, for stores that encrypt with KMS")
    command.add_argument(
        "--jobs", metavar="N", type=_parse_job_count, default=JOBS, help="concurrent transfers (default: %(default)s)"
    )
    for side in ("source", "target"):
        variable = f"ORRERY_{side.upper()}_KEY"
        command.add_argument(
            f"--{side}-key",
            metavar="ID:SECRET",
            default=os.environ.get(variable),
            help=f"access key for an http address (default: ${variable}, which is not visible in the process list)",
        )


def _parse_job_count(text: str) -> int:
    number = int(text)
    if not 1 <= number <= 1000:
        raise argparse.ArgumentTypeError("must be from 1 to 1000")
    return number


def mirror(
    source: str,
    target: str,
    *,
    delete: bool,
    dry_run: bool,
    by_time: bool,
    jobs: int,
    source_key: str | None,
    target_key: str | None,
    json: bool,
    data_dir: str,
) -> int:
    """Mirrors `source` to `target` and returns the exit status.

    The status is 0 on success, 1 if some objects failed, and 2 for an invalid address.
    """
    import asyncio

    from plugin.errors import OperatorError
    from runtime.real import SystemClock
    from services.objects.operations.mirror.location import open_location
    from services.objects.operations.mirror.mirroring import MirrorOptions, MirrorRun, print_totals

    options = MirrorOptions(delete, dry_run, by_time, json, jobs)
    # One more request than transfers, for the listing.
    with (
        open_location(source, source_key, data_dir, jobs=jobs + 1) as origin,
        open_location(target, target_key, data_dir, jobs=jobs + 1) as destination,
    ):
        if asyncio.run(origin.overlaps(destination)):
            raise OperatorError("SOURCE and TARGET overlap", code=2)
        return print_totals(asyncio.run(MirrorRun(origin, destination, options, SystemClock()).run()), options)
