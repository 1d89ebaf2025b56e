"""`orrery backup`: creates, lists, verifies and removes backups."""

import argparse
import os
import re
import shlex
from pathlib import Path

from cluster.deployment.catalog import service_name
from plugin.arguments import add_data_dir
from plugin.errors import OperatorError
from plugin.local.discovery import DATA_DIR

SERVICES_HELP = "only these services and the services that store their data (default: all)"
REPOSITORY_HELP = "the repository: a folder, or s3://BUCKET/PREFIX with the usual AWS_* variables"
ACTIONS = ("list", "verify", "remove")
RETRY_S = 60
"""Seconds after which `--every` retries a failed backup. The cluster may still be starting."""
_SECONDS = {"m": 60, "h": 3600, "d": 86400}
_USAGE = """\
%(prog)s TO [options]                        create a backup
       %(prog)s list REPOSITORY                     list the backups
       %(prog)s verify REPOSITORY [--copy NAME]     read the backups and report damage
       %(prog)s remove REPOSITORY --copy NAME       delete a backup"""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery backup`."""
    command.usage = _USAGE
    command.add_argument("to", metavar="TO", help=f"{REPOSITORY_HELP}; or an action")
    # With nargs="?", argparse would not accept options between the action and the repository.
    location = command.add_argument("location", metavar="REPOSITORY", help="the repository, after an action")
    location.required = False
    command.add_argument("--services", metavar="A,B", default="", help=SERVICES_HELP)
    command.add_argument(
        "--every", metavar="30m|1h|1d", type=_parse_interval, help="keep running and back up periodically"
    )
    command.add_argument(
        "--keep", metavar="N", type=_parse_count, help="keep only this cluster's newest N backups of each service"
    )
    command.add_argument(
        "--skip-verify",
        action="store_true",
        help="reuse existing chunks of the right size without reading them; run `orrery backup verify` regularly",
    )
    command.add_argument(
        "--registry",
        metavar="HOST:PORT,...",
        help="the registry of a cluster that `orrery up` has not started; $ORRERY_MEMBERSHIP__KEYS_FILE names the file"
        " with the cluster's key",
    )
    command.add_argument(
        "--secrets-dir",
        metavar="DIR",
        help="the directory with the cluster's secret files (default: the directory of the cluster's key)",
    )
    command.add_argument("--copy", metavar="NAME", default="", help="the backup to verify or remove")
    add_passphrase_file_option(command)
    command.add_argument("--json", action="store_true", help="print JSON")
    add_data_dir(command, "the cluster's directory")


def add_passphrase_file_option(command: argparse.ArgumentParser) -> None:
    """Declares --passphrase-file."""
    command.add_argument(
        "--passphrase-file",
        metavar="FILE",
        help="a file with the passphrase that encrypts the backups (default: the value of $BACKUP_PASSPHRASE)",
    )


def _parse_interval(text: str) -> int:
    match = re.fullmatch(r"(?P<count>\d{1,4})(?P<unit>[mhd])", text)
    if match is None or int(match["count"]) == 0:
        raise argparse.ArgumentTypeError("must be an interval such as 30m, 1h or 1d")
    return int(match["count"]) * _SECONDS[match["unit"]]


def _parse_count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError("must be a positive integer")
    return int(text)


def run(
    to: str,
    location: str | None,
    services: str,
    every: int | None,
    keep: int | None,
    skip_verify: bool,
    registry: str | None,
    secrets_dir: str | None,
    copy: str,
    passphrase_file: str | None,
    json: bool,
    data_dir: str,
) -> int:
    """Runs `list`, `verify` or `remove`, or creates a backup, once or periodically."""
    import asyncio
    import time

    from orrery.backup.repository import MANIFESTS, open_repository, read_passphrase
    from runtime.terminal import format_size, print_error, print_rows

    if location is not None:
        from orrery.backup.actions import run_action

        if to not in ACTIONS:
            raise OperatorError(f"unknown action {to}; the actions are {', '.join(ACTIONS)}", code=2)
        if services or every or keep or skip_verify or registry or secrets_dir:
            raise OperatorError(f"`orrery backup {to}` takes only --copy, --passphrase-file and --json", code=2)
        return asyncio.run(run_action(to, location, copy, passphrase_file, as_json=json))
    if to in ACTIONS and not Path(to, MANIFESTS).is_dir():
        raise OperatorError(f"`orrery backup {to}` needs a repository; to back up to a folder {to}, use ./{to}", code=2)
    if copy:
        raise OperatorError("a new backup is named automatically; --copy is for list, verify and remove", code=2)
    if secrets_dir is not None and not Path(secrets_dir).is_dir():
        raise OperatorError(f"--secrets-dir: {secrets_dir} is not a directory", code=2)
    if registry is None:
        _reject_own_directory(data_dir, to)
    read_passphrase(passphrase_file)  # Fails now, so that `--every` does not retry with an unusable file.
    if registry is None and _switch_to_owner(data_dir, to, passphrase_file):
        passphrase_file = None

    from orrery.backup.cluster import discover_cluster, local_cluster
    from orrery.backup.create import create_backup
    from plugin.local.state import ClusterDirectory

    async def back_up() -> None:
        cluster = local_cluster(ClusterDirectory(data_dir)) if registry is None else discover_cluster(registry)
        secrets = None if secrets_dir is None else Path(secrets_dir)
        async with open_repository(to, passphrase_file) as repository:
            result = await create_backup(
                cluster, repository, split_service_names(services), keep, verifies=not skip_verify, secrets_dir=secrets
            )
        if result.repaired:
            advice = shlex.join(["orrery", "backup", "verify", to])
            print_error(f"warning: rewrote {result.repaired} damaged chunk(s); run `{advice}`")
        print_rows(result.manifest.summary_rows(), as_json=json)
        if not json:
            state = "encrypted" if result.manifest.key else "not encrypted"
            print(
                f"Backup {result.manifest.name} is complete ({state}, {format_size(result.new_bytes)} of new data).",
                flush=True,
            )

    while True:
        began_s = time.monotonic()
        wait_s = every or 0
        try:
            asyncio.run(back_up())
        except OperatorError as error:
            if every is None:
                raise
            print_error(str(error))
            wait_s = min(wait_s, RETRY_S)
        if every is None:
            return 0
        time.sleep(max(0.0, began_s + wait_s - time.monotonic()))


def _reject_own_directory(data_dir: str, to: str) -> None:
    """Raises OperatorError for a folder that is deleted together with the cluster."""
    from net.s3.client.urls import is_s3_url
    from plugin.local.state import ClusterDirectory

    directory = ClusterDirectory(data_dir)
    # With `--data-dir .`, the root is the user's directory, and only some of its entries are the cluster's.
    is_shared = Path.cwd().is_relative_to(directory.root.resolve()) and directory.root.name != DATA_DIR
    own = directory.private_paths if is_shared else [directory.root]
    if not is_s3_url(to) and any(Path(to).resolve().is_relative_to(path.resolve()) for path in own):
        raise OperatorError(
            f"{to} is inside the cluster's directory, so the backup would be lost together with the cluster; "
            f"choose a folder outside {directory.root}",
            code=2,
        )


def _switch_to_owner(data_dir: str, to: str, passphrase_file: str | None) -> bool:
    """Switches from root to the cluster's owner if the repository is a folder of that user, who also makes backups.

    Returns whether it did. The passphrase is then in the environment, because its file may be readable only by root.
    """
    from net.s3.client.urls import is_s3_url
    from orrery.backup.repository import PASSPHRASE_VARIABLE, read_passphrase
    from plugin.local.state import ClusterDirectory

    directory = ClusterDirectory(data_dir)
    owner = directory.other_owner()
    if owner is None or is_s3_url(to) or not owner.owns(Path(to)):
        return False
    passphrase = read_passphrase(passphrase_file)
    directory.become_owner()
    os.environ[PASSPHRASE_VARIABLE] = os.fsdecode(passphrase or b"")
    return True


def split_service_names(services: str) -> list[str]:
    """Splits a comma-separated list of services."""
    return [service_name(name.strip()) for name in services.split(",") if name.strip()]
