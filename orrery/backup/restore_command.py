"""`orrery restore`: creates a new cluster, or one member, from a backup."""

import argparse
import shlex

from orrery.backup.command import REPOSITORY_HELP, SERVICES_HELP, add_passphrase_file_option, split_service_names
from plugin.arguments import DATA_DIR_HELP
from plugin.local.discovery import DATA_DIR, ParentCluster, default_data_dir


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery restore`."""
    command.add_argument("source", metavar="FROM", help=f"{REPOSITORY_HELP}; or a file of `etcdctl snapshot save`")
    command.add_argument("--copy", metavar="NAME", default="", help="the backup to restore (default: the newest)")
    command.add_argument("--services", metavar="A,B", default="", help=SERVICES_HELP)
    command.add_argument(
        "--member",
        metavar="SERVICE",
        help="restore only the member that `orrery serve SERVICE` would start with the same options, unless it"
        " already has data; all members need the same --copy",
    )
    command.add_argument("--config", metavar="FILE", help="with --member: its settings (default: $ORRERY_CONFIG)")
    command.add_argument("--node", metavar="NAME", help="with --member: its name, as for `orrery serve`")
    command.add_argument("--port-base", metavar="N", type=int, help="the new cluster's first port (default: 23790)")
    command.add_argument(
        "--exact",
        action="store_true",
        help="keep kv's history, revisions and epochs unchanged: clients of the old cluster would not"
        " notice that its last changes are gone",
    )
    command.add_argument(
        "--secrets-dir",
        metavar="DIR",
        help="restore only the secret files, such as API keys, into this directory; existing files are kept",
    )
    add_passphrase_file_option(command)
    command.add_argument("--json", action="store_true", help="print JSON")
    command.add_argument(
        "--data-dir",
        metavar="DIR",
        help=f"an empty or new directory for the cluster (default: {DATA_DIR_HELP}); with --member, for"
        " that member (default: as in its settings)",
    )


def run(
    source: str,
    copy: str,
    services: str,
    member: str | None,
    config: str | None,
    node: str | None,
    port_base: int | None,
    exact: bool,
    secrets_dir: str | None,
    passphrase_file: str | None,
    json: bool,
    data_dir: str | None,
) -> int:
    """Restores a new cluster, or one member of it."""
    import asyncio
    from pathlib import Path

    from orrery.backup.manifest import Manifest
    from orrery.backup.repository import open_repository
    from orrery.backup.restoring import restore, restore_foreign_snapshot
    from plugin.errors import OperatorError
    from plugin.local.state import ClusterDirectory
    from runtime.terminal import print_rows

    if secrets_dir is not None:
        from orrery.backup.actions import run_restore_secrets

        if member is not None:
            raise OperatorError("--secrets-dir and --member cannot be combined; run the command twice", code=2)
        arguments = (source, copy, passphrase_file, split_service_names(services), Path(secrets_dir))
        return asyncio.run(run_restore_secrets(*arguments, as_json=json))
    if member is not None:
        if services or port_base is not None:
            raise OperatorError("--services and --port-base cannot be used with --member", code=2)
        return _restore_member(source, copy, member, passphrase_file, (config, node, data_dir), exact=exact, json=json)
    if config is not None or node is not None:
        raise OperatorError("--config and --node need --member", code=2)
    data_dir = data_dir or default_data_dir()
    if isinstance(data_dir, ParentCluster):  # A restore needs an empty directory.
        data_dir = DATA_DIR
    directory = ClusterDirectory(data_dir)
    hint = f"is in {directory.root}. `orrery up --data-dir {shlex.quote(data_dir)}` starts it."
    path = Path(source)
    if path.is_file():
        try:
            service = asyncio.run(restore_foreign_snapshot(path, directory, port_base, exact=exact))
        except OSError as error:
            raise OperatorError(f"{error}; nothing was restored") from error
        print_rows([{"copy": source, "service": service}], as_json=json)
        if not json:
            print(f"{source} {hint}")
        return 0

    async def run_restore() -> Manifest:
        async with open_repository(source, passphrase_file) as repository:
            return await restore(repository, copy, directory, split_service_names(services), port_base, exact=exact)

    manifest = asyncio.run(run_restore())
    print_rows(manifest.summary_rows(), as_json=json)
    if not json:
        print(f"{manifest.name} {hint}")
    return 0


def _restore_member(
    source: str,
    copy: str,
    service: str,
    passphrase_file: str | None,
    options: tuple[str | None, ...],
    *,
    exact: bool,
    json: bool,
) -> int:
    import asyncio

    from orrery.backup.manifest import Manifest
    from orrery.backup.member import member_config, reason_to_skip, restore_member
    from orrery.backup.repository import open_repository
    from plugin.errors import OperatorError
    from runtime.terminal import print_rows

    if not copy:
        raise OperatorError("--member needs --copy: all members must restore the same backup", code=2)
    config = member_config(service, *options)
    if reason := reason_to_skip(service, config):
        print(reason)
        return 0

    async def run_restore() -> Manifest:
        async with open_repository(source, passphrase_file) as repository:
            return await restore_member(repository, copy, service, config, exact=exact)

    manifest = asyncio.run(run_restore())
    print_rows([row for row in manifest.summary_rows() if row["service"] == service], as_json=json)
    return 0
