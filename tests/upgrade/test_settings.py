"""The current code accepts the old release's configuration files and environment variables."""

import json
import re
import subprocess
import tomllib
from collections.abc import Iterator, Mapping

import pytest

from cluster.deployment.catalog import SERVICES, config_class
from runtime.config import ConfigError, parse
from tests.conformance.clusters import ORRERY
from tests.upgrade.release import Release

pytestmark = pytest.mark.timeout(600)  # The first test may have to build the release.

PRINT_TEMPLATES = """
import json
from orrery.services import SERVICES, config_class
from runtime.config import describe
print(json.dumps({name: describe(config_class(spec)) for name, spec in SERVICES.items()}))
"""
PRINT_DEFAULTS = """
import json
from services.deployment.catalogue import SERVICES, config_class
from runtime import config
settings = getattr(config, "describe_settings", None) or config.settings  # Release 0.4 renamed the function.
print(json.dumps({name: {s.key: s.default for s in settings(config_class(spec))} for name, spec in SERVICES.items()}))
"""
COMMENTED = re.compile(r"^# (?=\w+ = )", re.MULTILINE)
"""Matches the comment marker before each default value in a configuration template."""


def default_settings(release: Release) -> dict[str, dict[str, object]]:
    """Returns the release's default settings by service. Release 0.2 provides them as TOML templates."""
    has_templates = (release.root / "orrery" / "services.py").exists()
    program = PRINT_TEMPLATES if has_templates else PRINT_DEFAULTS
    output = subprocess.check_output((release.python, "-c", program), cwd=release.root, env=release.environment)
    found = json.loads(output)
    return {name: tomllib.loads(COMMENTED.sub("", text)) for name, text in found.items()} if has_templates else found


def test_all_old_settings_are_accepted(release: Release) -> None:
    refused = []
    for service, defaults in default_settings(release).items():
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
