"""`orrery config`: lists the settings, generated from the configuration classes."""

import shutil
import textwrap
from collections.abc import Iterator, Mapping

import msgspec

from cluster.deployment.catalog import SERVICES, config_class, find_spec
from orrery.configuration.config_check import check_file
from plugin.errors import OperatorError
from runtime.config import Setting, describe_settings
from runtime.terminal import print_error

COMMON_SETTINGS_HEADING = "Every service"
WIDTH_MAX = 120


def config(service: str | None, file: str | None, *, as_json: bool) -> int:
    """Runs `orrery config [SERVICE]` or `orrery config check FILE`."""
    is_check = service == "check"
    has_file = file is not None
    if is_check != has_file:
        raise OperatorError("usage: `orrery config [SERVICE]` or `orrery config check FILE`", code=2)
    return show_settings(service, as_json=as_json) if file is None else check_file(file, as_json=as_json)


def show_settings(service: str | None, *, as_json: bool) -> int:
    """Prints the settings of one service, or of all; returns the exit code."""
    services = [service] if service is not None else list(SERVICES)
    try:
        by_service = {name: _service_settings(name) for name in services}
    except ValueError as error:
        print_error(str(error))
        return 2
    if as_json:
        rows = []
        for name, settings in by_service.items():
            rows += [{"service": name, **msgspec.structs.asdict(setting)} for setting in settings]
        print(msgspec.json.encode(rows).decode())
        return 0
    width = min(shutil.get_terminal_size().columns, WIDTH_MAX)
    by_heading = by_service if service is not None else _group_by_heading(by_service)
    for heading, settings in by_heading.items():
        print(f"# {heading}\n")
        for setting in settings:
            print("\n".join(_format_setting(setting, width)), end="\n\n")
    return 0


def all_settings() -> dict[str, list[Setting]]:
    """Returns the settings by service name, preceded by those common to all services."""
    return _group_by_heading({name: _service_settings(name) for name in SERVICES})


def format_default_value(setting: Setting) -> str:
    """Returns a setting's default value in configuration file syntax."""
    return msgspec.json.encode(setting.default).decode()


def _group_by_heading(by_service: Mapping[str, list[Setting]]) -> dict[str, list[Setting]]:
    """Groups the settings under headings: the common settings first, then each service's."""
    first, *others = by_service.values()
    common = [setting for setting in first if all(setting in other for other in others)]
    by_heading = {COMMON_SETTINGS_HEADING: common}
    for service, settings in by_service.items():
        by_heading[service] = [setting for setting in settings if setting not in common]
    return by_heading


def _service_settings(service: str) -> list[Setting]:
    """Returns the service's settings, starting with those of the section that is named after it."""
    settings = describe_settings(config_class(find_spec(service)))
    return sorted(settings, key=lambda setting: not setting.key.startswith(f"{service}."))


def _format_setting(setting: Setting, width: int) -> Iterator[str]:
    yield f"{setting.key} = {format_default_value(setting)}"
    yield "    " + "; ".join(filter(None, [setting.type, setting.unit, setting.variable]))
    yield textwrap.fill(setting.description, width, initial_indent="    ", subsequent_indent="    ")
