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
    if (service == "check") != (file is not None):
        raise OperatorError("usage: `orrery config [SERVICE]` or `orrery config check FILE`", code=2)
    return show_settings(service, as_json=as_json) if file is None else check_file(file, as_json=as_json)


def show_settings(service: str | None, *, as_json: bool) -> int:
    """Prints the settings of one service, or of all; returns the exit code."""
    try:
        by_service = {name: _service_settings(name) for name in ([service] if service is not None else SERVICES)}
    except ValueError as error:
        print_error(str(error))
        return 2
    if as_json:
        rows = [
            {"service": name, **msgspec.structs.asdict(each)} for name, found in by_service.items() for each in found
        ]
        print(msgspec.json.encode(rows).decode())
        return 0
    width = min(shutil.get_terminal_size().columns, WIDTH_MAX)
    for heading, found in (by_service if service is not None else _group_by_heading(by_service)).items():
        print(f"# {heading}\n")
        for setting in found:
            print("\n".join(_format_setting(setting, width)), end="\n\n")
    return 0


def all_settings() -> dict[str, list[Setting]]:
    """Returns the settings by service name, preceded by those common to all services."""
    return _group_by_heading({name: _service_settings(name) for name in SERVICES})


def format_default_value(setting: Setting) -> str:
    """Returns a setting's default value in configuration file syntax."""
    return msgspec.json.encode(setting.default).decode()


def _group_by_heading(told: Mapping[str, list[Setting]]) -> dict[str, list[Setting]]:
    """Groups `told`, the settings by service, under headings: the common settings first, then each service's."""
    first, *others = told.values()
    common = [setting for setting in first if all(setting in other for other in others)]
    return {COMMON_SETTINGS_HEADING: common} | {
        name: [each for each in found if each not in common] for name, found in told.items()
    }


def _service_settings(service: str) -> list[Setting]:
    found = describe_settings(config_class(find_spec(service)))
    return sorted(found, key=lambda setting: not setting.key.startswith(f"{service}."))


def _format_setting(setting: Setting, width: int) -> Iterator[str]:
    yield f"{setting.key} = {format_default_value(setting)}"
    yield "    " + "; ".join(filter(None, [setting.type, setting.unit, setting.variable]))
    yield textwrap.fill(setting.description, width, initial_indent="    ", subsequent_indent="    ")
