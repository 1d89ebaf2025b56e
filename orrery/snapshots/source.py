"""`orrery run --from`: the snapshot or backup with whose data a temporary cluster starts. It is only read."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from net.s3.client.urls import is_s3_url
from orrery.backup.manifest import Manifest
from orrery.backup.repository import open_repository
from orrery.backup.restoring import missing_settings
from orrery.backup.secret_files import restore_secrets
from orrery.backup.settings import is_backed_up_setting, secret_file_settings
from orrery.configuration.shared_settings import AWS
from orrery.project.options import ClusterOptions
from orrery.snapshots import store
from orrery.snapshots.folder import reporting_damage, unpack
from orrery.supervision.layout import services_with_dependencies
from plugin.errors import OperatorError
from plugin.local.discovery import default_data_dir
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error
from runtime.toml_writer import Value


class Source:
    """The value of `--from`. The methods raise OperatorError or OSError."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._location = _find_location(text)
        path = Path(self._location)
        self._is_snapshot = (path / store.RECORD_FILE).exists()
        backup = ""
        if self._is_snapshot:
            backup = store.read_record(path).backup
            if not backup:
                raise OperatorError(f"{text} exists only in its temporary cluster; `orrery snapshot save` stores it")
        self._name = path.resolve().name
        with reporting_damage(text):
            self._manifest = asyncio.run(self._read_manifest(backup))

    async def _read_manifest(self, backup: str) -> Manifest:
        async with open_repository(self._location) as repository:
            return await repository.find_manifest(backup)

    @property
    def has_users(self) -> bool:
        return self._manifest.cluster.has_users

    def complete(self, options: ClusterOptions, *, adds_services: bool) -> ClusterOptions:
        """Returns the options with the source's settings as defaults, and with its services if it `adds_services`."""
        original = self._manifest.cluster
        services: Sequence[str] = options.services or ()
        if adds_services:
            services = [*original.services, *services]
        settings = dict(options.settings)
        known_services = [service for service in services if service in SERVICES]
        for service in services_with_dependencies(known_services, options.profile or "small"):
            settings[service] = self._settings(service) | settings.get(service, {})
        settings[AWS] = original.settings.get(AWS, {}) | settings.get(AWS, {})
        return replace(options, services=list(services), settings=settings)

    def _settings(self, service: str) -> dict[str, Value]:
        """Returns a service's settings, without the files and addresses of the source's machine."""
        spec = SERVICES[service]
        recorded = self._manifest.cluster.settings.get(service, {})
        settings = {key: value for key, value in recorded.items() if is_backed_up_setting(spec, key)}
        for key in secret_file_settings(spec):
            settings.pop(key, None)
        if spec.hold_setting and not self._is_snapshot:  # The backup may be that of a production cluster.
            settings[spec.hold_setting] = True
        return settings | missing_settings(self._manifest, service, settings)

    def fill(self, directory: ClusterDirectory, state: ClusterState) -> None:
        """Writes the data and the keys into the directory of a cluster that has not started yet."""

        async def unpack_data() -> None:
            async with open_repository(self._location) as repository:
                await unpack(repository, self._manifest, state, directory.root / "data")

        with reporting_damage(self._text):
            asyncio.run(unpack_data())
        restore_secrets(self._manifest, state.services, directory.secrets)
        if self._is_snapshot and store.is_valid_name(self._name):
            store.name_start_checkpoint(directory, self._name)
        for service in state.services:
            spec = SERVICES[service]
            if spec.stores_data and service not in self._manifest.services:
                print_error(f"warning: {self._text} has no data of {service}, and the seed steps do not run")
            if state.settings.get(service, {}).get(spec.hold_setting):
                print_error(f"HTTP deliveries of {service} are on hold; --set {spec.hold_setting}=false sends them")


def _find_location(text: str) -> str:
    """Returns the repository that `text` names. A snapshot of the project's cluster precedes a folder of that name."""
    project_cluster = ClusterDirectory(default_data_dir())
    is_repository = is_s3_url(text) or Path(text).is_dir()
    if is_repository and text not in store.snapshot_names(project_cluster):
        return text
    if not store.is_valid_name(text):
        raise OperatorError(f"--from: {text!r} is neither a folder nor the name of a snapshot", code=2)
    return str(store.require_snapshot_path(project_cluster, text))
