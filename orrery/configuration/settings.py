"""`orrery up --set kv.engine=lsm`: settings that apply to all nodes of a service.

The cluster's state stores them, and each node's file receives them when the node starts. Values are validated as the
service would validate them, before anything starts.
"""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import cast

import msgspec

from cluster.aws.config import AwsSection
from cluster.deployment.catalog import config_class, find_spec, import_service_module, services_with_module
from cluster.service.dev_config import DevSection
from cluster.spec import AWS_ROOT_ACCESS_KEY, AWS_ROOT_SECRET, ServiceSpec
from orrery.configuration.shared_settings import (
    ACCESS_KEY,
    AWS,
    DEV,
    ROOT_KEY_SETTINGS,
    SECRET_KEY,
    SECRET_SUFFIXES,
    validate_root_key,
)
from orrery.supervision.layout import get_by_dotted_path
from plugin.errors import OperatorError
from runtime.config import ConfigError, load, parse
from runtime.config import describe_settings as all_settings
from runtime.toml_writer import Document, Value

Settings = dict[str, dict[str, Value]]
"""Values by service, and then by the key's path in the service's configuration, such as `kv.engine`.

`aws` and `dev` take the place of a service for the settings that several services share.
"""

_PATH_SUFFIXES = ("_file", ".access_log", ".bin_dir")
"""Name suffixes of settings that hold paths, which must not depend on the operator's working directory."""
_REQUIRED_FILE_SUFFIXES = (".password_file", ".certificate_file", ".key_file")
"""Name suffixes of settings that name a file without which a process does not start."""
_RETENTION_WORDS = ("retention", "retained", "auto_compaction")
"""Parts of the names of settings that limit how much data a service keeps, or for how long."""
_DERIVED = {
    "dev.enabled": "use --dev",
    "dev.init_marker": "`orrery up` sets it automatically",
    "aws.root_secret_key_file": f"set {SECRET_KEY}, or replace the cluster's file secrets/{AWS_ROOT_SECRET}",
}
"""The keys of shared sections that cannot be set, each with the alternative."""
_TLS_ADVICE = (
    "a local cluster cannot use your own certificate, because its processes connect to each other with these files;"
    " for HTTPS on one port, put a TLS proxy in front of it; for TLS on all ports, create a cluster with --secure"
)


class _SharedSections(msgspec.Struct):
    aws: AwsSection = msgspec.field(default_factory=AwsSection)
    dev: DevSection = msgspec.field(default_factory=DevSection)


def parse_settings(texts: Sequence[str]) -> Settings:
    """Parses `--set` values such as `kv.engine=lsm` or `kv.log.level=debug`. The last value of a key wins.

    The first component is the service; the rest is a key of its own section, or `section.key`. The sections `aws` and
    `dev` need no service. Raises OperatorError for an unknown service or key, or an invalid value.
    """
    settings: Settings = {}
    for text in texts:
        name, equals, value = text.partition("=")
        service, dot, key = name.strip().partition(".")
        if not equals or not dot or not key:
            raise OperatorError(f"--set {text}: expected SERVICE.KEY=VALUE, as in --set kv.engine=lsm", code=2)
        is_shared = service in (AWS, DEV)
        names_section = "." in key and not is_shared
        path = key if names_section else f"{service}.{key}"
        try:
            config = _SharedSections if is_shared else config_class(find_spec(service))
            parsed = parse(config, path, value.strip(), "--set")
            if path in _DERIVED:
                raise ValueError(_DERIVED[path])
            if parsed and path.startswith("tls.") and path.endswith("_file"):
                raise ValueError(_TLS_ADVICE)
            if path in ROOT_KEY_SETTINGS:
                # A root key is stored as a shared setting, whichever service it was given for.
                path = ROOT_KEY_SETTINGS[path]
                service = AWS
                validate_root_key(path, str(parsed))
        except ValueError as error:
            reason = error.reason if isinstance(error, ConfigError) else error
            shown = name if path.endswith(SECRET_SUFFIXES) else text
            raise OperatorError(f"--set {shown}: {reason}", code=2) from error
        if parsed and path.endswith(_PATH_SUFFIXES):
            expanded = os.path.expanduser(str(parsed))  # noqa: PTH111 - it never raises
            parsed = str(Path(expanded).absolute())
        settings.setdefault(service, {})[path] = cast("Value", parsed)
    return settings


def reject_derived_setting(settings: Mapping[str, Value], decided: Document) -> None:
    """Raises OperatorError for a key that `orrery up` derives from the layout, such as a listen address."""
    for path in settings:
        if get_by_dotted_path(decided, path) is not None:
            raise OperatorError(
                f"--set: `orrery up` sets {path} automatically; see --port-base, --host and --profile", code=2
            )


def validate_node_config(spec: ServiceSpec, toml: str) -> None:
    """Validates a node's complete configuration, since individually valid settings may conflict. Raises
    OperatorError.
    """
    try:
        load(config_class(spec), toml, {}, file=f"the settings of {spec.name}")
    except ConfigError as error:
        raise OperatorError(f"--set: {error}", code=2) from error


def validate_files(service: str, settings: Mapping[str, Value]) -> None:
    """Raises OperatorError if a setting names a file with which the service would not start."""
    try:
        for path, value in settings.items():
            if value and path.endswith(_REQUIRED_FILE_SUFFIXES):
                Path(str(value)).open("rb").close()
        if service in services_with_module("operations.settings"):
            import_service_module(service, "operations.settings").check_files(settings)
    except OSError as error:
        raise OperatorError(
            f"the settings of {service}: cannot read {error.filename}: {error.strerror}", code=2
        ) from error
    except ValueError as error:
        raise OperatorError(f"the settings of {service}: {error}", code=2) from error


def default_value(service: str, path: str) -> object:
    """Returns the default of a setting, or None if this release does not have the setting."""
    if path == ACCESS_KEY:
        return AWS_ROOT_ACCESS_KEY
    config = _SharedSections if service in (AWS, DEV) else config_class(find_spec(service))
    default = next((setting.default for setting in all_settings(config) if setting.key == path), None)
    return list(default) if isinstance(default, tuple) else default


def may_delete_data(service: str, path: str, current: Value) -> bool:
    """Returns whether a service could delete stored data, or not find it, if a setting returns to its default."""
    default = default_value(service, path)
    if service in (AWS, DEV) or default in (None, current):
        return False
    spec = find_spec(service)
    if path in spec.fixed_settings:
        return True
    if path not in spec.retention_settings and not any(word in path for word in _RETENTION_WORDS):
        return False
    if isinstance(current, int | float) and isinstance(default, int | float):
        is_unlimited = current <= 0
        return default > 0 and (is_unlimited or default < current)
    return True


def reject_immutable_changes(spec: ServiceSpec, current: Mapping[str, Value], wanted: Mapping[str, Value]) -> None:
    """Raises OperatorError if `wanted` changes a setting that a service depends on to find its data."""
    for path in wanted.keys() & spec.fixed_settings:
        if wanted[path] != current.get(path, default_value(spec.name, path)):
            raise OperatorError(
                f"--set: {path} determines where {spec.name} stores its data and cannot be changed; "
                "set it when you create a cluster",
                code=2,
            )
