"""Backs up and restores the secrets that services keep in files, such as the gateway's API keys.

The membership key and the certificates are not included: a restored cluster must not be able to join the old one.
"""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from orrery.backup.manifest import BackedUpCluster, Manifest
from plugin.errors import OperatorError
from plugin.local.state import write_atomically
from runtime.platform import sync_directory
from runtime.terminal import print_error


def read_secrets(
    cluster: BackedUpCluster, default_dir: Path | None, chosen_dir: Path | None, required: Collection[str]
) -> dict[str, bytes]:
    """Returns the secret files of the cluster's services, from `chosen_dir` if the operator has named one.

    Raises OperatorError if a file is unreadable, or if a `required` one is missing.
    """
    secrets = {}
    for service, name in _secret_file_names(cluster.services):
        settings = cluster.settings.get(service, {})
        if chosen_dir:
            candidates = [chosen_dir / name]
        else:
            candidates = []
            if configured := settings.get(f"{name}_file"):
                candidates.append(Path(configured))
            if default_dir:
                candidates.append(default_dir / name)
        try:
            path = next((candidate for candidate in candidates if candidate.exists()), None)
            if path is not None:
                secrets[name] = path.read_bytes()
                continue
        except OSError as error:
            raise OperatorError(f"cannot back up the secret file {error.filename}: {error.strerror}") from error
        if name in required:
            raise OperatorError(
                f"{service} uses the secret file {name}, which is not on this machine; name a directory that has it"
                " with --secrets-dir"
            )
        if name in SERVICES[service].secrets and name not in settings:
            print_error(f"warning: {name} was not found, so a restored cluster gets a new one; use --secrets-dir")
    return secrets


def restore_secrets(manifest: Manifest, services: Sequence[str], directory: Path) -> dict[str, bool]:
    """Durably writes the services' secret files that do not exist yet. Raises OSError.

    Returns whether each file now has the content from the backup.
    """
    results = {}
    for _, name in _secret_file_names(services):
        if (content := manifest.secrets.get(name)) is not None:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not (directory / name).exists():
                write_atomically(directory / name, content)
            results[name] = (directory / name).read_bytes() == content
    if results:
        sync_directory(directory)
    return results


def _secret_file_names(services: Iterable[str]) -> list[tuple[str, str]]:
    specs = [SERVICES[service] for service in services if service in SERVICES]
    return [(spec.name, name) for spec in specs for name in (*spec.secrets, *spec.secret_files)]
