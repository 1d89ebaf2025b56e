"""The rule groups from all sources: Orrery's own rules, the files in the settings, and uploaded files."""

import logging
import os
from collections.abc import Mapping

from runtime.config import ConfigError
from runtime.yaml_nodes import FILE_BYTES_MAX
from services.telemetry.rules.config import RulesSection
from services.telemetry.rules.files import RuleFileError, RuleGroup, parse_rule_file

DEFAULT_RULES_PATH = os.path.join(os.path.dirname(__file__), "alerts.yml")  # noqa: PTH118, PTH120
"""The path of the default alert rules: a symlink to deploy/prometheus/alerts.yml, or a copy if installed."""
DEFAULT_RULES_FILE = "default:alerts.yml"
UPLOADED_PREFIX = "api:"

_log = logging.getLogger(__name__)


class RuleCatalog:
    """Collects the default, configured and uploaded rule groups, and parses each file version once."""

    def __init__(self, config: RulesSection) -> None:
        self._config = config
        self._configured: list[RuleGroup] = []
        self._uploaded: dict[str, tuple[str, list[RuleGroup]]] = {}

    async def load(self) -> None:
        """Reads the default rules and the files in the settings. Raises ConfigError."""
        paths = {DEFAULT_RULES_FILE: DEFAULT_RULES_PATH} if self._config.default_rules else {}
        for name, path in (paths | {path: path for path in self._config.files}).items():
            try:
                self._configured += await self.parse(name, _read_text(path))
            except RuleFileError as error:
                raise ConfigError("rules.files", "rule file", str(error)) from None
            except (OSError, UnicodeError) as error:
                raise ConfigError("rules.files", "rule file", f"cannot read {path}: {error}") from None

    async def parse(self, file: str, text: str) -> list[RuleGroup]:
        """Parses a rule file and returns its rule groups. Raises RuleFileError."""
        return await parse_rule_file(file, text, self._config.evaluation_interval_s * 1000)

    async def groups(self, uploaded: Mapping[str, str]) -> list[RuleGroup]:
        """Returns all rule groups, configured and uploaded. `uploaded` maps each uploaded file's name to its text."""
        parsed = {}
        for name, text in sorted(uploaded.items()):
            known = self._uploaded.get(name)
            if known is None or known[0] != text:
                try:
                    known = text, await self.parse(UPLOADED_PREFIX + name, text)
                except RuleFileError as error:  # A member with a different release accepted the file.
                    _log.warning("ignoring an invalid rule file", extra={"error": str(error)})
                    known = text, []
            parsed[name] = known
            self._uploaded[name] = known
        self._uploaded = parsed
        return [*self._configured, *(group for _, groups in parsed.values() for group in groups)]


def _read_text(path: str) -> str:
    """Reads a configuration file, which is outside the data directory. It stops after the size limit."""
    with open(path, encoding="utf-8") as file:  # noqa: PTH123
        return file.read(FILE_BYTES_MAX + 1)
