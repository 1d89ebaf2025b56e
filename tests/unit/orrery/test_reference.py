"""`orrery config` and the generated reference pages match the code."""

import json
import subprocess
import sys

import pytest

from cluster.deployment.catalog import SERVICES, config_class
from orrery.configuration.reference import format_default_value
from orrery.main import main
from runtime.config import describe_settings, parse
from tools.commands_page import commands_page
from tools.ports_page import ports_page
from tools.reference_pages import DOCS, PAGES
from tools.settings_page import settings_page


@pytest.mark.parametrize("name", PAGES)
def test_reference_page_is_up_to_date(name: str) -> None:
    assert (DOCS / name).read_text() == PAGES[name](), "run `make reference-pages`"


def test_commands_page_has_nested_commands_and_their_defaults() -> None:
    page = commands_page()
    assert "\n### orrery fault add\n" in page
    assert "| `--lines`, `--tail` `N` | lines per log, or `all` (default: 50) |" in page


def test_ports_page_has_local_and_container_ports() -> None:
    assert "| kv | client | `kv.listen` | 23790 | 2379 |" in ports_page()


def test_settings_page_lists_shared_settings_once_and_omits_none() -> None:
    page = settings_page()
    assert page.count(".election_ms`<br>") == page.count("`aws.root_access_key`<br>") == 1
    assert "`documents.snapshot_trailing_entries`" in page, "an overridden setting keeps its own row"
    for service, spec in SERVICES.items():
        for setting in describe_settings(config_class(spec)):
            keys = (setting.key, setting.key.replace(f"{service}.", "SERVICE.", 1))
            rows = [row for row in page.splitlines() if row.startswith(tuple(f"| `{key}`" for key in keys))]
            assert any(f"`{format_default_value(setting)}`" in row for row in rows), setting.key


@pytest.mark.parametrize("service", SERVICES)
def test_each_setting_is_described_and_its_variable_is_read(service: str) -> None:
    config = config_class(SERVICES[service])
    for setting in describe_settings(config):
        assert setting.description, setting.key
        default = json.loads(json.dumps(setting.default))
        text = ",".join(default) if isinstance(default, list | dict) else str(default)
        assert parse(config, setting.key, text, setting.variable) == default


@pytest.mark.slow
def test_config_for_one_service_imports_no_others() -> None:
    program = "import sys\nfrom orrery.main import main\nmain(['config', 'lock', '--json'])\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=20)
    output, modules = done.stdout.splitlines()
    assert [row["key"] for row in json.loads(output) if row["variable"] == "ORRERY_LOCK__DRAIN_MS"] == ["lock.drain_ms"]
    assert {row["service"] for row in json.loads(output)} == {"lock"}
    loaded = {name for name in modules.split() if name.startswith("services.") and name.count(".") > 1}
    others = {name for name in loaded if name.split(".")[1] != "lock"}
    assert all(name.endswith(".spec") for name in others)


def test_common_settings_are_printed_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config"]) == 0
    output = capsys.readouterr().out
    assert output.count('\nlog.level = "info"\n    debug or info or warning or error; ORRERY_LOG__LEVEL\n') == 1
    assert main(["config", "kv"]) == 0
    assert 'log.level = "info"' in capsys.readouterr().out


def test_unknown_service_is_named_in_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config", "nope"]) == 2
    assert "there is no service 'nope'; there are: kv, lock" in capsys.readouterr().err
