"""The current code accepts the old release's configuration files and environment variables."""

import json
import subprocess
from collections.abc import Iterator, Mapping

import pytest

from cluster.deployment.catalog import SERVICES, config_class
from runtime.config import ConfigError, parse
from tests.conformance.clusters import ORRERY
from tests.upgrade.release import Release

pytestmark = pytest.mark.timeout(600)  # The first test may have to build the release.

PRINT_DEFAULTS = """
import json
from cluster.deployment.catalog import SERVICES, config_class
from runtime.config import describe_settings
settings = {name: describe_settings(config_class(spec)) for name, spec in SERVICES.items()}
print(json.dumps({name: {each.key: each.default for each in found} for name, found in settings.items()}))
"""


def test_all_old_settings_are_accepted(release: Release) -> None:
    output = subprocess.check_output((release.python, "-c", PRINT_DEFAULTS), cwd=release.root, env=release.environment)
    refused = []
    for service, defaults in json.loads(output).items():
        for key, default in flatten_settings(defaults):
            try:
                parse(config_class(SERVICES[service]), key, default, service)
            except ConfigError as error:
                # Required settings are empty in the template, so ignore errors about their values.
                if default or "unknown key" in error.reason:
                    refused.append(str(error))
    assert refused == []


def test_old_routes_file_is_accepted(release: Release) -> None:
    check = (ORRERY, "gateway", "check", release.root / "examples" / "site.toml")
    assert "/site/*" in subprocess.run(check, capture_output=True, text=True, check=True).stdout


def flatten_settings(section: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yields each key's dotted path, and its value formatted as in an environment variable."""
    for name, value in section.items():
        if isinstance(value, dict):
            yield from flatten_settings(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", ",".join(map(str, value)) if isinstance(value, list) else str(value).lower()
