"""`orrery backup list`, `verify` and `remove`, and `orrery restore --secrets-dir`. None needs a cluster."""

from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from orrery.backup.lock import hold_lock
from orrery.backup.manifest import Manifest
from orrery.backup.repository import TIME_FORMAT, Repository, open_repository
from orrery.backup.retention import collect_garbage, remove_backups
from orrery.backup.secret_files import restore_secrets
from orrery.backup.verify import verify
from plugin.backup.files import DamagedBackup
from plugin.errors import OperatorError
from runtime.terminal import format_size, print_error, print_rows


async def run_action(action: str, location: str, name: str, passphrase_file: str | None, *, as_json: bool) -> int:
    """Lists, verifies or removes backups, and returns the exit code. Raises OperatorError."""
    handlers = {"list": _list_backups, "verify": _verify_backups, "remove": _remove_backup}
    async with open_repository(location, passphrase_file) as repository:
        return await handlers[action](repository, name, as_json)


async def run_restore_secrets(
    location: str, name: str, passphrase_file: str | None, services: Sequence[str], directory: Path, *, as_json: bool
) -> int:
    """Restores the secret files into `directory`. Raises OperatorError, also if a file there differs."""
    async with open_repository(location, passphrase_file) as repository:
        try:
            manifest = await repository.find_manifest(name)
        except DamagedBackup as damage:
            raise OperatorError(f"{damage}; nothing was restored") from damage
        results = restore_secrets(manifest, services or manifest.cluster.services, directory)
    print_rows([{"file": str(directory / file), "restored": ok} for file, ok in results.items()], as_json=as_json)
    if not results:
        print_error(f"warning: backup {manifest.name} contains no secret files")
    if not all(results.values()):
        raise OperatorError("a secret file exists with other content; delete it to restore the one from the backup")
    return 0


async def _list_backups(repository: Repository, name: str, as_json: bool) -> int:
    catalog = await repository.read_catalog()
    names = await repository.resolve_names(name) if name else catalog.names
    rows = [_backup_row(backup, catalog.manifests.get(backup), catalog.damaged.get(backup)) for backup in names]
    if as_json:
        print_rows(rows, as_json=True)
        return 0
    table = []
    for row in rows:
        size = row["size_bytes"]
        encrypted = None
        if not row["error"]:
            encrypted = "yes" if row["encrypted"] else "no"
        table.append(
            {
                "name": row["copy"],
                "cluster": row["cluster"],
                "services": row["services"] or None,
                "size": format_size(size) if isinstance(size, int) else None,
                "encrypted": encrypted,
            }
        )
    print_rows(table, as_json=False, heads=("NAME", "CLUSTER", "SERVICES", "SIZE", "ENCRYPTED"))
    for row in rows:
        if row["error"]:
            print_error(f"warning: {row['error']}")
    return 0


def _backup_row(name: str, manifest: Manifest | None, error: str | None) -> dict[str, object]:
    try:
        timestamp, _, _sequence = name.partition("-")
        time = datetime.strptime(timestamp, TIME_FORMAT).replace(tzinfo=UTC).isoformat()
    except ValueError:
        time = None
    return {
        "copy": name,
        "time": time,
        "cluster": manifest and (manifest.cluster.identity or manifest.cluster.token),
        "services": manifest.cluster.services if manifest else [],
        "size_bytes": manifest and sum(service.size for service in manifest.services.values()),
        "encrypted": manifest and manifest.key is not None,
        "format": manifest and manifest.format,
        "error": error,
    }


async def _verify_backups(repository: Repository, name: str, as_json: bool) -> int:
    verdicts = []
    async for verdict in verify(repository, name):
        verdicts.append(verdict)
        if not as_json:
            print(f"{verdict.name}: {'damaged' if verdict.errors else 'ok'}", flush=True)
            for error in verdict.errors:
                print(f"  {error}")
            if more := verdict.error_count - len(verdict.errors):
                print(f"  and {more} more")
    if as_json:
        rows = [
            {
                "copy": verdict.name,
                "ok": not verdict.errors,
                "errors": verdict.errors,
                "error_count": verdict.error_count,
            }
            for verdict in verdicts
        ]
        print_rows(rows, as_json=True)
    is_damaged = any(verdict.errors for verdict in verdicts)
    return 1 if is_damaged else 0


async def _remove_backup(repository: Repository, name: str, as_json: bool) -> int:
    if not name:
        raise OperatorError("--copy must name the backup to remove", code=2)
    await repository.resolve_names(name)
    await repository.read_catalog()  # Rejects a wrong passphrase before anything is deleted.
    async with hold_lock(repository.storage) as lock:
        await remove_backups(repository, lock, [name])
        await collect_garbage(repository, lock, None)
    if as_json:
        print_rows([{"copy": name}], as_json=True)
    else:
        print(f"Removed backup {name}.")
    return 0
