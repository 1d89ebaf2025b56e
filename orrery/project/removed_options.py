"""Ends the options and settings that were deleted from a project file. See docs/decisions/0228-declarative-file.md."""

from dataclasses import replace

from msgspec import structs

from cluster.deployment.catalog import SERVICES
from orrery.configuration.settings import default_value, may_delete_data, parse_settings
from orrery.configuration.shared_settings import AWS, REVOKED_KEYS, SECRET_SUFFIXES, default_aws_settings
from orrery.project.binding import Applied, is_edited_after_record, load_record, save_record
from orrery.project.file import Project, setting_text
from orrery.project.options import ClusterOptions
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.resources import Bucket

_ADDRESS_FILES = [port.address_file_setting for spec in SERVICES.values() for port in spec.standard_ports]
_NOT_FROM_USERS = (REVOKED_KEYS, *filter(None, _ADDRESS_FILES))
"""The entries of the state's settings that Orrery writes itself."""

Key = tuple[str, str]
"""The service and the dotted path of a setting."""


class FileChanges:
    """The difference between a project file and the version that the cluster has.

    The constructor raises OperatorError if a setting cannot return to its default.
    """

    def __init__(
        self,
        directory: ClusterDirectory,
        stored: ClusterState | None,
        project: Project,
        options: ClusterOptions,
        *,
        default_dev: bool = False,
    ) -> None:
        self._directory = directory
        self._project = project
        self._stored = stored
        in_file = {(service, path) for service, values in parse_settings(project.settings).items() for path in values}
        self._from_file = in_file - options.command_line_settings
        declared = in_file | options.command_line_settings
        self._applied = load_record(directory).applied or self._infer_applied(declared)
        self._removed = sorted(set(self._applied.settings) - declared)
        for key in self._removed:
            self._reject_data_loss(key)
        self._options_from_file = options.from_file
        given = {name for name in ("dev", "ports") if getattr(options, name) is not None}
        self._command_line_options = given.difference(options.from_file)
        self._has_auto_ports = self._applied.has_auto_ports
        if "ports" in self._command_line_options:
            self._has_auto_ports = options.ports == "auto"
        self.options = self._with_defaults(options, default_dev)
        """The options with which the cluster starts."""

    def record_start(self) -> None:
        """Records what the file gives. The removed entries stay listed, so that an interrupted start is repeated."""
        options = set(self._applied.options) - self._command_line_options
        self._save([*options.union(self._options_from_file)], [*self._from_file, *self._removed])

    def record_success(self) -> None:
        """Records that no node has a removed setting."""
        self._save(self._options_from_file, list(self._from_file))

    def _save(self, options: list[str], settings: list[Key]) -> None:
        record = load_record(self._directory)
        applied = record.applied or self._applied
        applied = structs.replace(
            applied, options=sorted(options), settings=sorted(settings), has_auto_ports=self._has_auto_ports
        )
        if applied != record.applied:
            record.applied = applied
            save_record(self._directory, record)

    def _with_defaults(self, options: ClusterOptions, default_dev: bool) -> ClusterOptions:
        if options.dev is None and "dev" in self._applied.options:
            options = replace(options, dev=default_dev)
        has_lost_ports = options.ports is None and "ports" in self._applied.options
        if has_lost_ports or self._has_auto_ports:
            options = replace(options, ports="auto")
        removed: dict[str, list[str]] = {}
        for service, path in self._removed:
            removed.setdefault(service, []).append(path)
        settings = dict(options.settings)
        for service in removed:
            settings.setdefault(service, {})
        if aws_paths := removed.pop(AWS, None):
            settings[AWS] = default_aws_settings(aws_paths) | settings[AWS]
        return replace(options, settings=settings, removed_settings=removed)

    def _infer_applied(self, declared: set[Key]) -> Applied:
        """Returns what an earlier version of the file may have given to a cluster of a release without the record."""
        if self._stored is None or not is_edited_after_record(self._directory, self._project):
            return Applied()
        unknown = []
        for service, values in self._stored.settings.items():
            for path, value in values.items():
                is_explained = (service, path) in declared or path in _NOT_FROM_USERS
                if not is_explained and value != default_value(service, path):
                    unknown.append(self._describe_choice((service, path)))
        if unknown:
            raise OperatorError(
                f"an earlier release did not record whether these settings came from --set or from {self._project.path}"
                f"; give each one value, once with --set or in [settings]:\n  " + "\n  ".join(unknown),
                code=2,
            )
        buckets = [each for each in self._project.resources.values() if isinstance(each, Bucket)]
        public = [structs.replace(bucket, public=True) for bucket in buckets]
        options = ["dev", "ports"] if self._stored.dev else ["ports"]
        return Applied(options).with_resources(public)

    def _reject_data_loss(self, key: Key) -> None:
        service, path = key
        if self._stored is None or path not in self._stored.settings.get(service, {}):
            return
        has_data = any(self._directory.root.glob(f"data/{service}-*/*"))
        if has_data and may_delete_data(service, path, self._stored.settings[service][path]):
            raise OperatorError(
                f"{self._project.path} no longer has a setting whose default could lose stored data; "
                f"give it a value, in [settings] or with --set:\n  {self._describe_choice(key)}",
                code=2,
            )

    def _describe_choice(self, key: Key) -> str:
        assert self._stored is not None
        service, path = key
        name = path if path.startswith(f"{service}.") else f"{service}.{path}"
        current = "(hidden)" if path.endswith(SECRET_SUFFIXES) else setting_text(self._stored.settings[service][path])
        return f"{name} is {current!r}, and its default is {setting_text(default_value(service, path))!r}"
